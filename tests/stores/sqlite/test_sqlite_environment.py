"""An old SQLite library, and a sequence that was reset."""

import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from postroom.errors import StoreError
from postroom.stores.sqlite import SqliteStore
from tests.stores.closing import closing_driver
from tests.stores.postgresql.fixtures import SECOND, ids, lease, message


async def test_an_old_library_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 22, 0))

    async with closing_driver(SqliteStore(tmp_path / "shop.db")) as store:
        with pytest.raises(StoreError, match=r"SQLite 3\.22\.0.*needs 3\.24"):
            await store.open()


@pytest.mark.parametrize(
    "reset", ["delete from sqlite_sequence", "update sqlite_sequence set seq = 0"]
)
async def test_a_due_message_goes_last_after_a_sequence_reset(sqlite_store, put, clock, reset):
    put(sqlite_store, replace(message("later"), deliver_at=clock.now() + SECOND), message("now"))
    with closing(sqlite3.connect(sqlite_store.path)) as connection:
        connection.executescript(reset)
    clock.advance(2)
    lanes = await lease(sqlite_store)

    await sqlite_store.sweep(lanes, limit=10, orphans=False)

    found = await sqlite_store.read(lanes, limit=10, per_lane=10, max_bytes=1000)
    assert ids(found) == ["now", "later"]
