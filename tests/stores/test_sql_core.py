"""What the shared SQL procedures promise on every dialect."""

import re
import sqlite3
from collections import Counter
from contextlib import closing
from importlib.resources import files

import pytest

from postroom.message import State
from postroom.store import Query
from postroom.stores.sql import dialect
from postroom.stores.sql.queries import load_queries
from tests.stores.postgresql.fixtures import message

IDS = list("abcde")


@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_a_dialect_has_the_documented_queries(database):
    listed = set(re.findall(r"`([a-z-]+)`", dialect.__doc__.split("\n\n")[2]))

    assert len(listed) > 25
    assert listed <= load_queries(f"postroom.stores.{database}", "postroom_").keys()


@pytest.mark.parametrize("package", ["sql", "sqlite", "postgresql", "mysql", "mssql"])
def test_no_package_defines_a_query_twice(package):
    folder = files(f"postroom.stores.{package}")
    text = "".join(file.read_text() for file in folder.iterdir() if file.name.endswith(".sql"))

    counts = Counter(re.findall(r"^-- name: (\S+)$", text, re.MULTILINE))

    assert counts
    assert [name for name in counts if counts[name] > 1] == []


async def replay_with_interference(store, run, monkeypatch):
    """Between the batches, an older row starts to match, one vanishes, and others are sent."""
    monkeypatch.setattr("postroom.stores.sql.store._REPLAY_BATCH", 2)
    await run("update postroom_outbox set state = 'sent', settled_at = 1 where id <> 'b'")
    write = store._dialect.write

    async def interfering(procedure, **options):
        result = await write(procedure, **options)
        await run("update postroom_outbox set state = 'sent', settled_at = 2 where state = 'ready'")
        await run("delete from postroom_outbox where id = 'd'")
        return result

    monkeypatch.setattr(store._dialect, "write", interfering)

    count = await store.replay(Query(states=[State.SENT]), limit=99, actor="ada", dry_run=False)

    # A replayed row moves to the end, so the order shows which were replayed, and how often.
    assert [entry.message.id for entry in await store.find(Query(), limit=9)] == list("bace")
    assert count == 3


async def test_a_large_replay_changes_each_selected_row_once_on_sqlite(
    sqlite_store, put, monkeypatch
):
    async def run(sql):
        with closing(sqlite3.connect(sqlite_store.path)) as connection:
            connection.executescript(sql)

    put(sqlite_store, *map(message, IDS))

    await replay_with_interference(sqlite_store, run, monkeypatch)


async def test_a_large_replay_changes_each_selected_row_once_on_postgresql(sandbox, monkeypatch):
    await sandbox.put(*map(message, IDS))

    await replay_with_interference(sandbox.stores[0], sandbox.sql, monkeypatch)
