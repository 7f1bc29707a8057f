"""What is done and what is given back when a consumer is told to end."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta

import pytest

from postroom import events
from postroom.connections import run, sqlite3_transactions
from postroom.consumer import Consumer
from postroom.consumer.attempts.admission import NOT_ADMITTED, Admission
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.store import Kept, Query
from tests.consumer.conftest import Billing, OrderPlaced, _message

ORDERS = [_message(OrderPlaced(f"c{number}", number)) for number in range(4)]


async def prepare(billing: Billing, *, stored: bool) -> None:
    """Have the orders wait in the inbox, or at the broker."""
    if stored:
        with sqlite3_transactions(billing.path)() as connection:
            run(connection, billing.store.keep([Kept("billing", order) for order in ORDERS]))
    else:
        await billing.publish(*ORDERS)


async def left(billing: Billing) -> int:
    """Count what waits, wherever it does."""
    entries = await billing.store.find(Query(route="inbox:billing"), limit=10)
    return len(entries) + sum(queue.ready for queue in await billing.broker.queues())


@pytest.mark.parametrize("stored", [False, True], ids=["delivered", "stored"])
@pytest.mark.parametrize("told", [True, False], ids=["told", "cancelled"])
async def test_a_handler_that_waits_for_its_transaction_does_not_begin(
    simple: Billing, told: bool, stored: bool
) -> None:
    """The end waits for the one that has the write lock, and not for all behind it."""
    loop, stop = asyncio.get_running_loop(), asyncio.Event()
    begun, go_on = asyncio.Event(), threading.Event()

    def linger(*_: object) -> None:
        loop.call_soon_threadsafe(begun.set)
        go_on.wait(10)

    simple.invoke = linger
    await prepare(simple, stored=stored)
    consumer = simple.consumer(mode="direct")

    running = asyncio.ensure_future(consumer.run(None if stored else simple.broker, stop))
    await begun.wait()
    stop.set() if told else running.cancel()
    # It hears of that before the handler ends; a cancellation does not wait for the handler.
    await (asyncio.sleep(0) if told else asyncio.wait((running,)))
    go_on.set()
    await asyncio.wait((running,))

    assert simple.count(events.Handling) == 1
    assert len(simple.effects()) == (1 if told else 0)
    assert simple.count(events.HandlerFailed) == simple.count(events.ConsumerPaused) == 0
    assert await left(simple) >= len(ORDERS) - told


@pytest.mark.parametrize("stored", [False, True], ids=["delivered", "stored"])
async def test_a_pool_that_gives_no_connection_is_not_waited_for(
    simple: Billing, stored: bool
) -> None:
    """It is not mistaken for a broker timeout either."""
    stop, paused = asyncio.Event(), asyncio.Event()

    @asynccontextmanager
    async def begin() -> AsyncIterator[None]:
        await asyncio.Event().wait()
        yield

    def observe(event: events.Event) -> None:
        simple.events.append(event)
        if isinstance(event, events.ConsumerPaused):
            paused.set()

    lease = timedelta(milliseconds=400)
    consumer = Consumer(
        "billing", begin=begin, store=simple.store, lease=lease, observers=[observe]
    )

    @consumer.on(OrderPlaced)
    async def handle(*_: object) -> None:
        """Never called."""

    running = asyncio.ensure_future(consumer.run(None if stored else simple.broker, stop))
    await paused.wait()
    stop.set()
    async with asyncio.timeout(60):
        await running

    told = {event.error for event in simple.events if isinstance(event, events.ConsumerPaused)}
    assert told
    assert not any("broker" in error for error in told)


async def test_an_error_to_ignore_does_not_end_a_consumer_that_stops(simple: Billing) -> None:
    """What passes over the message comes too late for a transaction of its own."""
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()

    def fail(*_: object) -> None:
        asyncio.run_coroutine_threadsafe(_set(stop), loop).result()
        raise LookupError("not for us")

    simple.invoke = fail
    await simple.publish(ORDERS[0])

    await simple.consumer(errors={LookupError: "ignore"}).run(simple.broker, stop)

    assert simple.effects() == []
    assert await left(simple) == 1


async def _set(stop: asyncio.Event) -> None:
    stop.set()
    await asyncio.sleep(0)  # the consumer hears of it before the handler ends


async def test_a_pause_during_the_wait_for_a_connection_keeps_the_handler_from_starting(simple):
    is_paused = False
    consumer = simple.consumer()

    def begin():
        nonlocal is_paused
        is_paused = True
        return consumer.begin()

    parts = SharedParts(replace(consumer, begin=begin), "", stepping=True)
    assert await parts.database.verify_begin() is None
    is_paused = False
    message = ORDERS[0]
    attempt = Attempt(message, consumer.handlers.find(message), 1, Admission(lambda: not is_paused))

    try:
        outcome = await parts.attempts.run(attempt)
    finally:
        parts.database.executor.close()

    assert outcome is NOT_ADMITTED
    assert not simple.effects()
    assert await simple.store.unmarked(consumer.name, [message.id])
