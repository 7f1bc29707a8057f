"""Messages that are due are found, however many such rows vacuum may not take away yet."""

from dataclasses import replace

import pytest

from postroom._internal.clock import to_micros
from tests.stores.explaining import NO_AUTOVACUUM, Seen, buffers, seen
from tests.stores.postgresql.fixtures import (
    SECOND,
    StoreFixture,
    exhausted,
    lease,
    message,
    run,
    unhurried,
)

__all__ = ["seen"]

ADD = """
insert into postroom_outbox (id, lane, key, type, topic, payload, state, due_at, blocks)
select gen_random_uuid()::text, n % 64, null, 't', 't', '\\x00', 'scheduled', $1, false
from generate_series(1, $2) as n
"""
MANY = 3_000


async def test_rows_that_were_due_before_are_not_walked_over_each_time(
    sandbox: StoreFixture, seen: Seen
) -> None:
    await sandbox.sql(NO_AUTOVACUUM)
    store = await sandbox.store()
    store._progress = exhausted()
    lanes = await lease(store)
    long_ago = to_micros(sandbox.clock.now()) - 60_000_000
    async with sandbox.connected() as other, other.transaction(isolation="repeatable_read"):
        await other.fetch("select from postroom_lane")  # from here on vacuum must keep everything
        await sandbox.sql(ADD, long_ago, MANY)
        await sandbox.sql("delete from postroom_outbox")

        await store.sweep(lanes, limit=500, orphans=False)
        await store.sweep(lanes, limit=500, orphans=False)

    first, second = (buffers(plan) for plan in seen["look"])
    assert first > MANY
    assert second < 500


@pytest.mark.parametrize(("late", "found"), [(5, 1), (60, 0)])
async def test_a_row_that_was_committed_after_it_was_due_is_found(
    sandbox: StoreFixture, late: int, found: int
) -> None:
    """Usually at once; if its transaction was very long, by the next search of everything."""
    store = await sandbox.store()
    store._progress = exhausted()
    lanes = await lease(store)
    await store.sweep(lanes, limit=500, orphans=False)
    await sandbox.sql(ADD, to_micros(sandbox.clock.now()) - late * 1_000_000, 1)

    assert (await store.sweep(lanes, limit=500, orphans=False)).scheduled == found
    store._progress.of("default").times = unhurried(sandbox.clock).of("default").times
    assert (await store.sweep(lanes, limit=500, orphans=False)).scheduled == 1 - found


async def test_a_new_owner_finds_what_was_due_before_it_came(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    store._progress = exhausted()
    await sandbox.sql(ADD, 1, 1)

    assert (await store.sweep(await lease(store), limit=500, orphans=False)).scheduled == 1


async def test_what_is_moved_into_the_past_is_found_at_once(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    store._progress = exhausted()
    lanes, now = await lease(store), sandbox.clock.now()
    await sandbox.put(replace(message("a"), deliver_at=now + 60 * SECOND))
    await store.sweep(lanes, limit=500, orphans=False)

    async with sandbox.connected() as connection:
        await run(connection, store.move(["a"], now - 60 * SECOND))

    assert (await store.sweep(lanes, limit=500, orphans=False)).scheduled == 1
