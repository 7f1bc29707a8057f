"""The incident of docs/guides/incident.md, with real processes, Redis and Prometheus."""

import asyncio
import os
import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from postroom.lab.servers import redis
from postroom.lab.servers.postgresql import free_port
from tests.cli.shop import Shop
from tests.observe.prometheus import DASHBOARD, scraping
from tests.support import probing
from tests.support.manual import blocks, matches
from tests.support.servers import missing
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.server, pytest.mark.timeout(400)]

PAGE = list(blocks("docs/guides/incident.md"))
COMMAND = re.compile(r"^\$ postroom (.+)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
ORDERS = ("41", "42", "43")


def eventually(holds):
    """Prometheus offers no event to wait for, so ask it until the answer is true."""
    asyncio.run(until(holds, within=90))


class Incident:
    def __init__(self, folder, stack):
        self.shop, self._stack = Shop(folder), stack
        self.ports = {name: free_port() for name in ("relay", "consume", "monitor")}
        self._processes = {}
        self._consoles = (block.text for block in PAGE if block.language == "console")

    def start(self, command, **environ):
        self.stop(command)
        address = f"127.0.0.1:{self.ports[command]}"
        self._processes[command] = process = subprocess.Popen(
            [sys.executable, "-m", "postroom", command, "--listen", address],
            env={**self.shop.environ, **environ},
        )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def stop(self, command):
        if (process := self._processes.pop(command, None)) is not None:
            process.terminate()
            assert process.wait(60) == 0

    def order(self, *numbers):
        subprocess.run([sys.executable, "orders.py", *numbers], check=True, env=self.shop.environ)

    def health(self):
        url = f"http://127.0.0.1:{self.ports['monitor']}"
        code, report = asyncio.run(probing.probe(url, "health"))
        return code, report["status"]

    def follow(self, count):
        """Run the page's next console blocks, and compare what they print."""
        rows = self.shop.cli("find", "--key", "order-42", "--route", "default", "--json")
        paid, placed = rows.json["messages"]
        for _ in range(count):
            text = next(self._consoles).replace("PLACED", placed["id"]).replace("PAID", paid["id"])
            for line, shown in COMMAND.findall(text):
                done = self.shop.cli(*shlex.split(line), COLUMNS="200")
                assert done.code == 0, done
                assert matches(" ".join(shown.split()), " ".join(done.out.split())), done.out

    def ledger(self):
        with closing(sqlite3.connect("billing.db")) as connection:
            return connection.execute("select * from ledger order by number, rowid").fetchall()


@pytest.fixture
def broker():
    if not redis.installed():
        missing("Redis")
    server = redis.RedisServer(next(iter(redis.installed().values())), persistent=True)
    server.start()
    yield server
    server.remove()


@pytest.fixture
def incident(tmp_path, monkeypatch, broker):
    for name in [name for name in os.environ if name.startswith("POSTROOM_")]:
        monkeypatch.delenv(name)
    (tmp_path / "pyproject.toml").write_text('[tool.postroom]\napp = "orders:app"')
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "orders", raising=False)
    for block in PAGE:
        if block.title is not None:
            text = block.text.replace("redis://127.0.0.1:6390", broker.url)
            (tmp_path / block.title).write_text(text)
    with ExitStack() as stack:
        stack.callback(sys.modules.pop, "orders", None)
        made = Incident(tmp_path, stack)
        assert made.shop.cli("init").code == 0
        assert made.shop.cli("topology", "--apply").code == 0
        yield made


@pytest.fixture
def prometheus(incident, tmp_path):
    urls = [f"http://127.0.0.1:{port}" for port in incident.ports.values()]
    with scraping(tmp_path / "prometheus", urls) as server:
        yield server


@pytest.mark.soak
def test_from_an_order_number_to_the_repair(incident, broker, prometheus):
    def reaches(expression, value):
        eventually(lambda: prometheus.value(expression) == value)

    def alerts(*names):
        # The burn rates depend on how long this machine takes for the outage.
        eventually(lambda: {n for n in prometheus.alerts() if "Burn" not in n} == set(names))

    incident.start("relay")
    incident.start("consume")
    incident.start("monitor")
    reaches("min(postroom_relays)", 1)
    incident.order("40")
    reaches("sum(postroom_handled_total)", 2)
    alerts()
    assert incident.health() == (200, "healthy")

    broker.stop()
    incident.order(*ORDERS)
    incident.stop("consume")
    reaches("max(postroom_route_paused)", 1)
    reaches('max(postroom_outbox_messages{state="ready"})', 6)
    alerts("PostroomBrokerDown", "PostroomProcessDown")
    assert incident.health() == (503, "unhealthy")
    incident.follow(1)

    broker.start()
    incident.start("consume", RELEASE="bad")
    reaches('min(postroom_dead_letters{consumer="billing",broker=""})', 3)
    reaches('min(postroom_inbox_messages{consumer="billing",state="held"})', 3)
    reaches('min(postroom_held_keys{consumer="billing"})', 3)
    alerts("PostroomDeadLetters")
    assert incident.health() == (200, "degraded")
    incident.follow(2)

    incident.start("consume")
    incident.follow(1)
    reaches("sum(postroom_handled_total)", 6)
    alerts()
    incident.follow(1)
    assert incident.health() == (200, "healthy")
    assert incident.ledger() == [(n, step) for n in ("40", *ORDERS) for step in ("placed", "paid")]
    assert prometheus.value("sum(postroom_sent_total)") >= 8
    assert prometheus.value("sum(postroom_retried_total)") == 0

    for panel in DASHBOARD["panels"]:
        for target in panel["targets"]:
            query = target["expr"].replace("$outbox", ".*").replace("$__rate_interval", "10m")
            eventually(lambda query=query: prometheus.query(query))

    incident.stop("relay")
    incident.order("44")
    alerts("PostroomNoRelay", "PostroomProcessDown")
