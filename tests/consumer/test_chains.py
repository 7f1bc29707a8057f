"""Three consumers in a chain: each message says what caused it, and to what all belong."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from postroom import Consumer, Message, Relay, SyncOutbox, message
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.codecs import decode, encode
from postroom.connections import sqlite3_transactions
from postroom.connections.sqlalchemy import begin_immediately
from postroom.events import Acknowledged, Event
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.message import new_id
from postroom.store import Query
from postroom.stores.sqlite import SqliteStore
from tests.support.parcels import Model, Parcel, Shipped

TRACE = {
    "traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
    "tracestate": "vendor=1",
}


@message("shop.order-placed", key="order")
@dataclass(frozen=True)
class OrderPlaced:
    """The beginning."""

    order: str


@message("shop.invoiced", key="order")
@dataclass(frozen=True)
class Invoiced:
    """What the first handler puts."""

    order: str


@dataclass
class Shop:
    """A store, a broker, and everything that was handled."""

    path: Path
    store: SqliteStore
    broker: EmbeddedBroker
    late: SessionOutbox
    arrived: dict[str, Message] = field(default_factory=dict)
    """What was handled, by the consumer and what it was."""

    @asynccontextmanager
    async def sessions(self, *, awaited: bool) -> AsyncIterator[Callable[[], Any]]:
        """Give what begins a transaction of a session that writes its messages late."""
        if not awaited:
            engine = begin_immediately(sa.create_engine(f"sqlite:///{self.path}"))
            yield self.late.bind(sessionmaker(engine)).begin
            engine.dispose()
            return
        shell = begin_immediately(create_async_engine(f"sqlite+aiosqlite:///{self.path}"))
        yield self.late.bind(async_sessionmaker(shell)).begin
        await shell.dispose()

    async def run(self, *consumers: Consumer, until: int, relay: bool = True) -> None:
        """Relay and consume until so many deliveries were handled."""
        stop, left = asyncio.Event(), until
        loop = asyncio.get_running_loop()

        def observe(event: Event) -> None:
            nonlocal left
            left -= isinstance(event, Acknowledged)
            if left == 0:
                loop.call_soon_threadsafe(stop.set)

        async with asyncio.timeout(30), asyncio.TaskGroup() as group:
            for consumer in consumers:
                observed = consumer.within(observers=[observe])
                group.create_task(observed.run(self.broker, stop))
            if relay:
                group.create_task(Relay(self.store, self.broker).run(stop))


@pytest.fixture
async def shop(tmp_path: Path) -> AsyncIterator[Shop]:
    path = tmp_path / "shop.db"
    store, broker = SqliteStore(path), EmbeddedBroker(tmp_path / "broker.db")
    late = SessionOutbox(store)
    late.collect(Parcel, Parcel.pull_events)
    await store.open()
    await store.migrate()
    await broker.open()
    engine = sa.create_engine(f"sqlite:///{path}")
    Model.metadata.create_all(engine)
    engine.dispose()
    yield Shop(path, store, broker, late)
    await broker.close()
    await store.close()


@pytest.mark.parametrize("awaited", [False, True], ids=["session", "async session"])
async def test_a_chain_of_three_hops(shop: Shop, *, awaited: bool) -> None:
    """`context.put`, a batch, a `Message`, a late outbox, and events that objects record."""
    begin = sqlite3_transactions(shop.path)
    billing = Consumer("billing", begin=begin, store=shop.store)
    mail = Consumer("mail", begin=begin, store=shop.store)

    @billing.on(OrderPlaced)
    def invoice(order: OrderPlaced, context: Any) -> None:
        shop.arrived["placed"] = context.message
        copy = replace(context.message, id=str(new_id()), type="shop.copied", topic="shop.shipped")
        context.put(Invoiced(order.order), copy)

    def ship(invoiced: Invoiced, context: Any) -> None:
        shop.arrived["invoiced"] = context.message
        context.connection.add(Parcel(order=invoiced.order))
        shop.late.put(context.connection, Shipped(invoiced.order, "late"))

    async def ship_awaited(invoiced: Invoiced, context: Any) -> None:
        ship(invoiced, context)

    @mail.on(Shipped, "shop.copied")
    def note(event: Shipped | Message, context: Any) -> None:
        name = event.way if isinstance(event, Shipped) else "copied"
        shop.arrived[name] = context.message

    with begin() as connection:
        (first,) = SyncOutbox(shop.store).put(connection, OrderPlaced("7"), headers=TRACE)
    async with shop.sessions(awaited=awaited) as late:
        shipping = Consumer("shipping", begin=late, store=shop.store)
        shipping.on(Invoiced)(ship_awaited if awaited else ship)
        await shop.run(billing, shipping, mail, until=5)
    begin.close()

    causes = {name: one.headers.get("causation-id") for name, one in shop.arrived.items()}
    second = shop.arrived["invoiced"].id
    assert causes == {
        "placed": None,
        "invoiced": first.id,
        "copied": first.id,
        "late": second,
        "recorded": second,
    }
    for name in causes.keys() - {"placed"}:
        headers = shop.arrived[name].headers
        assert headers["correlation-id"] == first.id, name
        assert {each: headers.get(each) for each in TRACE} == TRACE, name


async def test_each_message_of_a_batch_is_the_cause_of_its_own(shop: Shop) -> None:
    """Also where the session writes all of them at the one commit."""
    made = [encode(Invoiced(str(number)), topic="shop.invoiced") for number in range(6)]
    await shop.broker.publish(made, timeout=timedelta(seconds=10))

    async with shop.sessions(awaited=False) as late:
        shipping = Consumer("shipping", begin=late, store=shop.store, batch=10, concurrency=1)

        @shipping.on(Invoiced)
        def ship(invoiced: Invoiced, context: Any) -> None:
            shop.late.put(context.connection, Shipped(invoiced.order, "late"))
            context.put(Shipped(invoiced.order, "at once"))

        await shop.run(shipping, until=6, relay=False)

    causes: dict[str, set[str]] = {}
    for row in await shop.store.find(Query(type="shop.shipped"), limit=100):
        causes.setdefault(decode(row.message, Shipped).order, set()).add(
            row.message.headers["causation-id"]
        )
    assert causes == {str(number): {one.id} for number, one in enumerate(made)}
