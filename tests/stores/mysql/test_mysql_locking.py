"""An open business transaction never blocks the relay, and the relay never blocks a put.

Callers use REPEATABLE READ, the servers' default. A wait for a lock fails the test within seconds.
"""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

from postroom.errors import StoreUnavailable
from postroom.message import State
from postroom.store import Kept, Query
from postroom.store.statement import Statement
from postroom.stores.mysql.connection import MysqlConnection
from postroom.testing.conformance.stage import ALL, SECOND, dead, message, retry, sent
from tests.stores.mysql.fixtures import BOTH, stage_on, transaction
from tests.support.mysql import query
from tests.support.store_writes import expected, prepare, relay_and_operate
from tests.support.waiting import until

IMPATIENT = "set session innodb_lock_wait_timeout = 1"


@pytest.fixture(params=BOTH)
async def stage(request, empty_tables):
    async with stage_on(empty_tables(request.param)) as stage:
        yield stage


def caller(stage):
    return transaction(stage.hooks.url, init_command=IMPATIENT)


def neighbours(stage, mark):
    """Return rows that sort directly before and after others in every index."""
    later = stage.clock.now() + timedelta(days=1)
    ids = [f"{one}{mark}" for one in ("", "0", "1", "2", "3", "due", "z")]
    puts = [message(one, key="k") for one in ids]
    return [*puts, message(f"later{mark}", key="k", deliver_at=later), message(f"no key{mark}")]


@pytest.mark.soak_cases("1", "500")
@pytest.mark.parametrize("count", [1, 3, 500])
async def test_an_open_transaction_blocks_no_write_of_the_store(stage, count):
    """With few rows, the optimizer prefers a scan to an IN list, and would meet the open rows."""
    rows = await prepare(stage, count)
    store = stage.store

    async with caller(stage) as run:
        await run(stage.insert(*neighbours(stage, " open")))
        await run(store.mark("shipping", "open", key="k"))
        await run(store.start("shipping", "open", 1, most=1))
        await run(store.advance("shipping", "open", 1))
        await run(store.keep([Kept("shipping", message("stored", key="k"))]))
        await run(store.hurry("shipping", "k"))

        assert await relay_and_operate(stage, rows) == expected(count)


async def test_no_transaction_of_the_store_blocks_a_put(stage, monkeypatch):
    """Before each commit, while all its locks are held, a caller puts and marks."""
    rows = await prepare(stage, 3)
    commit, checks = MysqlConnection.commit, []

    async def put_first(connection):
        checks.append(connection)
        with pytest.raises(InterruptedError):  # noqa: PT012 - the error rolls back
            async with caller(stage) as run:
                assert await run(stage.insert(*neighbours(stage, " new"))) == 9
                assert await run(stage.store.mark_many("shipping", list("abcdef"))) == 6
                raise InterruptedError
        await commit(connection)

    monkeypatch.setattr(MysqlConnection, "commit", put_first)

    assert await relay_and_operate(stage, rows) == expected(3)
    assert len(checks) > 15


async def test_settling_a_row_that_has_vanished_locks_no_gap(stage, monkeypatch):
    lanes = await stage.lease()
    await stage.put(message("a"))
    (entry,) = await stage.read(lanes)
    query(stage.hooks.url, "delete from postroom_outbox")

    async with (
        paused_settle(monkeypatch, stage.settle(lanes, sent(entry))) as settle,
        caller(stage) as run,
    ):
        assert await run(stage.insert(message("a"), message("b"))) == 2

    assert settle.result() == frozenset()


@pytest.mark.parametrize("keep", [True, False])
async def test_a_batch_with_a_replaced_row_settles_only_the_others(stage, keep):
    lanes = await stage.lease()
    await stage.put(message("a"), message("\N{SNOWMAN} \\ "), message("c"))
    *same, _ = entries = await stage.read(lanes)
    query(stage.hooks.url, "update postroom_outbox set id = 'other' where id = 'c'")

    assert await stage.settle(lanes, *map(sent, entries), keep=keep) == {e.seq for e in same}
    assert await stage.ids(State.READY) == ["other"]


async def test_open_transactions_do_not_block_each_other(stage):
    store = stage.store
    await stage.put(message("timer", deliver_at=stage.clock.now() + SECOND), message("unrelated"))

    async def work(run, name):
        return [
            await run(statement)
            for statement in (
                store.mark("shipping", name, key=name),
                store.advance("shipping", name, 2, gapless_from=1),
                store.passed("shipping", name, 2),
                store.hurry("shipping", name),
                store.start("shipping", name, 1, most=1),
                stage.insert(message(f"z{name}", key="k")),
            )
        ]

    async with caller(stage) as first, caller(stage) as second:
        assert await first(store.cancel(["timer"])) == 1
        assert await work(first, "a") == await work(second, "b") == [1, 0, 0, 0, 1, 1]


