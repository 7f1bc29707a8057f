"""The processes and servers of one drill, and what an operator sees of them."""

import html
import json
import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

from sqlalchemy import NullPool, create_engine, text

from postroom.lab.servers import nats, postgresql, redis
from postroom.lab.servers.postgresql import ServerMissing, free_port
from tests.observe.prometheus import scraping
from tests.support import rabbitmq
from tests.support.postgresql import database
from tests.support.servers import kafka_servers, missing, postgresql_servers, rabbitmq_servers

ACCOUNTS = "abc"
_TIMEOUT = 120
"""Seconds; the longest wait is for a tick that is a minute late."""
_NOT_CONFIRMED = 5
_TOKEN = secrets.token_urlsafe()
_OPENER = build_opener(ProxyHandler({}))
_SHORT_LEASES = {"relay.lease": "3s", "relay.renewal": "1s", "relay.publish_timeout": "2s"}
_TENANTS_FILE = (
    '[discovery]\ncallback = "tenants:urls"\ninterval = "1s"\n\n[[routes]]\nper_outbox = true\n'
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """What runs before the incident, beside `monitor`, `console` and Prometheus."""

    database: str = "sqlite"
    """Or `postgresql`; a drill may stop `own postgresql`, which also has logical decoding."""
    broker: str = "sqlite"
    """Or `rabbitmq`, `kafka`, `own redis` or `own nats`."""
    broker_options: str = ""
    processes: tuple[str, ...] = ("run",)
    scraped: tuple[str, ...] = ("monitor",)
    arguments: dict[str, str] = field(default_factory=dict)
    """Further arguments, by process."""
    settings: dict[str, str] = field(default_factory=dict)
    route: dict = field(default_factory=dict)
    consumer: dict = field(default_factory=dict)
    tasks: tuple[str, ...] = ()
    tenants: tuple[str, ...] = ()


class System(ExitStack):
    def __init__(self, setup, folder, alert):
        super().__init__()
        self.setup, self.folder, self.alert = setup, folder, alert
        self.processes = {}
        self.ports = defaultdict(free_port)
        self.expected = defaultdict(list)
        """By account: the numbers of the orders that must take effect, in order."""
        self.finding = ""
        """The output of `status` that has reported the incident."""
        self.output = ""
        """That of the operator's last command."""
        self._last_number = 0

    def open(self):
        """Start everything, and return once orders take effect and no alert's condition holds."""
        setup = self.setup
        self.database_url, self.broker_url = self._database(), self._broker()
        self.callback(self._kill_all)
        targets = [f"http://127.0.0.1:{self.ports[name]}" for name in setup.scraped]
        self.prometheus = self.enter_context(scraping(self.folder / "prometheus", targets))
        shutil.copytree(Path(__file__).with_name("programs"), self.folder, dirs_exist_ok=True)
        (self.folder / "token").write_text(_TOKEN)
        if setup.tenants:
            (self.folder / "postroom.toml").write_text(_TENANTS_FILE)
            self.list_tenants(setup.tenants)
        serial = "integer" if setup.database == "sqlite" else "serial"
        self.sql(f"create table ledger (position {serial} primary key, account text, number int)")
        self.sql("create table ticks (id text)")
        self.run("init")
        if setup.broker not in {"sqlite", "kafka"}:
            self.run("topology --apply")
        if self.has_connector:
            self._create_slot()
        for name in ("monitor", "console", *setup.processes):
            self.start(name)
        self.put()
        self.wait_for_ledger()
        self.until(
            lambda: (
                self.prometheus.value("sum(up)") == len(setup.scraped)
                and self.prometheus.value("min(postroom_database_up)")
                and not self.prometheus.alerts()
            ),
            "a healthy start",
        )

    def until(self, condition, what):
        """Return the first true value of the condition; fail with what an operator would see."""
        deadline = time.monotonic() + _TIMEOUT
        while not (value := condition()):
            if time.monotonic() > deadline:
                logs = "".join(
                    f"\n{log.name}:\n{log.read_text()[-1500:]}" for log in self.folder.glob("*.log")
                )
                seen = (
                    f"{self.prometheus.alerts()}\n{self.status()}\nconsole: {self.overview()}{logs}"
                )
                raise AssertionError(f"waited in vain for {what}\n{seen}")
            time.sleep(0.2)
        return value

    # Servers

    def _database(self):
        match self.setup.database:
            case "sqlite":
                return f"sqlite:///{self.folder}/shop.db"
            case "postgresql":
                return self.enter_context(database(_shared(postgresql_servers(), "PostgreSQL")))
        self.database_server = self.new_postgresql()
        self.database_server.start()
        return self.database_server.url

    def new_postgresql(self):
        """Return a server that is not started; on disk, because one drill writes 1 GiB of log."""
        home = Path(tempfile.mkdtemp(prefix="postroom-drill-", dir="/var/tmp"))
        self.callback(shutil.rmtree, home, ignore_errors=True)
        # Without a timeout, a connector that hangs stays connected however long its drill takes.
        settings = {"wal_level": "logical", "fsync": "off", "wal_sender_timeout": "0"}
        settings["max_prepared_transactions"] = "1"
        return self._own(postgresql, "PostgreSQL", home=home, settings=settings)

    def _broker(self):
        match self.setup.broker:
            case "sqlite":
                return f"sqlite:///{self.folder}/broker.db"
            case "kafka":
                return _shared(kafka_servers(), "Kafka")
            case "rabbitmq":
                server = _shared(rabbitmq_servers(), "RabbitMQ")
                self.vhost = self.enter_context(rabbitmq.sandbox(server))
                return self.vhost.url
            case "own redis":
                self.broker_server = self._own(redis, "Redis", persistent=True)
            case "own nats":
                self.broker_server = self._own(nats, "NATS")
        self.broker_server.start()
        return self.broker_server.url

    def _own(self, module, name, **options):
        try:
            server = module.any_server(**options)
        except ServerMissing:
            missing(name)
        self.callback(server.remove)
        return server

    def connect(self, url=None, **options):
        url = (url or self.database_url).replace("postgresql:", "postgresql+psycopg:")
        return create_engine(url, poolclass=NullPool, **options).connect()

    def sql(self, statement, url=None):
        with self.connect(url, isolation_level="AUTOCOMMIT") as connection:
            result = connection.execute(text(statement))
            return result.all() if result.returns_rows else []

    # In place of Debezium, `pg_recvlogical` reads the slot and writes its changes to a file.

    @property
    def has_connector(self):
        return "connector" in self.setup.processes

    def _create_slot(self):
        self.sql(self.run("debezium --sql"))
        self._slot = self.sql("select pubname from pg_publication")[0][0]
        self.sql(f"select pg_create_logical_replication_slot('{self._slot}', 'pgoutput')")
        stop = threading.Event()
        heartbeats = threading.Thread(target=self._send_heartbeats, args=(stop,))
        heartbeats.start()
        self.callback(heartbeats.join)
        self.callback(stop.set)

    def _send_heartbeats(self, stop):
        """Advance the log as Debezium does, since `debezium --wait` needs a later position."""
        while not stop.wait(1):
            if "connector" in self.processes:
                self.sql("select pg_logical_emit_message(true, 'heartbeat', '')")

    def _connector_command(self):
        path = self.database_server.binaries / "pg_recvlogical"
        return [
            path if path.exists() else shutil.which(path.name) or missing(path.name),
            *("--dbname", self.database_url, "--slot", self._slot, "--start", "--file=changes"),
            *("--fsync-interval=1", "--status-interval=1", "--option=proto_version=1"),
            *("--option=binary=true", f"--option=publication_names={self._slot}"),
        ]

    # Processes

    def _environment(self):
        setup = self.setup
        settings = _SHORT_LEASES | setup.settings
        settings["broker"] = self.broker_url + setup.broker_options
        options = {"route": setup.route, "consumer": setup.consumer, "tasks": setup.tasks}
        variables = {name: value for name, value in os.environ.items() if "POSTROOM_" not in name}
        variables |= {"DRILL": json.dumps(options | {"database": self.database_url})}
        for key, value in settings.items():
            variables[f"POSTROOM_{key.upper().replace('.', '__')}"] = value
        return variables | {"COLUMNS": "1000", "PYTHONUNBUFFERED": "1"}

    @property
    def _module(self):
        return "tenants" if self.setup.tenants else "shop"

    def _command(self, arguments):
        """The runbook omits `--app`."""
        words = shlex.split(arguments)
        application = [] if "--app" in words else ["--app", f"{self._module}:app"]
        return [sys.executable, "-m", "postroom", *application, *words]

    def _spawn(self, name, command, environment=None):
        assert name not in self.processes, f"{name} is already running"
        with (self.folder / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(
                command,
                cwd=self.folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def start(self, name, arguments=None):
        """Start `postroom NAME`, or the command with these arguments, under this name."""
        if name == "connector":
            self._spawn(name, self._connector_command())
            return
        arguments = f"{arguments or name} {self.setup.arguments.get(name, '')}"
        if name in {"console", *self.setup.scraped}:
            arguments += f" --listen 127.0.0.1:{self.ports[name]}"
        if name == "console":
            arguments += " --token-file token"
        self._spawn(name, self._command(arguments), self._environment())

    def stop(self, name, how=signal.SIGTERM):
        self.processes[name].send_signal(how)
        self.wait_for_exit(name)

    def wait_for_exit(self, name):
        self.until(lambda: self.processes[name].poll() is not None, f"the exit of {name}")
        return self.processes.pop(name).returncode

    def _kill_all(self):
        for process in self.processes.values():
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def deploy(self, *names, **changes):
        """Restart these processes with a changed setup, which later commands also have."""
        self.setup = replace(self.setup, **changes)
        for name in names:
            self.stop(name)
            self.start(name)

    def _execute(self, command):
        return subprocess.run(
            command,
            cwd=self.folder,
            env=self._environment(),
            input="",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_TIMEOUT,
            check=False,
        )

    def run(self, arguments, *, exit_code=0):
        """Run a command to its end, confirm it if it asks, and return its output."""
        command = self._command(arguments)
        done = self._execute(command)
        if done.returncode == _NOT_CONFIRMED:
            done = self._execute([*command, "--yes"])
        assert done.returncode == exit_code, f"postroom {arguments}\n{done.stdout}"
        return done.stdout

    # The application

    def put(self, accounts=ACCOUNTS, *, rounds=2, **fields):
        orders = []
        for account in accounts * rounds:
            self._last_number += 1
            self.expected[account].append(self._last_number)
            orders.append({"account": account, "number": self._last_number, **fields})
        done = self._execute([sys.executable, f"{self._module}.py", json.dumps(orders)])
        assert done.returncode == 0, done.stdout

    def list_tenants(self, names):
        (self.folder / "tenants.new").write_text(json.dumps(names))
        (self.folder / "tenants.new").replace(self.folder / "tenants.json")

    def ledger(self):
        """Return the numbers of the orders that have taken effect, by account."""
        if self.has_connector:
            changes = self.folder / "changes"
            stream = changes.read_text("latin-1") if changes.exists() else ""
            # A slot repeats what its reader has not confirmed, and an inbox would drop that.
            rows = dict.fromkeys(re.findall(r'"account": ?"(\w+)", ?"number": ?(\d+)', stream))
        else:
            rows = self.sql("select account, number from ledger order by position")
        numbers = defaultdict(list)
        for account, number in rows:
            numbers[account].append(int(number))
        return numbers

    def wait_for_ledger(self):
        def is_complete():
            ledger = self.ledger()
            return all({*ledger[account]} >= {*self.expected[account]} for account in self.expected)

        self.until(is_complete, f"the effects {dict(self.expected)}")

    # What an operator sees

    def status(self):
        return self._execute(self._command("status")).stdout

    def get(self, name, path):
        """Return a process's page, also that of an error; nothing if it does not answer."""
        url = f"http://127.0.0.1:{self.ports[name]}{path}"
        request = Request(url, headers={"Authorization": f"Bearer {_TOKEN}"})
        try:
            with _OPENER.open(request, timeout=30) as response:
                return response.read().decode()
        except HTTPError as error:
            with error:
                return error.read().decode()
        except OSError:
            return ""

    def overview(self):
        """Return the text of the health card on the console's overview."""
        card = re.search(r'(?s)<section class="health card".*?</section>', self.get("console", "/"))
        return " ".join(html.unescape(re.sub(r"<[^>]+>", "", card[0])).split()) if card else ""


def _shared(servers, name):
    return servers[-1].url if servers else missing(name)
