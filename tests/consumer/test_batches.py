"""Many messages in one transaction: quicker, and otherwise as if each had its own."""

import asyncio
import sqlite3
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from postroom import events
from postroom.connections import aiosqlite_transactions, run, run_async, sqlite3_transactions
from postroom.consumer import AsyncBatchContext, BatchContext, Consumer
from postroom.consumer.attempts.batches import BatchItem, invocations
from postroom.consumer.handler_functions import BatchHandler
from postroom.message import Message
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.store.statement import Statement
from tests.consumer.conftest import (
    Billing,
    Invoiced,
    OrderPlaced,
    _message,
    numbers,
)
from tests.consumer.postgresql import BEGUN_ANEW, KINDS, postgresql_billing
from tests.support.consuming import QUICK
from tests.support.servers import Server, needed, postgresql_servers

CUSTOMERS = 20


def orders(count: int, trouble: dict[int, str] | None = None) -> list[OrderPlaced]:
    """Return orders of many customers; some of them are trouble."""
    given = trouble or {}
    return [OrderPlaced(f"c{n % CUSTOMERS}", n, given.get(n, "")) for n in range(count)]


@pytest.mark.soak_except("aiosqlite", "connection")
async def test_all_take_effect_in_few_transactions(billing: Billing) -> None:
    await billing.publish(*orders(40))

    await billing.consume(billing.consumer(batch=20, concurrency=1), until=billing.done(40))

    commits = {one.seconds for one in billing.events if isinstance(one, events.Committed)}
    assert sorted(number for _, number in billing.effects()) == list(range(40))
    assert len(commits) < 10
    assert len(billing.query("select 1 from postroom_inbox")) == 40
    assert len(billing.query("select 1 from postroom_outbox")) == 40


@pytest.mark.soak_except("async session", "sqlite3")
async def test_a_failure_costs_the_others_nothing(billing: Billing) -> None:
    def fail(order: OrderPlaced, _context: Any) -> None:
        if order.trouble:
            raise ValueError(order.trouble)

    billing.invoke = fail
    await billing.publish(*orders(40, {7: "poison"}))

    await billing.consume(
        billing.consumer(batch=20, concurrency=1),
        until=lambda: billing.done(39)() and billing.count(events.DeadLettered) == 1,
    )

    assert sorted(number for _, number in billing.effects()) == [n for n in range(40) if n != 7]
    assert numbers(billing.effects(), "c7") == [27]
    assert billing.count(events.HandlerFailed) == 2
    assert billing.count(events.BatchDivided) == 1


async def test_what_only_waited_in_another_process_shares_batches_again(simple: Billing) -> None:
    """A start of each is counted first, and what has such a count already is tried alone."""
    await _taken_and_left(simple, *orders(20))
    begun = [one.id for one in simple.broker.published[7:9]]
    for name in begun:
        await _begun(simple, name)

    await simple.consume(
        simple.consumer(batch=10, concurrency=1, mode="direct"), until=simple.done(20)
    )

    sizes = Counter(one.seconds for one in simple.events if isinstance(one, events.Committed))
    alone = {
        one.message.id
        for one in simple.events
        if isinstance(one, events.Committed) and sizes[one.seconds] == 1
    }
    assert sorted(number for _, number in simple.effects()) == list(range(20))
    assert alone >= set(begun)
    assert len(sizes) <= 8


async def test_a_divided_batch_counts_each_start_once(simple: Billing) -> None:
    """Otherwise another message's failure would count as a crash of this one."""
    counts = set[int]()

    def fail(order: OrderPlaced, _context: Any) -> None:
        counts.update(*simple.query("select max(count) from postroom_start"))
        if order.trouble:
            raise ValueError(order.trouble)

    simple.invoke = fail
    await _taken_and_left(simple, *orders(20, {3: "poison", 11: "poison", 15: "poison"}))

    await simple.consume(
        simple.consumer(batch=20, concurrency=1, mode="direct", starts=2),
        until=lambda: simple.done(20)() and simple.count(events.DeadLettered) == 3,
    )

    assert len(simple.effects()) == 17
    assert counts == {1}


