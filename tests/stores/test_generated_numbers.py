"""Copied rows and a reset counter, on the databases other than PostgreSQL."""

import sqlite3
from contextlib import closing
from unittest.mock import AsyncMock

import pytest

from postroom.message import Message
from postroom.store import Addressed, Query
from postroom.stores.mssql.sequences import MssqlSequences
from postroom.stores.sql import sequences
from tests.stores.mssql.fixtures import SQL
from tests.stores.mysql.fixtures import BOTH, script, stage_on, transaction

OLD, NEW = (Message(id=name, key="k", type="order", payload=b"{}") for name in ("old", "new"))


async def ids_in(store):
    return [entry.message.id for entry in await store.find(Query(), limit=9)]


async def test_sqlite_continues_above_its_rows(sqlite_store, put):
    put(sqlite_store, OLD)
    with closing(sqlite3.connect(sqlite_store.path)) as connection:
        connection.executescript("update postroom_outbox set seq = 50; delete from sqlite_sequence")

    put(sqlite_store, NEW)

    assert await ids_in(sqlite_store) == ["old", "new"]


@pytest.mark.parametrize("server", BOTH)
async def test_mysql_continues_above_its_rows(server, empty_tables):
    url = empty_tables(server)
    script(
        url,
        "insert into postroom_outbox (seq, id, lane, type, topic, payload) "
        "values (50, 'old', 0, 'order', 'order', ''); alter table postroom_outbox auto_increment 1",
    )

    async with stage_on(url) as stage:
        async with transaction(url) as run:
            await run(stage.store.insert([Addressed("default", NEW)]))

        assert await ids_in(stage.store) == ["old", "new"]


async def test_sql_server_advances_its_sequence_and_identities():
    """On a mock, whose counters are at 1 and whose rows end at 50."""
    tx = AsyncMock(sql=SQL)
    tx.value.side_effect = lambda query, **_: 50 if query.startswith("highest") else 1
    tx.rows.return_value = []

    for lag in await sequences.find(tx, MssqlSequences("postroom_")):
        await sequences.repair(tx, MssqlSequences("postroom_"), lag.table)

    assert [call.args[0] for call in tx.script.call_args_list][1::2] == [
        "alter sequence postroom_seq restart with 51",
        "dbcc checkident ('postroom_audit', reseed)",
        "dbcc checkident ('postroom_failure', reseed)",
    ]
