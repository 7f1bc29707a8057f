"""One-minute calls among quick ones, while three real workers are deployed, killed and frozen."""

import asyncio
import itertools
import json
import math
import signal
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import closing

import psycopg
import pytest

from tests.support import postgresql
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until
from tests.tasks.conftest import engine_url

PROGRAM = """
import json, os, time
from postroom import Postroom

app = Postroom.from_url({url!r})

def record(event, name, key):
    with open("ledger", "a") as ledger:
        ledger.write(json.dumps([event, name, key, os.getpid(), time.time()]) + "\\n")

def work(name, key, seconds):
    record("start", name, key)
    time.sleep(seconds)
    record("end", name, key)

@app.task(transaction=False)
def call(name: str, key: str | None, seconds: float):
    work(name, key, seconds)

@app.task
def transaction(name: str, key: str | None, seconds: float):
    work(name, key, seconds)
"""
COMMAND = [sys.executable, "-m", "postroom", "--app", "shop:app"]
LONG = 60
DEPLOYS, INTERVAL = 10, 30
KILL_AFTER = 30
"""Seconds from SIGTERM to SIGKILL in every second deploy, as in Kubernetes."""
RENEWAL, LEASE = 5, 15
HANDOVER = RENEWAL
TAKEOVER = LEASE + 2 * RENEWAL
"""A peer finds the lease expired at one renewal, and takes the lanes at its next."""
MARGIN = 5


class Fleet:
    def __init__(self, folder):
        self.folder = folder
        self.serving = []
        self.all = []
        self.faults = []
        """The start and end of each kill and freeze."""
        self.frozen = set()
        self.ended_at = {}

    async def start(self):
        log = self.folder / f"worker-{len(self.all)}.log"
        with log.open("w") as output:
            worker = subprocess.Popen([*COMMAND, "run"], stdout=output, stderr=output)  # noqa: ASYNC220
        self.all.append(worker)
        await until(lambda: "tasks" in log.read_text())
        self.serving.append(worker)

    async def deploy(self, *, kills):
        await self.start()
        old = self.serving.pop(0)
        old.terminate()
        if kills:
            await asyncio.sleep(KILL_AFTER)
            self.end(old)

    async def kill(self):
        self.end(self.serving.pop(0))
        self.faults.append((time.time(), time.time()))
        await self.start()

    async def freeze(self):
        worker = self.serving[-1]
        self.frozen.add(worker.pid)
        began = time.time()
        worker.send_signal(signal.SIGSTOP)
        await asyncio.sleep(TAKEOVER + 3)
        worker.send_signal(signal.SIGCONT)
        self.faults.append((began, began))

    def end(self, worker):
        worker.kill()
        worker.wait()
        self.ended_at.setdefault(worker.pid, time.time())


async def produce(app, shop, puts):
    """Put five quick calls a second, and every 15 s a long one with a successor in its key."""

    def put(task, name, key, seconds):
        with app.begin() as session:
            task.using(key=key).defer(session, name, key, seconds)
        puts[name] = time.time()

    for number in itertools.count():
        task = shop["transaction" if number % 4 == 0 else "call"]
        put(task, f"quick-{number}", f"key-{number}" if number % 3 else None, 0)
        if number % 75 == 0:
            put(task, f"long-{number}", f"long-{number}", LONG)
            put(task, f"successor-{number}", f"long-{number}", 0)
        await asyncio.sleep(0.2)


def read_runs(path, fleet):
    """Return the key, process, start and end of each run, by the name of its call."""
    runs, open_runs = defaultdict(list), {}
    for event, name, key, pid, at in map(json.loads, path.read_text().splitlines()):
        if event == "start":
            open_runs[name, pid] = run = [key, pid, at, fleet.ended_at.get(pid, math.inf)]
            runs[name].append(run)
        else:
            open_runs[name, pid][3] = at
    return runs


def overlaps(runs, frozen):
    by_key = defaultdict(list)
    for name, attempts in runs.items():
        for key, pid, start, end in attempts:
            by_key[key or name].append((start, end, pid, name))
    return [
        (earlier, later)
        for attempts in by_key.values()
        for earlier, later in itertools.combinations(sorted(attempts), 2)
        if later[0] < earlier[1] and earlier[2] not in frozen
    ]


@pytest.mark.soak
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("server", needed(postgresql_servers()[:1], "PostgreSQL"))
async def test_long_calls_delay_no_quick_one_through_deploys_kills_and_freezes(
    server, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("POSTROOM_GRACE", "10m")  # a deploy without a kill lets long calls finish
    fleet, puts, shop = Fleet(tmp_path), {}, {"__name__": "shop"}
    with postgresql.database(server.url) as url, closing(psycopg.connect(url)) as connection:
        connection.autocommit = True
        program = PROGRAM.format(url=engine_url(url))
        (tmp_path / "shop.py").write_text(program)
        exec(program, shop)  # noqa: S102
        app = shop["app"]
        await asyncio.to_thread(subprocess.run, [*COMMAND, "init"], check=True)

        def states():
            return connection.execute("select distinct state from postroom_outbox").fetchall()

        try:
            for _ in range(3):
                await fleet.start()
            await asyncio.sleep(3 * RENEWAL)
            producing = asyncio.create_task(produce(app, shop, puts))
            async with asyncio.TaskGroup() as incidents:
                for number in range(DEPLOYS):
                    await asyncio.sleep(INTERVAL / 2)
                    incidents.create_task(fleet.deploy(kills=number % 2 == 0))
                    await asyncio.sleep(INTERVAL / 2)
                    if number in (1, 4, 7):
                        incidents.create_task(fleet.freeze() if number == 4 else fleet.kill())
                    if number == 9:
                        incidents.create_task(fleet.freeze())
            producing.cancel()
            await until(lambda: set(states()) <= {("dead",)}, within=5 * LONG)
            left = states()
        finally:
            for worker in fleet.all:
                fleet.end(worker)
            async with app:  # closes its engine
                pass

    runs = read_runs(tmp_path / "ledger", fleet)
    waits = defaultdict(list)
    for name, at in puts.items():
        if name.startswith("quick"):
            began = runs[name][0][2]
            is_takeover = any(at - TAKEOVER - MARGIN < start < began for start, _ in fleet.faults)
            waits[TAKEOVER if is_takeover else HANDOVER].append(began - at)
    longest = {needed: round(max(seconds), 1) for needed, seconds in waits.items()}
    long_runs = [len(attempts) for name, attempts in runs.items() if name.startswith("long")]
    print(f"{len(puts)} calls; longest wait by what the lease needs: {longest}; runs: {long_runs}")  # noqa: T201
    assert runs.keys() == puts.keys()
    assert left == []
    assert overlaps(runs, fleet.frozen) == []
    assert longest.keys() == {HANDOVER, TAKEOVER}
    assert all(seconds <= needed + MARGIN for needed, seconds in longest.items())
