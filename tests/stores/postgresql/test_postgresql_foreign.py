"""Rows that another program wrote, with times that no calendar has."""

from datetime import UTC, datetime, timedelta

import pytest

from postroom.errors import SchemaMismatch
from postroom.message import Message
from postroom.store import Query
from tests.stores.postgresql.fixtures import StoreFixture, lease


async def test_a_time_in_nanoseconds_stops_nobody(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    later = sandbox.clock.now() + timedelta(days=1)
    await sandbox.put(Message(type="t", payload=b"", deliver_at=later))
    await sandbox.sql(
        "update postroom_outbox set due_at = 1900000000000000000, created_at = 1900000000000000000"
    )

    swept = await store.sweep(lanes, limit=9, orphans=True)

    assert swept.next_due == datetime.max.replace(tzinfo=UTC)
    await store.stats()
    assert len(await store.find(Query(), limit=9)) == 1


async def test_tables_of_a_newer_version_are_left_alone(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    await sandbox.sql("insert into postroom_schema values (99, 'future', 0)")

    with pytest.raises(SchemaMismatch, match="upgrade Postroom"):
        await store.migrate()
