"""Run `tests/compat/instance.py` on the last release and on this code, with minimal roles."""

import asyncio
import os
import re
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg

from tests.compat.connections import execute, transactions
from tests.support import mysql, postgresql
from tests.support.releases import ROOT
from tests.support.waiting import until

NEW = ROOT / "src"
APP = ["-m", "postroom", "--app", "tests.compat.instance:app"]
ROLES = {
    "postgresql": {
        "WRITER": ["shop_writer"],
        "PLANNER": ["shop_planner"],
        "DEBOUNCER": ["shop_writer", "shop_planner"],
        "CONSUMER": ["shop_consumer"],
        "RELAY": ["shop_relay"],
        "DESK": ["shop_desk"],
    },
    "mysql": {
        **{role: ["producer"] for role in ("WRITER", "PLANNER", "DEBOUNCER")},
        **{role: ["service"] for role in ("CONSUMER", "RELAY", "DESK")},
    },
}
"""The documented roles that each account of the application has."""


@contextmanager
def deployment(server, folder, old):
    """Yield a deployment on this server or on SQLite, with the tables of the source `old`."""
    with ExitStack() as stack:
        url = f"sqlite:///{folder}/shop.db"
        if server is not None:
            kind = postgresql if server.url.startswith("postgres") else mysql
            accounts = stack.enter_context(ExitStack())  # they outlive the database's grants
            url = stack.enter_context(kind.database(server.url))
        made = Deployment(url, folder, old)
        stack.callback(made.close)
        made.command(old, "OWNER", "init")
        if server is not None:
            made.create_accounts(server.url, accounts)
        yield made


def _run_alone(url, sql):
    if url.startswith("postgres"):
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute(sql)
    else:
        mysql.query(url, sql)


class Deployment:
    def __init__(self, url, folder, old):
        self.folder, self.old, self.running = folder, old, {}
        self.driver = urlsplit(url).scheme.replace("mariadb", "mysql")
        self.urls = dict.fromkeys(["OWNER", *ROLES["mysql"]], url)
        self.begin = transactions(url)
        serial = "integer" if self.driver == "sqlite" else "serial"
        self.rows("create table placed (customer text, number integer)")
        self.rows(
            f"create table effect (n {serial} primary key, kind text, customer text, "
            "number integer, handler text)"
        )

    def create_accounts(self, server_url, accounts):
        """Give each account exactly the grants that the last release documents."""
        page = (self.old.parent / f"docs/drivers/{self.driver}.md").read_text()
        parts = urlsplit(self.urls["OWNER"])
        for role, documented in ROLES[self.driver].items():
            name = f"{role.lower()}_{uuid4().hex[:8]}"
            password = "password" if self.driver == "postgresql" else "identified by"
            _run_alone(server_url, f"create user {name} {password} '{name}'")
            accounts.callback(_run_alone, server_url, f"drop user {name}")
            grants = re.findall(rf"(?m)^(grant .+) to (?:{'|'.join(documented)});$", page)
            grants += [f"grant select, insert on {table}" for table in ("placed", "effect")]
            grants += ["grant usage on effect_n_seq"] * (self.driver == "postgresql")
            for grant in grants:
                in_public = re.sub(r"\bpostroom\b", "public", grant)
                self.rows(f"{in_public} to {name}")
            netloc = f"{name}:{name}@{parts.hostname}:{parts.port}"
            self.urls[role] = parts._replace(netloc=netloc).geturl()

    def rows(self, sql):
        with self.begin() as connection:
            return execute(connection, sql)

    def _environment(self, name, source, role):
        return {
            **{key: value for key, value in os.environ.items() if "POSTROOM" not in key},
            **{f"AS_{each}": url for each, url in self.urls.items()},
            "AS_STORE": self.urls[role],
            "BROKER": f"sqlite:///{self.folder}/broker.db",
            "INSTANCE": name,
            "PYTHONPATH": os.pathsep.join([str(source), str(ROOT)]),
        }

    def command(self, source, role, *arguments, code=0):
        """Run a command of the application; return its output."""
        done = subprocess.run(
            [sys.executable, *APP, *arguments],
            env=self._environment("command", source, role),
            cwd=self.folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=90,
            check=False,
        )
        assert done.returncode == code, done.stdout
        return done.stdout

    def start(self, name, source, *arguments):
        """Start a relay with the workers, or the Python program of the arguments."""
        with (self.folder / f"{name}.log").open("w") as log:
            self.running[name] = subprocess.Popen(
                [sys.executable, *(arguments or [*APP, "run"])],
                env=self._environment(name, source, "RELAY"),
                cwd=self.folder,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,  # a signal must also reach a supervised worker
            )

    def start_producer(self, name, source):
        self.start(name, source, "-m", "tests.compat.instance", str(self.orders()))

    def orders(self):
        return self.rows("select count(*) from placed")[0][0]

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()

    def signal(self, name, number):
        os.killpg(self.running[name].pid, number)

    async def ended(self, name):
        """Wait for the end of a process, and return its exit code."""
        await asyncio.to_thread(self.running[name].communicate, timeout=60)
        return self.running.pop(name).returncode

    async def stop(self, name):
        if name != "producer":
            self.running[name].terminate()
        assert await self.ended(name) == 0, self.log(name)

    async def wait(self, holds):
        """Wait for a condition, while no process may end."""

        async def check():
            await asyncio.sleep(0.1)
            for name, process in self.running.items():
                assert process.poll() is None, self.log(name)
            return holds()

        await until(check)

    async def produces(self):
        before = self.orders()
        await self.wait(lambda: self.orders() > before + 2)

    async def flows(self, name):
        """Return once this worker has handled every kind of what is produced from now on."""
        kinds = "select distinct kind from effect where number >= {} and handler = '{}'"
        select = kinds.format(self.orders(), name)
        wanted = {"placed", "plain", "moved", "mirror", "webhook", "call", "tick"}
        await self.wait(lambda: wanted <= {kind for (kind,) in self.rows(select)})

    async def freeze(self, name):
        """Stop a process at a moment when it has no transaction, whose locks would stay."""
        while True:
            self.signal(name, signal.SIGSTOP)
            with suppress(TimeoutError):
                await until(self._has_no_locks, within=1)
                return
            self.signal(name, signal.SIGCONT)
            await asyncio.sleep(0.7)

    def _has_no_locks(self):
        try:
            for file in self.folder.glob("*.db"):  # the broker's, and perhaps the store's
                with closing(sqlite3.connect(file, timeout=0)) as connection:
                    connection.execute("begin immediate")
        except sqlite3.OperationalError:
            return False
        if self.driver == "sqlite":
            return True
        sessions = {
            "postgresql": "pg_stat_activity where xact_start is not null "
            "and pid <> pg_backend_pid() and datname = current_database()",
            "mysql": "information_schema.innodb_trx join information_schema.processlist "
            "on id = trx_mysql_thread_id where db = database() and id <> connection_id()",
        }
        time.sleep(0.11)  # MySQL refreshes its list only after 100 ms without a reader
        return not self.rows(f"select 1 from {sessions[self.driver]}")  # noqa: S608

    def close(self):
        for process in self.running.values():
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.communicate()
        self.begin.close()
