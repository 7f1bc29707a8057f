"""Stores report tables that differ from their migrations, and the suggested SQL repairs them."""

import sqlite3
from contextlib import closing

import pytest

COMMON = {
    "drop index postroom_outbox_ready": "postroom_outbox_ready",
    "drop index postroom_outbox_stored": "postroom_outbox_stored",
    "drop index postroom_outbox_dead; create index other on postroom_outbox (seq)": "outbox_dead",
    "alter table postroom_audit rename actor to who": "postroom_audit.actor is missing",
}
POSTGRESQL = {
    **COMMON,
    "drop table postroom_start cascade": "table postroom_start is missing",
    "alter table postroom_inbox drop constraint postroom_inbox_pkey": "postroom_inbox_pkey",
    "alter table postroom_outbox drop constraint postroom_outbox_id_route_key": "(id, route)",
    "alter table postroom_lane drop orphaned": "orphaned is missing",
    "alter table postroom_outbox alter version type integer": "integer instead of bigint",
    "alter table postroom_outbox alter created_at drop default": "lost its default",
    "alter table postroom_inbox set unlogged": "unlogged",
    "alter sequence postroom_place cache 20": "out of order",
    "drop function postroom_seen": "postroom_seen is missing",
}
SQLITE = {
    **COMMON,
    "drop table postroom_start": "table postroom_start is missing",
    "drop table postroom_lane; create table postroom_lane "
    "(route text, number integer, owner text, epoch integer default 0)": "postroom_lane_pkey",
}


async def check(store, run, change, expected):
    await run(change)

    (found,) = await store.diagnose()

    assert expected in found.problem
    if repair := found.fix.partition("run: ")[2]:
        await run(repair)
        assert await store.diagnose() == []


@pytest.mark.soak_except(
    "alter sequence postroom_place cache 20",
    "alter table postroom_inbox set unlogged",
    "alter table postroom_outbox alter version type integer",
    "drop index postroom_outbox_dead; create index other on postroom_outbox (seq)",
    "drop table postroom_start cascade",
)
@pytest.mark.parametrize("change", POSTGRESQL)
async def test_drift_on_postgresql(sandbox, change):
    async with sandbox.connected() as connection:
        await check(sandbox.stores[0], connection.execute, change, POSTGRESQL[change])


@pytest.mark.parametrize("change", SQLITE)
async def test_drift_on_sqlite(sqlite_store, change):
    async def run(sql):
        with closing(sqlite3.connect(sqlite_store.path)) as connection:
            connection.executescript(sql)

    await check(sqlite_store, run, change, SQLITE[change])


async def test_additions_and_renamed_indexes_are_no_drift(sandbox):
    await sandbox.sql("alter index postroom_outbox_ready rename to rebuilt")
    await sandbox.sql("alter table postroom_outbox add tenant text")
    await sandbox.sql("create index on postroom_outbox (tenant)")

    assert await sandbox.stores[0].diagnose() == []
