"""A relay and a consumer that share an SQLite store both wait on it."""

import asyncio
import sqlite3
from contextlib import closing
from datetime import timedelta

from postroom.stores.sqlite import SqliteStore
from postroom.stores.sqlite.watcher import Watcher
from tests.support.waiting import until


async def test_every_waiting_task_sees_every_commit(tmp_path):
    store = SqliteStore(tmp_path / "shop.db")
    await store.open()
    await store.migrate()
    connection = sqlite3.connect(tmp_path / "shop.db", isolation_level=None)
    connection.execute("create table note (number)")
    seen = {}

    async def follow(name):
        while True:
            (seen[name],) = connection.execute("select count(*) from note").fetchone()
            await store.wait(timedelta(hours=1))

    tasks = [asyncio.create_task(follow(name)) for name in ("relay", "consumer")]
    with closing(connection):
        try:
            for number in range(1, 11):
                connection.execute("insert into note values (?)", (number,))

                await until(lambda number=number: [*seen.values()] == [number, number], within=20)
        finally:
            for task in tasks:
                task.cancel()
            await store.close()
            await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_commit_during_the_start_of_a_first_wait_ends_it(tmp_path, monkeypatch):
    store = SqliteStore(tmp_path / "shop.db")
    await store.open()
    await store.migrate()
    await store.wait(timedelta(0))
    starting, may_continue = asyncio.Event(), asyncio.Event()
    begin = Watcher.begin

    async def begin_slowly(watcher):
        if not starting.is_set():
            starting.set()
            await may_continue.wait()
        await begin(watcher)

    monkeypatch.setattr(Watcher, "begin", begin_slowly)
    slow_wait = asyncio.create_task(store.wait(timedelta(hours=1)))
    await starting.wait()

    with closing(sqlite3.connect(tmp_path / "shop.db", isolation_level=None)) as connection:
        connection.execute("create table note (number)")
    await store.wait(timedelta(hours=1))
    may_continue.set()
    ended, _ = await asyncio.wait([slow_wait], timeout=10)
    slow_wait.cancel()
    await store.close()

    assert ended == {slow_wait}
