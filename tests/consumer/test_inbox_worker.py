"""The scheduling of stored messages, on PostgreSQL, where handlers run concurrently."""

import asyncio
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from postroom import events
from postroom.consumer import Consumer
from postroom.consumer.attempts.crash_loops import CrashLoopGuard
from postroom.consumer.stored import reading
from postroom.consumer.stored.worker import InboxWorker
from postroom.errors import StoreUnavailable
from postroom.store.lane import Load, lane_of
from postroom.stores.postgresql import settling
from tests.consumer.conftest import OrderPlaced, numbers
from tests.support.stored_messages import (
    ROUTE,
    Gate,
    assert_in_order,
    billing,
    drained,
    orders,
    running,
    store,
    write,
)
from tests.support.waiting import until

__all__ = ["billing"]

NEIGHBOUR = next(key for key in map(str, range(999)) if lane_of(key, "") == lane_of("key-0", ""))
SHORT_LEASE = timedelta(seconds=1)


def counted(billing):
    sql = "select message_id from postroom_start where attempt > 0"
    return {message_id for (message_id,) in billing.query(sql)}


async def lease_and_die(billing):
    lease = timedelta(milliseconds=1)
    await billing.store.lease("dead", routes={ROUTE: True}, lease=lease, renewal=lease)
    billing.query("update postroom_relay set seen_at = 0, suspected_at = 0")


@pytest.mark.soak_cases("fresh")
@pytest.mark.parametrize("history", ["fresh", "crashed", "redelivered"])
async def test_a_new_process_fills_every_slot(billing, history, monkeypatch):
    monkeypatch.setattr("postroom.consumer.attempts.turns._MAX_HOLD", 3600)
    gate = Gate(billing)
    if history == "redelivered":
        (first, *_) = await billing.publish(*orders(24, keys=24))
        async with billing.broker.subscribe([first.topic], group="billing", prefetch=24) as box:
            for _ in range(24):
                await anext(box)
    else:
        store(billing, orders(24, keys=24))
    if history == "crashed":
        await lease_and_die(billing)

    async with running(billing, broker="default"):
        await until(lambda: len(gate.started) >= 8)
        assert len(gate.started) == 8
        gate.open()
        await until(lambda: len(billing.effects()) == 24)

    assert len(counted(billing)) == (0 if history == "fresh" else 24)


async def test_a_clean_stop_leaves_no_duplicate_and_no_suspect(billing):
    gate = Gate(billing)
    store(billing, orders(40, keys=10))

    async with running(billing) as stop:
        await until(lambda: len(gate.started) == 8)
        stop.set()
        await until(lambda: billing.count(events.LanesGiven))
        gate.open()
    assert billing.stored() == 32
    async with running(billing):
        await drained(billing)

    assert_in_order(billing, orders(40, keys=10))
    assert (counted(billing), billing.count(events.Duplicate)) == (set(), 0)


@pytest.mark.parametrize("batch", [1, 10])
async def test_starts_are_counted_only_for_rows_stored_before_a_crash(billing, batch):
    killer, neighbour, *others = store(billing, orders(12, keys=4))
    for message_id in (killer, killer, killer, neighbour):
        write(billing, billing.store.start("billing", message_id, 1, most=3))
    await lease_and_die(billing)

    async with running(billing, batch=batch, on_dead="continue"):
        await until(lambda: billing.stored() == 1)
        store(billing, orders(20, keys=4)[12:])
        await until(lambda: billing.stored() == 1)

    # The first transaction of each key, and the row that follows the dead one.
    # The neighbour's count was reset after its turn.
    assert counted(billing) == {killer, *(others if batch > 1 else others[:3])}
    assert billing.query("select id from postroom_outbox where state = 'dead'") == [(killer,)]
    assert_in_order(billing, orders(20, keys=4)[1:])


@pytest.mark.soak_cases("held")
@pytest.mark.parametrize("max_rows", [4096, 128], ids=["read past", "held"])
async def test_a_slow_message_delays_only_its_own_key(billing, max_rows, monkeypatch):
    monkeypatch.setattr(reading, "_MAX_ROWS", max_rows)
    placed = [*orders(150, keys=1), OrderPlaced(NEIGHBOUR, 150)]
    gate = Gate(billing, 0)
    store(billing, placed)

    async with running(billing, lease=SHORT_LEASE, poll=timedelta(milliseconds=50)):
        await until(lambda: billing.stored() == 150)
        assert gate.started == [0, 150]
        gate.open()
        await drained(billing)

    assert_in_order(billing, placed)
    assert len(gate.started) == len(placed)
    assert bool(billing.count(events.Held)) == (max_rows < len(placed))


