"""Low-water marks advance beside a long transaction, but never past one of its puts."""

from contextlib import ExitStack, asynccontextmanager
from uuid import uuid4

import pytest

from postroom.stores.postgresql.low_water_marks import Candidate, Snapshot
from tests.stores.pgbouncer import pooled
from tests.stores.postgresql.fixtures import LEASE, RENEWAL, lease, message, put, sent
from tests.support.postgresql_plans import lost, mark

GAP = 1_000
NO_HOLDERS = ("sequence-holders", "locktype = 'relation'", "false")


@asynccontextmanager
async def batch_job(sandbox):
    """Keep a transaction open that has an id and has read the outbox, as pg_dump does."""
    async with sandbox.connected() as connection, connection.transaction():
        await connection.execute("select pg_current_xact_id(), last_value from postroom_place")
        await connection.execute("select from postroom_outbox")
        yield


async def send_others(sandbox, store, lanes):
    """Send a message after a large gap in the seqs, and give the marks time to follow."""
    await sandbox.sql("select nextval('postroom_place') from generate_series(1, $1)", GAP)
    await sandbox.put(message(uuid4().hex))
    for _ in range(6):
        entries = await sandbox.look(store, lanes)
        others = [entry for entry in entries if entry.message.id != "late"]
        await store.settle(lanes, sent(*others), keep=True)


async def test_marks_advance_beside_an_unrelated_transaction(sandbox):
    store = await sandbox.store()
    lanes = await lease(store)

    async with batch_job(sandbox):
        await send_others(sandbox, store, lanes)
        await send_others(sandbox, store, lanes)

        assert mark(store, lanes) == 2 * (GAP + 1)


async def lease_inbox(store):
    """Renew as a consumer of the same process does."""
    routes = {"inbox:billing": True}
    return (await store.lease("billing", routes=routes, lease=LEASE, renewal=RENEWAL)).lanes


async def test_marks_outlive_another_relay_of_the_same_store(sandbox):
    store = await sandbox.store()
    lanes = await lease(store)
    await send_others(sandbox, store, lanes)
    assert await sandbox.raised(store, lanes)
    assert mark(store, lanes) == GAP + 1

    await lease_inbox(store)
    assert mark(store, lanes) == GAP + 1
    assert store._marks.verified == set(lanes)

    await store.leave("billing")
    assert mark(store, lanes) == GAP + 1


@pytest.mark.parametrize("end", ["leave", "takeover"])
async def test_the_marks_of_lanes_that_no_relay_of_the_store_owns_are_discarded(sandbox, end):
    store = await sandbox.store()
    lanes = await lease(store)
    await lease_inbox(store)
    await send_others(sandbox, store, lanes)
    assert await sandbox.raised(store, lanes)
    assert mark(store, lanes) == GAP + 1

    if end == "leave":
        await store.leave("relay")
    else:
        await sandbox.sql("update postroom_lane set epoch = epoch + 1")
        await lease(store)

    assert mark(store, lanes) == 0
    assert store._marks.verified == set()


LATE_PUTS = {
    "plain": ["put", "wait", "commit"],
    "open savepoint": ["savepoint a", "put", "wait", "commit"],
    "released savepoint": ["savepoint a", "put", "release a", "wait", "commit"],
    "after a rollback": ["savepoint a", "put", "rollback to a", "put", "wait", "commit"],
    "prepared": ["put", "prepare transaction '{0}'", "wait", "commit prepared '{0}'"],
    "prepared later": ["put", "wait", "prepare transaction '{0}'", "wait", "commit prepared '{0}'"],
}


async def put_late(sandbox, store, lanes, steps):
    name = uuid4().hex
    async with sandbox.connected() as connection:
        await connection.execute("begin")
        for step in steps:
            if step == "put":
                await put(connection, store, message("late"))
            elif step == "wait":
                await send_others(sandbox, store, lanes)
            else:
                await connection.execute(step.format(name))


@pytest.mark.parametrize("has_pooler", [False, pytest.param(True, marks=pytest.mark.soak)])
@pytest.mark.parametrize("steps", LATE_PUTS.values(), ids=LATE_PUTS)
async def test_no_mark_passes_a_late_put(sandbox, steps, has_pooler):
    with ExitStack() as stack:
        url = stack.enter_context(pooled(sandbox.url)) if has_pooler else None
        store = await sandbox.store(url=url)
        lanes = await lease(store)

        async with batch_job(sandbox):
            await put_late(sandbox, store, lanes, steps)
            assert mark(store, lanes) == 0
            entries = await sandbox.look(store, lanes)
            assert [entry.message.id for entry in entries] == ["late"]

            await store.settle(lanes, sent(*entries), keep=True)
            await send_others(sandbox, store, lanes)
            assert mark(store, lanes) > 2 * GAP
        await store.close()


async def test_a_mark_would_pass_a_late_put_without_the_lock_holders(sandbox):
    store = await sandbox.store(NO_HOLDERS)
    lanes = await lease(store)

    await put_late(sandbox, store, lanes, LATE_PUTS["plain"])

    assert await lost(sandbox, store, lanes) == ["late"]


def test_puts_that_began_later_do_not_delay_a_candidate():
    candidate = Candidate(position=10, transaction=100)

    candidate.narrow_holders({"3/1", "4/1"})
    candidate.narrow_holders({"3/1", "4/2"})
    assert candidate.holders == {"3/1"}
    candidate.narrow_holders({"3/2", "4/2"})
    assert candidate.holders == set()


def test_a_snapshot_from_before_the_list_of_holders_confirms_nothing():
    candidate = Candidate(position=10, transaction=100)
    candidate.cleared_by = 120

    assert not candidate.is_visible_to(Snapshot(oldest_running=5, newest_ended=119, position=10))
    assert candidate.is_visible_to(Snapshot(oldest_running=5, newest_ended=120, position=10))
