"""A stored message without a backlog costs one read, and no message has to wait for a poll."""

import asyncio
from collections import Counter
from datetime import timedelta

import pytest

from postroom.consumer import Consumer
from postroom.policies.retry import RetryAfter
from postroom.stores.postgresql import listener, settling
from postroom.stores.postgresql.transaction import Transaction
from tests.consumer.conftest import OrderPlaced
from tests.support.stored_messages import (
    Gate,
    assert_in_order,
    billing,
    drained,
    orders,
    running,
    store,
)
from tests.support.waiting import until

__all__ = ["billing"]

NO_POLLS = {
    "poll": timedelta(hours=1),
    "idle_poll": timedelta(hours=1),
    "lease": timedelta(hours=3),
}


@pytest.fixture(autouse=True)
def always_notify(monkeypatch):
    monkeypatch.setattr(listener, "BUSY_RATE", float("inf"))


async def warm_up(billing, first_orders):
    for order in first_orders:
        store(billing, [order])
        await drained(billing)
    await until(lambda: billing.store._listener._uses_reader)
    await until(lambda: billing.query("select last_value > 0 from postroom_asleep")[0][0])


async def test_a_call_costs_three_prepared_statements(billing, monkeypatch):
    all_orders = orders(12, keys=12)
    statements = Counter()
    run = Transaction._rows

    def counted(tx, query, values):
        statements[query if tx.prepared is not None else f"unprepared {query}"] += 1
        return run(tx, query, values)

    begin, _ = billing._transactions()
    consumer = Consumer("billing", begin=begin, store=billing.store, broker=None, **NO_POLLS)

    @consumer.on(OrderPlaced)
    async def put_nothing(order):
        pass

    async with running(billing, consumer):
        await warm_up(billing, all_orders[:2])
        monkeypatch.setattr(Transaction, "_rows", counted)
        for order in all_orders[2:]:
            store(billing, [order])
            await drained(billing)
        # Timers and a new connection run a few others.
        frequent = {query: count for query, count in statements.items() if count > 5}

    per_call = {query: round(count / 10) for query, count in frequent.items()}
    assert per_call == {"sleep-and-new-rows": 1, "read": 1, "settle-gone-if-committed": 1}


async def test_a_call_starts_while_another_is_running(billing):
    first, slow, *others = orders(6, keys=6)
    gate = Gate(billing, slow.number)

    async with running(billing, **NO_POLLS):
        await warm_up(billing, [first])
        store(billing, [slow])
        await until(lambda: slow.number in gate.started)
        for order in others:
            store(billing, [order])
            await until(lambda: billing.stored() == 1)
        gate.open()
        await drained(billing)

    assert_in_order(billing, [first, slow, *others])


async def test_each_chunk_of_held_rows_follows_the_previous_one(billing, monkeypatch):
    monkeypatch.setattr(settling, "CHUNK", 2)
    first, head, *held = all_orders = orders(9, keys=1)
    may_succeed = asyncio.Event()

    async def fail_head(order, _context):
        if order == head and not may_succeed.is_set():
            raise RetryAfter(timedelta(milliseconds=50))

    billing.invoke = fail_head
    count_held = "select count(*) from postroom_outbox where state = 'held'"
    async with running(billing, **NO_POLLS):
        await warm_up(billing, [first])
        store(billing, [head, *held])
        await until(lambda: billing.query(count_held)[0][0] == len(held))
        may_succeed.set()
        await drained(billing)

    assert_in_order(billing, all_orders)
