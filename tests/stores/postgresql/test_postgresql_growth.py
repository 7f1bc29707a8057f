"""The rows and buffers that a step reads do not depend on how many other rows there are."""

from datetime import timedelta

import asyncpg
import pytest

from postroom.message import State
from postroom.stores.postgresql.names import identifier
from postroom.stores.rows import digest
from tests.stores.explaining import NO_AUTOVACUUM, buffers, seen
from tests.stores.postgresql.fixtures import ALL, ids, lease, message, run, sent
from tests.support.postgresql_plans import LATER, rows, rows_read

__all__ = ["seen"]

DAY = timedelta(days=1)


@pytest.mark.parametrize("due", ["1", "n"], ids=["tied", "spread"])
@pytest.mark.parametrize("state", ["scheduled", "waiting"])
@pytest.mark.soak_cases("waiting", "spread")
async def test_a_sweep_reads_only_its_batch_of_a_wave(sandbox, seen, state, due):
    await sandbox.sql(rows(3_000, state=state, due=due))
    store = await sandbox.store()

    swept = await store.sweep(await lease(store), limit=64, orphans=False)

    assert swept.due + swept.scheduled == 64
    assert rows_read(*seen["promote-waiting"], *seen["promote-scheduled"]) <= 4 * 64


@pytest.mark.parametrize("has_index", [True, False])
async def test_rows_that_are_due_together_keep_their_order(sandbox, has_index):
    store = await sandbox.store()
    if not has_index:
        await sandbox.sql("drop index postroom_outbox_due_order")
    await sandbox.sql(rows(40, state="scheduled", due=1, lane="n % 8", key="n % 8"))
    # The table's physical order then differs from that of the seqs.
    await sandbox.sql("update postroom_outbox set id = id || '!' where seq < 20")
    in_order = "select id from postroom_outbox where state = $1 order by key, seq"
    expected = await sandbox.sql(in_order, "scheduled")
    lanes = await lease(store)
    assert (await store.stats()).counts == {"default": {State.SCHEDULED: 40}}

    for _ in range(5):
        await store.sweep(lanes, limit=8, orphans=False)

    assert await sandbox.sql(in_order, "ready") == expected


async def test_counting_a_backlog_reads_each_page_once(sandbox, seen):
    await sandbox.sql(rows(3_000, state="ready"))
    await sandbox.sql(rows(3_000, state="scheduled", due=LATER))
    store = await sandbox.store()

    stats = await store.quick_stats()

    assert stats.counts["default"][State.READY] == 3_000
    assert sum(map(buffers, [*seen["count-rows"], *seen["due-since"]])) < 600


async def test_a_caller_keeps_no_plan_from_when_the_tables_were_small(sandbox):
    store = await sandbox.store()
    await sandbox.sql("analyze postroom_unique, postroom_outbox")
    connection = await asyncpg.connect(sandbox.url)
    scanned = "select sum(seq_tup_read) from pg_stat_xact_user_tables"

    async def claim_and_cancel(name):
        assert await run(connection, store.claim(digest(name), DAY)) == 1
        await run(connection, store.cancel([name]))

    try:
        await connection.execute(f"begin; set search_path = {identifier(sandbox.schema)}")
        for number in range(10):
            await claim_and_cancel(str(number))
        await connection.execute(rows(2_000, state="scheduled", due=LATER))
        await connection.execute(
            "insert into postroom_unique "
            "select sha256(int4send(n)), 0 from generate_series(1, 2000) as n"
        )
        before = await connection.fetchval(scanned)

        await claim_and_cancel("last")

        assert await connection.fetchval(scanned) == before
    finally:
        await connection.close()


async def pass_rows_behind_a_running_one(sandbox, count):
    """Return a store, its lanes and a function that reads them without the running row."""
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("long"))
    (running,) = await sandbox.look(store, lanes)
    await sandbox.sql(rows(count, state="ready", lane=f"({running.lane} + n % 2) % 64"))
    await sandbox.sql("update postroom_outbox set state = 'sent' where id <> 'long'")

    async def read():
        return await store.read(lanes, limit=ALL, per_lane=ALL, max_bytes=ALL, skip={running.seq})

    assert await sandbox.raised(store, lanes)
    assert await read() == []
    return store, lanes, read


async def test_a_long_task_under_a_long_snapshot_does_not_slow_reads(sandbox, seen):
    await sandbox.sql(NO_AUTOVACUUM)
    costs = []
    async with sandbox.connected() as reporter:
        await reporter.execute("begin isolation level repeatable read; select 1")
        for count in (500, 5_000):
            store, lanes, read = await pass_rows_behind_a_running_one(sandbox, count)

            await read()

            costs.append(buffers(seen["read"][-1]))
            await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)
    assert costs[1] <= 1.3 * costs[0]


@pytest.mark.parametrize("reader", ["same", "next"])
async def test_a_row_that_is_no_longer_skipped_is_read_again(sandbox, reader):
    store, lanes, read = await pass_rows_behind_a_running_one(sandbox, 200)
    await read()
    if reader == "next":
        await store.leave("relay")
        store = await sandbox.store()
        lanes = await lease(store, "next")

    assert ids(await sandbox.look(store, lanes)) == ["long"]
    assert store._marks.resets == 0