async def test_at_read_committed_no_statement_of_a_caller_locks_a_gap(stage):
    """At REPEATABLE READ these do, as the driver page says."""
    rows = await prepare(stage, 3)
    level = "set session transaction isolation level read committed"

    async with transaction(stage.hooks.url, init_command=level) as run:
        assert await run(stage.store.cancel(["0", "absent", "zzz"])) == 0
        await run(plain("savepoint nested"))
        await run(stage.insert(message("undone")))
        await run(plain("rollback to savepoint nested"))

        async with caller(stage) as other:
            later = stage.clock.now() + timedelta(days=1)
            assert await other(stage.insert(message("zzz", deliver_at=later))) == 1
        assert await relay_and_operate(stage, rows) == expected(3)


def plain(sql):
    return Statement(sql, [{}], steps=lambda executor: executor.change(sql, {}))


async def test_a_discard_in_batches_frees_none_of_its_rows(stage, monkeypatch):
    lanes = await stage.lease()
    await stage.put(*(message(str(number), key="k") for number in range(5)))
    await stage.settle(lanes, dead((await stage.read(lanes))[0], blocks=True))
    await stage.hold_all_behind(lanes)
    monkeypatch.setattr("postroom.stores.polling.store._BATCH", 2)
    write, freed = stage.store._dialect.write, []

    async def sweep_first(*arguments, **options):
        freed.append((await stage.store.sweep(lanes, limit=ALL, orphans=True)).freed)
        return await write(*arguments, **options)

    monkeypatch.setattr(stage.store._dialect, "write", sweep_first)

    assert await stage.store.discard(Query(key="k"), limit=ALL, actor="", dry_run=False) == 5
    assert freed == [0, 0, 0]


async def test_a_renewal_takes_a_routes_lanes_in_few_statements(stage, monkeypatch):
    """Other relays' renewals wait meanwhile."""
    await stage.lease(routes={"old": True})
    execute, statements = MysqlConnection.execute, []

    def count(connection, sql, values):
        statements.append(sql)
        return execute(connection, sql, values)

    monkeypatch.setattr(MysqlConnection, "execute", count)

    assert len(await stage.lease("relay-2", routes={"a": True, "b": True})) == 128
    assert len(statements) < 20


async def test_a_row_that_a_caller_is_moving_is_left_for_a_later_sweep(stage):
    lanes, now = await stage.lease(), stage.clock.now()
    await stage.put(*(message(one, key="k", deliver_at=now + SECOND) for one in "abc"))
    stage.clock.advance(1)

    async with caller(stage) as run:
        assert await run(stage.store.move(["b"], now + 60 * SECOND)) == 1
        assert (await stage.store.sweep(lanes, limit=ALL, orphans=False)).scheduled == 2

    assert await stage.ids(State.READY) == ["a", "c"]


async def test_a_message_committed_after_the_snapshot_is_cancelled(stage):
    async with caller(stage) as run:
        assert await run(stage.store.hurry("shipping", "starts the snapshot")) == 0
        await stage.put(message("timer", deliver_at=stage.clock.now() + SECOND))

        assert await run(stage.store.cancel(["timer"])) == 1


async def sees_a_later_commit(stage, run):
    await stage.put(message("committed later"))
    return await run(plain("select 1 from postroom_outbox where id = 'committed later'")) == 1


@pytest.mark.parametrize("ids", ["a", "abc"])
async def test_the_statements_before_a_handler_start_no_snapshot(stage, ids):
    store = stage.store
    async with caller(stage) as run:
        assert await run(store.mark_many("shipping", ids, keys={n: n for n in ids})) == len(ids)
        await run(store.advance("shipping", "k", 1, gapless_from=1))
        await run(store.passed("shipping", "k", 1))
        await run(stage.insert(message("reply")))

        assert await sees_a_later_commit(stage, run)


async def test_moving_and_cancelling_start_no_snapshot(stage):
    store, later = stage.store, stage.clock.now() + SECOND
    await stage.put(message("other"), message("timer", deliver_at=later))

    async with caller(stage) as run:
        await run(store.mark("shipping", "a"))
        assert await run(store.move(["timer"], later + SECOND)) == 1
        assert await run(store.cancel(["timer"])) == 1

        assert await sees_a_later_commit(stage, run)


async def test_a_version_committed_after_the_snapshot_counts(stage):
    store = stage.store
    async with caller(stage) as run:
        assert await run(store.hurry("shipping", "starts the snapshot")) == 0
        await stage.run(store.advance("shipping", "k", 5))

        assert await run(store.advance("shipping", "k", 4)) == 0
        assert await run(store.passed("shipping", "k", 4)) == 1


