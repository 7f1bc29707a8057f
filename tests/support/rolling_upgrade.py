"""Run processes of the last release beside those of this code."""

import asyncio
import os
import subprocess
import sys
from contextlib import asynccontextmanager
from itertools import permutations
from pathlib import Path

import pytest

from postroom import Postroom, Settings
from tests.compat.future import add_future_migrations
from tests.compat.instance import execute, transactions
from tests.compat.recordings import LAST_RELEASE
from tests.support.releases import unpack_source
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
INSTANCE = [sys.executable, "-m", "tests.compat.instance"]


@pytest.fixture
def old_source(tmp_path):
    """The code of the last release, from git."""
    return unpack_source(LAST_RELEASE.name, tmp_path)


class Deployment:
    def __init__(self, store, folder, broker=None):
        self.store, self.broker = store, broker or f"sqlite:///{folder}/broker.db"
        self.folder, self.begin, self.running = folder, transactions(store), {}
        serial = "integer" if store.startswith("sqlite") else "serial"
        self.rows("create table placed (customer text, number integer)")
        self.rows(
            f"create table effect (n {serial} primary key, customer text, number integer, "
            "handler text)"
        )
        self.rows(
            f"create table task_effect (n {serial} primary key, kind text, customer text, "
            "number integer, handler text)"
        )

    def rows(self, sql):
        for name, process in self.running.items():
            assert process.poll() is None, (self.folder / f"{name}.log").read_text()
        with self.begin() as connection:
            return execute(connection, sql)

    async def start(self, name, source, *variants):
        with (self.folder / f"{name}.log").open("w") as log:
            self.running[name] = subprocess.Popen(  # noqa: ASYNC220
                [*INSTANCE, name, self.store, self.broker, *variants],
                env=os.environ | {"PYTHONPATH": os.pathsep.join([str(source), str(ROOT)])},
                stdin=subprocess.PIPE,
                stderr=log,
            )
        await self.flows(name)

    async def stop(self, name):
        process = self.running.pop(name)
        await asyncio.to_thread(process.communicate, timeout=60)
        assert (process.returncode, (self.folder / f"{name}.log").read_text()) == (0, "")

    async def flows(self, name):
        """Return once messages that this instance writes from now on have taken effect."""
        last = f"select coalesce(max(number), 0) from {{}} where customer like '{name}-%'"  # noqa: S608
        ((placed,),) = self.rows(last.format("placed"))
        await until(lambda: self.rows(last.format("effect"))[0][0] > placed + 3)
        calls = last.format("task_effect") + " and kind = 'call'"
        await until(lambda: self.rows(calls)[0][0] > placed + 3)

    async def ticks(self, name):
        """Return once this instance, which must be the only one, has put and run a tick."""
        ((due_before,),) = self.rows("select covered_until from postroom_schedule")
        later = f"number > {due_before // 1_000_000} and handler = '{name}'"
        ticks = f"select n from task_effect where kind = 'tick' and {later}"  # noqa: S608
        await until(lambda: self.rows(ticks))

    async def exchanges_tasks(self, *names):
        """Return once each of two instances has run calls and hooks of the other's orders."""
        wanted = {(kind, *pair) for kind in ("call", "hook") for pair in permutations(names)}

        def exchanged():
            rows = self.rows("select distinct kind, customer, handler from task_effect")
            return {(kind, key.partition("-")[0], handler) for kind, key, handler in rows}

        await until(lambda: wanted <= exchanged())

    def close(self):
        for process in self.running.values():
            process.kill()
            process.communicate()
        self.begin.close()

    @asynccontextmanager
    async def newer(self):
        postroom = Postroom(Settings(store=self.store, broker=self.broker))
        names = add_future_migrations(postroom.store)
        async with postroom:
            yield postroom, names
