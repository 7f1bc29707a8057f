"""Class renamed or moved.

Pending rows and queued messages of a class that is then renamed and moved: names are explicit,
an alias reads the old one, and what nobody knows is kept with its data, never dropped.
"""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from postroom import events
from postroom.brokers.memory import MemoryBroker
from postroom.consumer import AsyncContext, Consumer
from postroom.events import Event
from postroom.message import State, message, upcast
from postroom.outbox import Outbox
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.relay import Relay
from postroom.store import Query
from postroom.stores.memory import MemoryStore, MemoryTransaction


def old_code() -> type:
    """Return the class as it was before the deploy."""

    @message("shop.OrderCreated")
    @dataclass
    class OrderCreated:
        order_id: str

    return OrderCreated


@message("shop.order-placed", aliases=("shop.OrderCreated",))
@dataclass
class OrderPlaced:
    """The class as it is after the deploy: renamed, moved, with a field more."""

    order_id: str
    note: str = ""


async def test_class_renamed() -> None:
    store, broker = MemoryStore(), MemoryBroker()
    created, outbox = old_code(), Outbox(store)
    async with store.begin() as transaction:
        await outbox.put(transaction, created("queued before the deploy"))
    before = Relay(store, broker, name="before")
    await before.step()
    await before.leave()
    async with store.begin() as transaction:
        await outbox.put(transaction, created("pending over the deploy"))
    happened: list[Event] = []
    consumer = Consumer(
        "billing", begin=store.begin, store=store, observers=[happened.append], retry=_short()
    )
    handled: list[str] = []

    @consumer.on(OrderPlaced)
    async def handle(event: OrderPlaced, context: AsyncContext[MemoryTransaction]) -> None:
        del context
        handled.append(event.order_id)

    await Relay(store, broker, name="after").run(await _soon(lambda: len(broker.published) == 2))
    await consumer.run(broker, await _soon(lambda: len(handled) == 2))

    assert handled == ["queued before the deploy", "pending over the deploy"]


@message("shop.order-placed", aliases=("shop.OrderCreated",), revision=2)
@dataclass
class OrderPlacedInEuros:
    """The class after one more deploy: its older messages do not fit it."""

    order: int
    currency: str


@upcast(OrderPlacedInEuros, from_revision=1)
def with_currency(old: dict[str, Any]) -> dict[str, Any]:
    """Make of the old order what the new class would have written."""
    return {"order": int(old["order_id"]), "currency": "EUR"}


async def test_class_of_another_shape() -> None:
    """Of one name after the other, in the broker and in the outbox."""
    store, broker = MemoryStore(), MemoryBroker()
    created, outbox = old_code(), Outbox(store)
    async with store.begin() as transaction:
        await outbox.put(transaction, created("1"))
    before = Relay(store, broker, name="before")
    await before.step()
    await before.leave()
    async with store.begin() as transaction:
        await outbox.put(transaction, created("2"), OrderPlaced("3"), OrderPlacedInEuros(4, "SEK"))
    consumer = Consumer("billing", begin=store.begin, store=store, retry=_short())
    handled: list[OrderPlacedInEuros] = []

    @consumer.on(OrderPlacedInEuros)
    async def handle(event: OrderPlacedInEuros, _context: object) -> None:
        handled.append(event)

    await Relay(store, broker, name="after").run(await _soon(lambda: len(broker.published) == 4))
    await consumer.run(broker, await _soon(lambda: len(handled) == 4))

    assert sorted((event.order, event.currency) for event in handled) == [
        (1, "EUR"),
        (2, "EUR"),
        (3, "EUR"),
        (4, "SEK"),
    ]


async def test_a_type_nobody_knows_is_kept_with_its_data() -> None:
    """The topic carries it to a consumer without a handler for it, where it waits for one."""
    store, broker = MemoryStore(), MemoryBroker()
    async with store.begin() as transaction:
        await Outbox(store).put(transaction, old_code()("kept"), topic="orders")
    await Relay(store, broker).step()
    happened: list[Event] = []
    consumer = Consumer(
        "billing", begin=store.begin, store=store, observers=[happened.append], retry=_short()
    )

    @consumer.on("shop.order-placed", topic="orders")
    async def handle(*_: object) -> None:
        raise AssertionError("not for this handler")

    await consumer.run(
        broker, await _soon(lambda: any(isinstance(one, events.Acknowledged) for one in happened))
    )

    (waiting,) = await store.find(Query(route="inbox:billing"), limit=10)
    assert (waiting.state, waiting.attempts) == (State.WAITING, 0)
    assert waiting.message.payload == b'{"order_id":"kept"}'
    assert "no handler takes shop.OrderCreated" in str(waiting.error)


def _short() -> RetryPolicy:
    return RetryPolicy(max_attempts=3, backoff=Backoff(initial=timedelta(milliseconds=1)))


async def _soon(condition: object) -> asyncio.Event:
    """Return an event that is set as soon as the condition holds."""
    stop = asyncio.Event()
    assert callable(condition)

    def look() -> None:
        if condition():
            stop.set()
        else:
            asyncio.get_running_loop().call_later(0.005, look)

    look()
    return stop