@pytest.mark.soak
async def test_a_key_with_a_large_backlog_does_not_hide_the_rest_of_its_lane(billing, monkeypatch):
    monkeypatch.setattr(reading, "_MAX_ROWS", 128)
    # As with the defaults, one release is smaller than the lane's share.
    monkeypatch.setattr(settling, "CHUNK", 15)
    placed, passed = [*orders(400, keys=1), OrderPlaced(NEIGHBOUR, 400)], []

    async def slow_until_passed(order, _context):
        if order.customer == NEIGHBOUR:
            passed.append(len(billing.effects()))
        await asyncio.sleep(0 if passed else 0.1)

    billing.invoke = slow_until_passed
    store(billing, placed)

    async with running(billing, lease=SHORT_LEASE):
        await drained(billing)

    assert_in_order(billing, placed)
    assert passed[0] < 200


async def test_a_blocked_backlog_is_held_in_few_rounds(billing):
    store(billing, [*orders(1_500, keys=1), OrderPlaced(NEIGHBOUR, 1_500)])
    billing.query(
        "update postroom_outbox set state = 'dead', blocks = true, settled_at = 1 "
        "where seq = (select min(seq) from postroom_outbox) returning seq"
    )

    async with running(billing):
        await until(lambda: billing.effects() and billing.count(events.Held) > 1)

    assert len(billing.effects()) == 1
    assert billing.count(events.Held) == 2


async def test_busy_lanes_move_to_a_new_process(billing):
    gate = Gate(billing)
    store(billing, orders(200, keys=200))
    shares = "select count(*) from postroom_lane where owner is not null group by owner"

    async with running(billing, concurrency=2, lease=SHORT_LEASE):
        await until(lambda: gate.started)
        async with running(billing, concurrency=2, lease=SHORT_LEASE):
            await until(lambda: billing.query(shares) == [(32,), (32,)])
            gate.open()
            await drained(billing)

    assert_in_order(billing, orders(200, keys=200))
    assert not counted(billing)


async def test_a_new_process_gets_part_of_a_backlog_of_few_keys(billing, monkeypatch):
    # A stalled process would give up all its lanes.
    monkeypatch.setattr(InboxWorker, "load", Load.BUSY)
    gate = Gate(billing)
    store(billing, orders(48, keys=24))

    async with running(billing, concurrency=2, lease=SHORT_LEASE):
        await until(lambda: len(gate.started) >= 2)
        async with running(billing, concurrency=2, lease=SHORT_LEASE):
            await until(lambda: len(gate.started) >= 4)
            gate.open()
            await drained(billing)

    assert_in_order(billing, orders(48, keys=24))


async def test_an_outcome_from_an_earlier_epoch_is_not_settled(billing):
    gate = Gate(billing)
    store(billing, orders(3, keys=1))

    async with running(billing, lease=SHORT_LEASE):
        await until(lambda: gate.started)
        billing.query("update postroom_lane set epoch = epoch + 2")
        await until(lambda: billing.count(events.LanesTaken) == 2)
        gate.open()
        await drained(billing)

    assert gate.started == [0, 1, 2]
    assert billing.count(events.SettleRefused) == billing.count(events.Duplicate) == 1


async def test_a_message_that_expires_in_memory_is_not_handled(billing):
    gate, expiry = Gate(billing), datetime.now(UTC) + timedelta(seconds=0.5)
    first, second, third = orders(3, keys=1)
    store(billing, [first])
    store(billing, [second], expires_at=expiry)
    store(billing, [third])

    async with running(billing):
        await until(lambda: gate.started and datetime.now(UTC) > expiry + timedelta(seconds=0.5))
        gate.open()
        await until(lambda: billing.stored() == 1)

    assert gate.started == [0, 2]


async def test_a_key_waits_while_its_dead_letter_cannot_be_settled(billing, monkeypatch):
    settle, refusals = billing.store.settle, []

    async def refuse_twice(*args, **options):
        if len(refusals) < 2:
            refusals.append(numbers(billing.effects(), "key-0"))
            raise StoreUnavailable("timeout")
        return await settle(*args, **options)

    monkeypatch.setattr(billing.store, "settle", refuse_twice)
    billing.invoke = lambda order, _: 1 / order.number
    store(billing, orders(3, keys=1))

    async with running(billing, errors={ZeroDivisionError: "dead"}, on_dead="continue"):
        await until(lambda: billing.stored() == 1)

    assert refusals == [[], []]
    assert numbers(billing.effects(), "key-0") == [1, 2]


async def test_deliveries_do_not_starve_a_stored_message(billing):
    gate = Gate(billing, 0)
    await billing.publish(*orders(60, keys=60))

    async with running(billing, broker="default", concurrency=1):
        await until(lambda: gate.started)
        store(billing, [OrderPlaced("stored", 100)])
        store(billing, [OrderPlaced("expired", 101)], expires_at=datetime(2020, 1, 1, tzinfo=UTC))
        await until(lambda: billing.count(events.DeadLettered))  # both rows were read
        gate.open()
        await until(lambda: 100 in gate.started)

    assert gate.started.index(100) <= 8  # the prefetch window


