"""Run a copy of examples/saga_shop, and audit its databases with plain SQL."""

import shutil
import socket
import sqlite3
import subprocess
from collections import Counter
from contextlib import closing, contextmanager

import httpx
import psycopg

from tests.support.manual import ROOT, environment

EXAMPLE = ROOT / "examples" / "saga_shop"
MODULES = ("ordering", "stock", "payment", "shipping")


class Shop:
    """The shop's processes. They share a socket that the test keeps open while they restart."""

    def __init__(self, folder, listener, variables):
        self.folder = folder
        self.listener = listener
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        self.database = variables.get("SHOP_DATABASE")
        kept = {k: v for k, v in environment().items() if not k.startswith(("OTEL_", "SHOP_"))}
        self.environment = kept | variables
        self.processes = []

    def start(self):
        descriptor = self.listener.fileno()
        with (self.folder / "shop.log").open("a") as log:
            process = subprocess.Popen(
                ["uvicorn", "shop.app:app", "--fd", str(descriptor)],  # noqa: S607
                cwd=self.folder,
                env=self.environment,
                pass_fds=[descriptor],
                stdout=log,
                stderr=log,
            )
        self.processes.append(process)

    def kill(self, process):
        assert process.poll() is None, self.log()
        process.kill()
        process.wait()
        self.processes.remove(process)

    def log(self):
        assert all(one.poll() in {None, 0, -15} for one in self.processes), self._log()
        return self._log()

    def _log(self):
        return (self.folder / "shop.log").read_text()

    def starts(self):
        return self.log().count("Application startup complete")

    def client(self):
        return httpx.AsyncClient(base_url=self.url, timeout=60, trust_env=False)

    def run(self, command):
        done = subprocess.run(  # noqa: S602 - the commands are ours
            command,
            shell=True,
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def connect(self, module):
        if self.database:
            return closing(psycopg.connect(self.database, options=f"-c search_path={module}"))
        return closing(sqlite3.connect(self.folder / f"{module}.db", timeout=60))

    def sql(self, module, statement):
        with self.connect(module) as connection:
            cursor = connection.execute(statement)
            rows = cursor.fetchall() if cursor.description else []
            connection.commit()
        return rows

    def unfinished(self):
        return self.sql(
            "ordering", "select * from orders where state not in ('confirmed', 'compensated')"
        )

    def outcomes(self):
        return Counter(
            outcome
            for (outcome,) in self.sql("ordering", "select coalesce(reason, state) from orders")
        )

    def holdings(self):
        """Return what is in stock and in the accounts."""
        return dict(
            self.sql("stock", "select name, available from items")
            + self.sql("payment", "select customer, cents from accounts")
        )

    def discrepancies(self, initial):
        """Compare the modules with the confirmed orders; only those may have left an effect."""
        expected, found = dict(initial), []
        confirmed = "from orders where state = 'confirmed'"
        for name, amount in self.sql(
            "ordering",
            f"select item, quantity {confirmed} union all select customer, cents {confirmed}",
        ):
            expected[name] -= amount
        for name, amount in self.holdings().items():
            if amount != expected[name] or amount < 0:
                found.append(f"{name} has {amount}, expected {expected[name]}")
        for module, columns, rows in (
            ("stock", "item, quantity", "reservations where not released"),
            ("payment", "customer, cents", "charges where not refunded"),
            ("shipping", "country", "shipments where not cancelled"),
        ):
            wanted = set(self.sql("ordering", f"select id, {columns} {confirmed}"))
            actual = set(self.sql(module, f"select order_id, {columns} from {rows}"))  # noqa: S608
            found += [f"{module} disagrees on {row}" for row in sorted(wanted ^ actual)]
        return found


@contextmanager
def copied_shop(folder, **variables):
    """Yield a shop that is not started yet, and kill its processes at the end."""
    ignored = shutil.ignore_patterns("*.db*", "__pycache__")
    shutil.copytree(EXAMPLE, folder, ignore=ignored, dirs_exist_ok=True)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        shop = Shop(folder, listener, variables)
        try:
            yield shop
        finally:
            for process in shop.processes:
                process.kill()
                process.wait()
