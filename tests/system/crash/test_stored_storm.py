"""Stored messages take effect once and in order while their consumers are killed and frozen."""

import asyncio
import os
import random
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, nullcontext

import pytest

from postroom import Message, Postroom, Settings
from postroom.connections import run
from postroom.store import Addressed, inbox_route
from tests.compat.connections import execute, transactions
from tests.stores.pgbouncer import pooled
from tests.support import mysql, postgresql
from tests.support.releases import ROOT
from tests.support.servers import mysql_servers, needed, postgresql_servers
from tests.support.waiting import until

# Several storms at once leave other tests too little CPU time to meet their timeouts.
pytestmark = [pytest.mark.soak, pytest.mark.timeout(400), pytest.mark.xdist_group("workers")]

SERVERS = [
    pytest.param(None, id="sqlite"),
    *needed(postgresql_servers()[:1], "PostgreSQL"),
    *needed(mysql_servers()[:1], "MySQL"),
]


class Site:
    def __init__(self, url, writer):
        self.store, self.begin = url, transactions(url)
        self.writer, self.placed, self.processes = writer, [], []
        serial = "integer" if url.startswith("sqlite") else "serial"
        self.rows(
            f"create table effect (n {serial} primary key, customer text, number integer, "
            "handler text)"
        )

    def rows(self, sql):
        with self.begin() as connection:
            return execute(connection, sql)

    def spawn(self, name, *, batch, starts, pool_url=""):
        module = [sys.executable, "-m", "tests.system.crash.stored_consumer"]
        command = [*module, self.store, name, str(batch), str(starts), pool_url]
        self.processes.append(subprocess.Popen(command, cwd=ROOT))
        return self.processes[-1]

    def place(self, orders):
        rows = []
        for key, action in orders:
            self.placed.append((key, number := len(self.placed), action))
            message = Message(type="order", key=key, payload=f"{number} {action}".encode())
            rows.append(Addressed(inbox_route("billing"), message))
        with self.begin() as connection:
            run(connection, self.writer.insert(rows))

    def is_drained(self):
        return not self.rows("select count(*) from postroom_outbox where state <> 'dead'")[0][0]

    def handlers(self):
        return {name for (name,) in self.rows("select distinct handler from effect")}

    def assert_effects(self):
        effects = self.rows("select customer, number from effect order by n")
        expected = [(key, number) for key, number, action in self.placed if action != "kills"]
        assert sorted(effects, key=lambda effect: effect[0]) == sorted(expected)

    def close(self):
        for process in self.processes:
            process.kill()
            process.wait()
        self.begin.close()


@pytest.fixture(params=SERVERS)
async def site(request, tmp_path):
    with ExitStack() as stack:
        url = f"sqlite:///{tmp_path}/shop.db"
        if (server := request.param) is not None:
            kind = postgresql if server.url.startswith("postgres") else mysql
            url = stack.enter_context(kind.database(server.url))
        async with Postroom(Settings(store=url, broker="memory:")) as postroom:
            await postroom.store.migrate()
        yield stack.enter_context(closing(Site(url, postroom.store)))


@pytest.mark.parametrize("batch", [1, 10])
async def test_only_the_messages_that_kill_their_process_become_dead(site, batch):
    site.place((f"key-{n % 12}", "kills" if n in (5, 9, 40) else "slow") for n in range(60))

    while not site.is_drained():
        process = site.spawn("new", batch=batch, starts=3)
        await until(lambda process=process: process.poll() or site.is_drained())
        assert len(site.processes) <= 3 * 3 + 1

    site.assert_effects()
    assert len(site.rows("select 1 from postroom_outbox where state = 'dead'")) == 3


async def test_a_storm_of_stored_messages(site):
    kinds = {"first": 1, "second": 1, "batch": 20}

    await storm(site, kinds)

    site.assert_effects()
    assert site.handlers() == set(kinds)


@pytest.mark.parametrize("site", needed(postgresql_servers()[:1], "PostgreSQL"), indirect=True)
@pytest.mark.parametrize("route", ["direct", "pgbouncer"])
async def test_a_storm_on_an_asyncpg_pool(site, route):
    kinds = {"first": 1, "second": 1, "third": 1}

    with pooled(site.store) if route == "pgbouncer" else nullcontext(site.store) as pool_url:
        await storm(site, kinds, pool_url)

    site.assert_effects()
    assert site.handlers() == set(kinds)


async def storm(site, kinds, pool_url=""):
    """Kill, stop and freeze a process of each kind, which has its batch size."""
    seed = int(os.environ.get("POSTROOM_STORM_SEED", os.getpid()))
    sys.stdout.write(f"seed {seed}\n")
    chance = random.Random(seed)  # noqa: S311

    def spawn(name):
        return site.spawn(name, batch=kinds[name], starts=100, pool_url=pool_url)

    processes = {name: spawn(name) for name in kinds}
    for _ in range(8):
        actions = chance.choices(["works", "slow", "fails"], [93, 2, 5], k=300)
        site.place((f"key-{int(chance.expovariate(1 / 30))}", action) for action in actions)
        await asyncio.sleep(chance.uniform(0, 0.5))
        name = chance.choice(list(kinds))
        fault = chance.choice([signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP])
        processes[name].send_signal(fault)
        if fault != signal.SIGSTOP:
            processes[name] = spawn(name)
        await asyncio.sleep(3)  # the length of the fault: twice the lease of the real processes
        processes[name].send_signal(signal.SIGCONT)
    # A kind that got most of the faults may not have had a lane while there was work.
    for _ in range(60):
        if site.handlers() == set(kinds):
            break
        site.place((f"key-{number}", "works") for number in range(50))
        await asyncio.sleep(1)
    await until(site.is_drained, within=240)