async def test_a_planned_end_counts_no_start_of_what_has_not_begun(simple: Billing) -> None:
    """Otherwise the next process would run each alone, and dead-letter it sooner."""
    await _taken_and_left(simple, *orders(20))
    loop, stop = asyncio.get_running_loop(), asyncio.Event()

    async def end() -> None:
        stop.set()
        await asyncio.sleep(0)  # the consumer hears of it before the handler ends

    simple.invoke = lambda *_: asyncio.run_coroutine_threadsafe(end(), loop).result()

    await simple.consumer(batch=5, concurrency=4, mode="direct").run(simple.broker, stop)

    assert len(simple.effects()) == 5
    assert simple.query("select count(*) from postroom_start where attempt = 1") == [(5,)]


async def _taken_and_left(billing: Billing, *orders: OrderPlaced) -> None:
    """Publish these, and have a consumer take them all and end before it has begun one."""
    made = await billing.publish(*orders)
    topics = [made[0].topic]
    async with billing.broker.subscribe(topics, group="billing", prefetch=len(made)) as box:
        for _ in made:
            await anext(box)


async def _begun(billing: Billing, name: str) -> None:
    """Count a start that has no end."""
    statement = billing.store.start("billing", name, 1, most=3)
    with closing(sqlite3.connect(billing.path)) as connection, connection:
        connection.execute("begin")
        run(connection, statement)


async def test_concurrent_duplicates_take_effect_once(billing: Billing) -> None:
    """Whether they are in one batch or the first was seen before."""
    made = [replace(_message(order), key=None) for order in orders(10)]
    await billing.publish(*made, *made[3:5], *made[8:])

    await billing.consume(billing.consumer(batch=8, concurrency=2), until=billing.done(14))

    assert sorted(number for _, number in billing.effects()) == list(range(10))
    assert billing.count(events.Duplicate) == 4


@pytest.mark.parametrize("kind", list(KINDS | BEGUN_ANEW))
@pytest.mark.soak
@pytest.mark.parametrize("server", needed(postgresql_servers()[-1:], "PostgreSQL"))
async def test_no_handler_can_end_the_transaction_of_others(server: Server, kind: str) -> None:
    """A commit in the middle would keep marks of messages whose handlers have not run."""
    async with postgresql_billing(kind, server) as billing:
        billing.invoke = ending(billing)
        await billing.publish(*orders(20, {5: "commit", 9: "rollback", 13: "select 1 / 0"}))

        await billing.consume(
            billing.consumer(batch=20, concurrency=1),
            until=lambda: billing.count(events.DeadLettered) == 2 and len(billing.effects()) == 18,
        )

        assert sorted(number for _, number in billing.effects()) == [
            number for number in range(20) if number not in (9, 13)
        ]
        assert billing.count(events.BatchDivided) >= 3


@pytest.mark.soak_except("async connection", "session")
async def test_nor_on_sqlite(billing: Billing) -> None:
    billing.invoke = ending(billing)
    await billing.publish(*orders(20, {5: "commit", 9: "rollback"}))

    await billing.consume(
        billing.consumer(batch=20, concurrency=1),
        until=lambda: billing.count(events.DeadLettered) == 1 and len(billing.effects()) == 19,
    )

    assert sorted(number for _, number in billing.effects()) == [
        number for number in range(20) if number != 9
    ]


def ending(billing: Billing) -> Callable[[OrderPlaced, Any], Any]:
    """Return a handler that runs what its order says, hides the error, and goes on."""

    async def end_async(sql: str, connection: Any) -> None:
        with suppress(Exception):
            await run_async(connection, Statement(sql, [{}]))

    def end(order: OrderPlaced, context: Any) -> Any:
        if not order.trouble:
            return None
        if billing.kind.startswith("a"):
            return end_async(order.trouble, context.connection)
        with suppress(Exception):
            run(context.connection, Statement(order.trouble, [{}]))
        return None

    return end