@asynccontextmanager
async def paused_settle(monkeypatch, settle):
    """Run the settle up to its commit, and let it finish after the block."""
    commit, reached, resume = MysqlConnection.commit, asyncio.Event(), asyncio.Event()

    async def pause(connection):
        monkeypatch.undo()
        reached.set()
        await resume.wait()
        await commit(connection)

    monkeypatch.setattr(MysqlConnection, "commit", pause)
    task = asyncio.ensure_future(settle)
    await asyncio.wait_for(reached.wait(), 30)
    try:
        yield task
    finally:
        resume.set()
        await asyncio.wait([task])


async def take_over(stage):
    for _ in range(2):
        stage.clock.advance(60)
        lanes = await stage.lease("relay-2")
    return lanes


async def test_a_lane_does_not_change_owner_during_a_settle(stage, monkeypatch):
    lanes = await stage.lease()
    await stage.put(message("a"))
    (entry,) = await stage.read(lanes)

    async with paused_settle(monkeypatch, stage.settle(lanes, sent(entry))):
        taken = await take_over(stage)

    assert {lane.number for lane in taken} == set(range(64)) - {entry.lane}
    assert len(await stage.lease("relay-2")) == 64


async def test_a_settle_waits_for_an_uncommitted_takeover_and_then_changes_nothing(
    stage, monkeypatch
):
    """A fence without a lock would read the old epoch from its snapshot."""
    lanes = await stage.lease()
    await stage.put(message("a"))
    (entry,) = await stage.read(lanes)
    commit, settles = MysqlConnection.commit, []
    fencing = "select 1 from information_schema.processlist where db = database() and info like %s"

    async def settle_first(connection):
        monkeypatch.undo()
        settles.append(asyncio.ensure_future(stage.settle(lanes, sent(entry))))
        await until(lambda: settles[0].done() or query(stage.hooks.url, fencing, "select lane.%"))
        await commit(connection)

    monkeypatch.setattr(MysqlConnection, "commit", settle_first)
    await stage.store.leave("relay-1")

    assert await settles[0] == frozenset()
    assert await stage.state("a") is State.READY


@pytest.mark.soak
async def test_the_server_ends_the_transaction_of_a_frozen_relay(stage, monkeypatch):
    lanes = await stage.lease()
    await stage.put(message("a"))
    (entry,) = await stage.read(lanes)

    async def all_lanes():
        return len(await take_over(stage)) == 64

    async with paused_settle(monkeypatch, stage.settle(lanes, sent(entry))) as settle:
        await until(all_lanes)

    assert isinstance(settle.exception(), StoreUnavailable)
    assert await stage.state("a") is State.READY


async def test_a_read_sees_one_snapshot(stage, monkeypatch):
    """Otherwise a head that becomes ready during the read is overtaken by its successor."""
    lanes = await stage.lease()
    await stage.put(message("head", key="k"), message("next", key="k"))
    await stage.settle(lanes, retry((await stage.read(lanes))[0]))
    stage.clock.advance(1)
    execute = MysqlConnection.execute

    async def sweep_first(connection, sql, values):
        if "as behind" in sql:
            monkeypatch.undo()
            assert (await stage.store.sweep(lanes, limit=ALL, orphans=False)).due == 1
        return await execute(connection, sql, values)

    monkeypatch.setattr(MysqlConnection, "execute", sweep_first)

    assert [(e.message.id, e.behind) for e in await stage.read(lanes)] == [("next", True)]


async def test_a_put_that_commits_late_ends_the_wait(stage):
    lanes = await stage.lease()
    async with caller(stage) as run:
        await run(stage.insert(message("late")))
        await stage.put(message("early"))
        await stage.send_all(lanes)
        await asyncio.wait_for(stage.store.wait(timedelta(hours=1)), 30)

    await asyncio.wait_for(stage.store.wait(timedelta(hours=1)), 30)

    assert await stage.send_all(lanes) == ["late"]


@pytest.mark.parametrize("gone", [0, 1])
async def test_a_settle_of_several_statements_waits_for_no_put_between_its_ids(stage, gone):
    lanes = await stage.lease()
    await stage.put(*(message(f"{number:03}") for number in range(502)))
    entries = await stage.read(lanes)
    if gone:
        query(stage.hooks.url, "delete from postroom_outbox where id = '501'")

    async with caller(stage) as run:
        await run(stage.insert(*(message(one) for one in ("0", "250x", "500x", "501x"))))
        done = await stage.settle(lanes, *map(sent, entries))

    assert done == {entry.seq for entry in entries[: 502 - gone]}
    assert len(await stage.ids(State.SENT)) == 502 - gone
