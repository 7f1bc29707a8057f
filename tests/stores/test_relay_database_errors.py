"""A relay that has started waits for any database error to pass."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from postroom import events
from postroom.brokers.memory import MemoryBroker
from postroom.errors import SchemaMismatch
from postroom.relay import Relay, RelayOptions
from tests.stores.closing import closing_driver
from tests.stores.postgresql.fixtures import SECOND, message
from tests.support.waiting import until

FAULTS = [
    ("alter table postroom_outbox rename to moved", "alter table moved rename to postroom_outbox"),
    ("alter table postroom_relay rename to moved", "alter table moved rename to postroom_relay"),
    (
        "alter table postroom_outbox rename lane to x",
        "alter table postroom_outbox rename x to lane",
    ),
]


async def check_recovery(store, sql, put):
    seen, stop = [], asyncio.Event()
    options = RelayOptions(poll=SECOND / 20, share=SECOND / 20)

    async def expect(kind):
        await until(lambda: running.done() or any(isinstance(one, kind) for one in seen))
        assert not running.done()

    async with closing_driver(MemoryBroker()) as broker:
        await broker.open()
        relay = Relay(store, broker, options=options, observers=[seen.append])
        running = asyncio.create_task(relay.run(stop))
        try:
            await expect(events.LanesTaken)
            for fault, repair in FAULTS:
                seen.clear()
                await sql(fault)
                await expect(events.StoreLost)
                await sql(repair)
                await put(message(fault))
                await expect(events.StoreBack)
                await expect(events.Sent)
        finally:
            stop.set()
            await running


async def test_it_outlives_schema_changes_on_postgresql(sandbox):
    await check_recovery(await sandbox.store(timed=False), sandbox.sql, sandbox.put)


async def test_it_outlives_schema_changes_on_sqlite(sqlite_store, put):
    async def sql(text):
        with closing(sqlite3.connect(sqlite_store.path, timeout=60)) as connection:
            connection.execute(text)

    await check_recovery(sqlite_store, sql, lambda one: asyncio.to_thread(put, sqlite_store, one))


async def test_missing_tables_still_stop_it_at_the_start(sandbox):
    await sandbox.sql("drop table postroom_schema cascade")

    async with closing_driver(MemoryBroker()) as broker:
        await broker.open()
        with pytest.raises(SchemaMismatch):
            await Relay(await sandbox.store(), broker).run(asyncio.Event())