@pytest.mark.parametrize("batch", [1, 20])
async def test_a_handler_may_take_many_events_at_once(simple: Billing, batch: int) -> None:
    consumer = Consumer(
        "many",
        begin=sqlite3_transactions(simple.path),
        store=simple.store,
        mode="broker",
        concurrency=1,
        batch=batch,
        observers=[simple.events.append],
    )
    sizes: list[int] = []
    keys: dict[str, str] = {}

    @consumer.on_batch(OrderPlaced)
    def bill(orders: Sequence[OrderPlaced], context: BatchContext[sqlite3.Connection]) -> None:
        sizes.append(len(orders))
        for order, own in zip(orders, context.each, strict=True):
            keys[own.message.id] = own.idempotency_key("charge")
            own.put(Invoiced(order.customer, order.number))

    sent = await simple.publish(*orders(20))

    await simple.consume(consumer, until=simple.done(20))

    assert sum(sizes) == 20
    assert (max(sizes) > 1) == (batch > 1)
    assert len(set(keys.values())) == 20
    causes = simple.query("select json_extract(headers, '$.causation-id') from postroom_outbox")
    assert sorted(causes) == sorted((one.id,) for one in sent)


async def test_a_handler_of_many_may_be_a_coroutine_function(simple: Billing) -> None:
    consumer = Consumer(
        "many",
        begin=aiosqlite_transactions(simple.path),
        store=simple.store,
        mode="broker",
        batch=20,
        observers=[simple.events.append],
    )
    seen: list[int] = []

    @consumer.on_batch(OrderPlaced)
    async def bill(orders: Sequence[OrderPlaced], context: AsyncBatchContext[Any]) -> None:
        if len(orders) > 1 and any(order.trouble for order in orders):
            raise ValueError("not together")
        await context.connection.execute("select 1")
        seen.extend(order.number for order in orders)

    await simple.publish(*orders(20, {3: "yes"}))

    await simple.consume(consumer, until=simple.done(20))

    assert sorted(seen) == list(range(20))


@given(st.lists(st.tuples(st.sampled_from([None, "a", "b", "c"]), st.sampled_from("xyz"))))
def test_handlers_run_in_the_order_of_each_key(made: list[tuple[str | None, str]]) -> None:
    many = {name: BatchHandler(lambda _events, _contexts: None) for name in "xy"}
    alone: dict[str, Any] = {"z": lambda _event, _context: None}
    handlers = {name: SimpleNamespace(handler=handler) for name, handler in (many | alone).items()}
    calls = [
        BatchItem(handlers[name], n, Message(id=str(n), type="t", payload=b"", key=key))
        for n, (key, name) in enumerate(made)
    ]

    order = [int(one.id) for turn in invocations(calls, calls) for one in turn.messages]

    assert sorted(order) == list(range(len(made)))
    for key in "abc":
        own = [n for n in order if made[n][0] == key]
        assert own == sorted(own)


@pytest.mark.soak_except("sqlite3")
async def test_none_overtakes_a_stored_one_of_its_key(billing: Billing) -> None:
    """It waits in the inbox for longer than the rest of the queue takes."""

    def fail_until_the_rest_is_stored(order, _context):
        if order.number == 3 and billing.count(events.Stored) < 4:
            raise ValueError("not yet")

    billing.invoke = fail_until_the_rest_is_stored
    patient = RetryPolicy(backoff=Backoff(initial=timedelta(milliseconds=200)))
    await billing.publish(*(OrderPlaced(f"c{n % 10}", n) for n in range(50)))

    await billing.consume(
        billing.consumer(batch=10, concurrency=1, mode="direct", **QUICK, retry=patient),
        until=lambda: len(billing.effects()) == 50,
    )

    assert numbers(billing.effects(), "c3") == list(range(3, 50, 10))
    assert billing.count(events.Stored) == 4