async def test_a_failure_in_a_batch_costs_only_that_message_an_attempt(billing):
    attempts = Counter()

    def fail(order, context):
        attempts[order.number] = context.attempt
        if order.number == 7 or (order.number, context.attempt) == (12, 1):
            raise ValueError("refused")

    billing.invoke = fail
    ids = store(billing, placed := orders(40, keys=4))
    write(billing, billing.store.mark("billing", ids[21]))

    async with running(billing, batch=25, on_dead="continue"):
        await until(lambda: billing.stored() == 1)

    assert_in_order(billing, [order for order in placed if order.number not in (7, 21)])
    assert {number: count for number, count in attempts.items() if count > 1} == {7: 3, 12: 2}


async def test_a_batch_handler_gets_stored_messages_together_and_retries_alone(billing):
    consumer = Consumer("billing", begin=billing.begin, store=billing.store, broker=None, batch=4)
    batches = []

    @consumer.on_batch(OrderPlaced)
    async def handle(orders, _context):
        batches.append([order.number for order in orders])

    ids = store(billing, orders(8, keys=1))
    billing.query("update postroom_outbox set attempts = 1 where id = %s", ids[5])

    async with running(billing, consumer):
        await drained(billing)

    assert batches == [[0, 1, 2, 3], [4], [5], [6, 7]]


@pytest.mark.parametrize("batch", [1, 10])
async def test_a_row_that_the_previous_owner_has_locked_frees_its_slot(billing, batch, monkeypatch):
    monkeypatch.setattr("postroom.consumer.transactions.locks._LOCK_TIMEOUT", 0.3)
    monkeypatch.setattr("postroom.consumer.transactions.locks._MIN_DELAY", 0.05)
    ids = store(billing, orders(6, keys=2))

    with billing.place.watcher.transaction(force_rollback=True):
        write(billing, billing.store.mark("billing", ids[0]))
        async with running(billing, batch=batch, concurrency=1):
            await until(lambda: billing.stored() == 3)

    assert billing.effects() == [("key-1", 1), ("key-1", 3), ("key-1", 5)]
    assert billing.query("select max(attempts) from postroom_outbox") == [(0,)]


async def test_a_slow_write_of_a_batch_is_not_taken_for_a_lock(billing, monkeypatch):
    monkeypatch.setattr("postroom.consumer.transactions.locks._LOCK_TIMEOUT", 0.1)
    delay = f"{billing.place.path}.delay()"

    async with running(billing, batch=4, concurrency=2):
        store(billing, orders(1, keys=1))  # the first rows of a lane may be its last owner's
        await drained(billing)
        billing.events.clear()
        billing.query(
            f"create function {delay} returns trigger language plpgsql as "
            "'begin perform pg_sleep(0.3); return null; end'; "
            f"create trigger delay before insert on postroom_inbox execute function {delay}"
        )
        ids = store(billing, orders(4, keys=1))
        await drained(billing)

    transactions = "select distinct xmin::text from postroom_inbox where message_id = any(%s)"
    assert billing.count(events.LockWait) == 0
    assert len(billing.place.query(transactions, ids)) == 1


async def test_a_suspect_that_waits_for_a_stable_worker_lets_other_messages_pass(billing):
    (suspect,) = store(billing, [OrderPlaced("suspect", 0)], key=None)
    write(billing, billing.store.start("billing", suspect, 1, most=3))
    store(billing, orders(4, keys=4)[1:], key=None)
    await lease_and_die(billing)
    consumer = billing.consumer(mode="direct", broker=None, concurrency=None, lease="1h")
    consumer.on("mail", transaction=False)(lambda _: None)  # transactions now take turns

    async with running(billing, consumer):
        await until(lambda: billing.stored() == 1)

    assert sorted(number for _, number in billing.effects()) == [1, 2, 3]


async def test_a_suspect_that_was_passed_does_not_start_beside_a_transaction(billing, monkeypatch):
    monkeypatch.setattr("postroom.consumer.attempts.turns._MAX_HOLD", 0.01)
    guards, create = [], CrashLoopGuard.__init__
    monkeypatch.setattr(CrashLoopGuard, "__init__", lambda *a: guards.append(a[0]) or create(*a))
    (suspect,) = store(billing, [OrderPlaced("suspect", 0)], key=None)
    write(billing, billing.store.start("billing", suspect, 1, most=3))
    await lease_and_die(billing)
    gate = Gate(billing, 1)
    consumer = billing.consumer(mode="direct", broker=None, concurrency=None, lease="1h")
    consumer.on("mail", transaction=False)(lambda _: None)

    async with running(billing, consumer):
        await until(lambda: billing.count(events.LanesTaken))
        store(billing, [OrderPlaced("other", 1)], key=None)
        await until(lambda: gate.started)
        guards[0]._stable_at = 0
        await asyncio.sleep(0.4)  # the suspect's wait ends on a real timer
        started_before = [*gate.started]
        gate.open()
        await drained(billing)

    assert (started_before, gate.started) == ([1], [1, 0])
