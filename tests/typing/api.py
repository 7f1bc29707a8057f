"""The public API as its users call it. Never run: mypy and pyright read it, both strictly."""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, TypedDict, assert_type
from uuid import UUID

import aiosqlite
import asyncmy
import asyncpg
import attrs
import psycopg
import psycopg2
import pymssql
import pymysql
import pyodbc
from psycopg2.pool import ThreadedConnectionPool
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from pydantic import BaseModel
from sqlalchemy import Connection, create_engine
from sqlalchemy.ext.asyncio import (
    AsyncConnection,
    AsyncSession,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import Session, sessionmaker

from postroom import (
    AsyncContext,
    Backoff,
    BatchContext,
    Consumer,
    Context,
    Entry,
    Inbox,
    Limits,
    Message,
    Outbox,
    OutboxPort,
    Postroom,
    Relay,
    RelayOptions,
    RetryPolicy,
    Route,
    Routes,
    Settings,
    SyncOutbox,
    SyncOutboxPort,
    ids,
    message,
    upcast,
)
from postroom.broker import Broker
from postroom.brokers.memory import MemoryBroker
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.codecs import decode, encode
from postroom.connections import (
    aiosqlite_transactions,
    asyncpg_transactions,
    mysql_transactions,
    psycopg2_transactions,
    psycopg_transactions,
    sqlite3_transactions,
)
from postroom.connections.sqlalchemy import begin_immediately
from postroom.drivers import open_broker, open_store
from postroom.events import Dead, Event
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.operations import ChangeResult, DeadMessage, Operations, Selection
from postroom.outboxes import TenantConsumer
from postroom.store import Store
from postroom.stores.memory import MemoryStore, MemoryTransaction
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from postroom.testing.recording import RecordingOutbox, SyncRecordingOutbox
from postroom.testing.scripted import ScriptedBroker


@message("shop.order-placed", aliases=("orders.placed",), key="order_id", version="version")
@dataclass
class OrderPlaced:
    """An event."""

    order_id: UUID
    version: int


@message("shop.order-paid", key="order_id", revision=2)
class OrderPaid(BaseModel):
    """A model of pydantic."""

    order_id: str


@message("shop.order-packed")
@attrs.frozen
class OrderPacked:
    """A class of attrs."""

    order_id: str


@upcast(OrderPaid, from_revision=1)
def rename(old: dict[str, Any]) -> dict[str, Any]:
    """Read what revision 1 wrote."""
    return {"order_id": old["order"]}


class Shipped(TypedDict):
    """An event that cannot bear a stamp."""

    order_id: str


class Aggregate:
    """Records its own events."""

    def pull_events(self) -> list[object]:
        """Return what was recorded, and forget it."""
        return []


def stores_and_brokers() -> tuple[Sequence[Store], Sequence[Broker]]:
    """Every driver keeps its contract."""
    clock = ManualClock(datetime.now(UTC))
    stores: list[Store] = [SqliteStore("shop.db"), MemoryStore(clock=clock)]
    stores.append(open_store("sqlite:///shop.db"))
    brokers: list[Broker] = [
        EmbeddedBroker("broker.db"),
        MemoryBroker(clock=clock),
        ScriptedBroker(clock=clock),
        open_broker("memory:"),
    ]
    return stores, brokers


def put(store: Store, order: OrderPlaced) -> None:
    """Every synchronous connection can be joined."""
    outbox = SyncOutbox(store, routes=Routes([Route(on_dead="park")]), limits=Limits())
    with sqlite3_transactions("shop.db")() as connection:
        assert_type(connection, sqlite3.Connection)
        assert_type(outbox.put(connection, order), tuple[Message, ...])
    engine = begin_immediately(create_engine("sqlite:///shop.db"))
    with engine.begin() as core:
        assert_type(core, Connection)
        outbox.put(core, order, order, headers={"tenant": "7"})
    with sessionmaker(engine).begin() as session:
        assert_type(session, Session)
        outbox.put(session, order, key=order.order_id, version=order.version)
    with MemoryStore().begin() as transaction:
        outbox.put(transaction, Shipped(order_id="1"), type="shop.shipped")


async def put_async(store: Store, order: OrderPlaced) -> None:
    """Every asynchronous connection can be joined."""
    outbox = Outbox(store)
    async with aiosqlite_transactions("shop.db")() as connection:
        assert_type(connection, aiosqlite.Connection)
        assert_type(await outbox.put(connection, order), tuple[Message, ...])
    engine = begin_immediately(create_async_engine("sqlite+aiosqlite:///shop.db"))
    async with engine.begin() as core:
        assert_type(core, AsyncConnection)
        later = datetime.now(UTC) + timedelta(hours=1)
        (planned,) = await outbox.put(core, order, deliver_at=later)
        assert_type(await outbox.move(core, planned.id, deliver_at=later), int)
        assert_type(await outbox.cancel(core, planned.id), int)
    async with async_sessionmaker(engine).begin() as session:
        assert_type(session, AsyncSession)
        await outbox.put(session, Message(type="raw", payload=b"", content_type="image/png"))
    async with MemoryStore().begin() as transaction:
        await outbox.put(transaction, order)


def put_on_postgresql(
    store: Store, order: OrderPlaced, pool: ConnectionPool[psycopg.Connection[tuple[str]]]
) -> None:
    """Every synchronous client of PostgreSQL can be joined."""
    outbox = SyncOutbox(store)
    with psycopg.connect("postgresql://db") as connection, connection.transaction():
        outbox.put(connection, order)
        assert_type(Inbox(store, "billing").first(connection, "id"), bool)
    with psycopg_transactions(pool)() as lent:
        assert_type(lent, psycopg.Connection[tuple[str]])
        outbox.put(lent, order)
    outbox.put(psycopg2.connect("postgresql://db"), order)
    with psycopg2_transactions(ThreadedConnectionPool(1, 8, "postgresql://db"))() as legacy:
        outbox.put(legacy, order)


def put_on_mysql_and_sql_server(store: Store, order: OrderPlaced) -> None:
    outbox = SyncOutbox(store)
    outbox.put(pymysql.connect(host="db"), order)
    outbox.put(pymssql.connect("db"), order)
    outbox.put(pyodbc.connect("DSN=db"), order)
    begin = mysql_transactions(lambda: pymysql.connect(host="db"))
    with begin() as connection:
        outbox.put(connection, order)
    Consumer("billing", begin=begin, store=store)
    begin.close()


async def put_on_mysql_async(
    store: Store, order: OrderPlaced, connect: Callable[[], Awaitable[asyncmy.Connection]]
) -> None:
    async with mysql_transactions(connect)() as connection:
        assert_type(connection, asyncmy.Connection)
        await Outbox(store).put(connection, order)


async def put_on_postgresql_async(
    store: Store,
    order: OrderPlaced,
    pool: AsyncConnectionPool[psycopg.AsyncConnection[tuple[str]]],
    single: asyncpg.Connection,
    asyncpg_pool: asyncpg.Pool,
) -> None:
    """Every asynchronous client of PostgreSQL can be joined."""
    outbox = Outbox(store)
    async with await psycopg.AsyncConnection.connect("postgresql://db") as connection:
        await outbox.put(connection, order)
    async with psycopg_transactions(pool)() as lent:
        assert_type(lent, psycopg.AsyncConnection[tuple[str]])
        await outbox.put(lent, order)
    await outbox.put(single, order)
    async with asyncpg_transactions(asyncpg_pool, isolation="serializable")() as pooled:
        await outbox.put(pooled, order)


def sessions(store: Store, session: Session, later: AsyncSession) -> None:
    """What is put into a session is written at its commit."""
    outbox = SessionOutbox(store, routes=Routes([Route()]), limits=Limits())
    assert_type(outbox.bind(sessionmaker(create_engine("sqlite://"))), sessionmaker[Session])
    bound = outbox.bind(async_sessionmaker(create_async_engine("sqlite+aiosqlite://")))
    assert_type(bound, async_sessionmaker[AsyncSession])
    outbox.collect(Aggregate, lambda aggregate: aggregate.pull_events())
    assert_type(outbox.put(session, OrderPlaced(UUID(int=0), 1), key="7"), tuple[Message, ...])
    outbox.put(later, Message(type="raw", payload=b""))


def sync_ports(store: Store, session: Session, context: Context[Session]) -> list[SyncOutboxPort]:
    """A synchronous use case accepts each of these."""
    fake = SyncRecordingOutbox()
    assert_type(fake.one(OrderPlaced), OrderPlaced)
    with SyncOutbox(store).bind(session) as bound:
        assert_type(bound.cancel("id"), int)
        return [bound, context, SessionOutbox(store).for_session(session), fake]


async def ports(
    store: Store, session: AsyncSession, context: AsyncContext[AsyncSession]
) -> list[OutboxPort]:
    """An async use case accepts each of these."""
    async with Outbox(store).bind(session) as bound:
        assert_type(await bound.move("id", deliver_at=datetime.now(UTC)), int)
        return [bound, context, SessionOutbox(store).for_session(session), RecordingOutbox()]


def wrong_ports(store: Store, session: AsyncSession) -> tuple[SyncOutboxPort, OutboxPort]:
    """A checker tells the two kinds apart."""
    return Outbox(store).bind(session), SyncRecordingOutbox()  # type: ignore[return-value]


async def refused(store: Store, session: Session, later: AsyncSession) -> None:
    """A checker finds what is no connection, or one of the other kind."""
    SyncOutbox(store).put("shop.db", object())  # type: ignore[arg-type]
    SyncOutbox(store).put(create_engine("sqlite://"), object())  # type: ignore[arg-type]
    SyncOutbox(store).put(later, object())  # type: ignore[arg-type]
    await Outbox(store).put(session, object())  # type: ignore[arg-type]
    SyncOutbox(store).put(ConnectionPool("postgresql://"), object())  # type: ignore[arg-type]
    SyncOutbox(store).put(session, object(), keys="7")  # type: ignore[call-arg]


def first(store: Store, session: Session) -> bool:
    """An inbox can be used without a consumer."""
    inbox = Inbox(store, "billing")
    with inbox.once(session, "id") as once:
        assert_type(once, bool)
    inbox.apply(sqlite3_transactions("b.db"), "id", lambda connection: connection.execute("..."))
    inbox.apply(sessionmaker(session.get_bind()).begin, "id", lambda own: own.flush())
    return inbox.first(session, "id")


async def first_async(store: Store, later: AsyncSession) -> None:
    """The same on asynchronous connections."""
    inbox = Inbox(store, "billing")

    async def bill(session: AsyncSession) -> None:
        await session.flush()

    async with inbox.once_async(later, "id") as once:
        assert_type(once, bool)
    begin = async_sessionmaker(create_async_engine("sqlite+aiosqlite://")).begin
    assert_type(await inbox.apply_async(begin, "id", bill), bool)


def read(arrived: Message) -> None:
    """A payload becomes an event of the class that is asked for, which keeps its own type."""
    assert_type(decode(arrived, OrderPaid), OrderPaid)
    assert_type(decode(arrived, OrderPacked).order_id, str)
    assert_type(encode(OrderPacked(order_id="7"), key="7"), Message)
    assert_type(rename({"order": "7"}), dict[str, Any])


def handlers(store: Store) -> None:
    """A consumer takes any way to begin a transaction."""
    engine = create_engine("sqlite:///shop.db")
    policy = RetryPolicy(max_attempts=3, backoff=Backoff(initial=timedelta(seconds=1)))
    plain = Consumer("billing", begin=sqlite3_transactions("b.db"), store=store, retry=policy)
    Consumer("core", begin=engine.begin, store=store, ids=ids.header("request-id"))
    Consumer("orm", begin=sessionmaker(engine).begin, store=store, ids=lambda one: one.native_id)
    Consumer("memory", begin=MemoryStore().begin, store=store)

    @plain.on(OrderPlaced)
    def bill(order: OrderPlaced, context: Context[sqlite3.Connection]) -> None:
        context.connection.execute("SELECT ?", (context.idempotency_key("charge"),))
        assert_type(context.put(order), tuple[Message, ...])

    bulk = Consumer("bulk", begin=sqlite3_transactions("b.db"), store=store, batch=100)

    @bulk.on_batch(OrderPlaced)
    def bill_all(orders: Sequence[OrderPlaced], context: BatchContext[sqlite3.Connection]) -> None:
        for order, own in zip(orders, context.each, strict=True):
            assert_type(own, Context[sqlite3.Connection])
            own.put(order)

    @plain.on("shop.raw")
    def keep(raw: Message, context: Context[MemoryTransaction]) -> None:
        assert_type(raw.payload, bytes)
        assert_type(context.message, Message)

    many = async_sessionmaker(create_async_engine("sqlite+aiosqlite:///shop.db")).begin
    asynchronous = Consumer("mail", begin=many, store=store)

    @asynchronous.on(OrderPlaced)
    async def write(order: OrderPlaced, context: AsyncContext[AsyncSession]) -> None:
        await context.connection.flush()
        assert_type(await context.put(order), tuple[Message, ...])


def matching_handlers(consumer: Consumer, tenants: TenantConsumer, order: OrderPlaced) -> None:
    """A handler may take more than its events, and keeps its signature."""

    @consumer.on(OrderPlaced, OrderPaid, transaction=False)
    def either(event: OrderPlaced | OrderPaid) -> int:
        return id(event)

    @consumer.on(OrderPlaced)
    @tenants.on(OrderPaid, topic="payments")
    @consumer.on("shop.raw", "shop.other")
    async def stacked(event: OrderPlaced | OrderPaid | Message, context: object = None) -> str:
        return repr((event, context))

    @consumer.on(OrderPlaced, OrderPaid, OrderPacked)
    def anything(_event: object, _context: Context[Session]) -> None: ...

    @consumer.on(OrderPaid)
    def base(_event: BaseModel, /) -> None: ...

    @consumer.on("shop.shipped", into=Shipped)
    @consumer.on(OrderPlaced, into=Shipped)
    def decoded(_event: Shipped) -> None: ...

    @consumer.on(OrderPlaced, "shop.raw")
    def mixed(_event: OrderPlaced | Message) -> None: ...

    assert_type(either(event=order), int)
    stacked(order, context=None).close()

    class Projection:
        def __call__(self, _event: OrderPlaced) -> None: ...
        def apply(self, _event: OrderPlaced, _context: Context[Session]) -> None: ...

    seen: list[OrderPlaced] = []
    consumer.on(OrderPlaced)(seen.append)
    consumer.on(OrderPlaced)(Projection())
    consumer.on(OrderPlaced)(Projection().apply)
    consumer.on(OrderPlaced)(partial(stacked, context=1))
    consumer.on(OrderPlaced)(lambda *_: None)  # pyright: ignore[reportUnknownArgumentType, reportUnknownLambdaType]
    consumer.on(OrderPlaced, OrderPaid, OrderPacked, Shipped)(anything)
    classes = (OrderPlaced, OrderPaid)
    consumer.on(*classes)(either)
    consumer.on(*[OrderPlaced, OrderPaid])(either)
    kinds: list[type] = [OrderPlaced, OrderPaid]
    for kind in kinds:
        consumer.on(kind)(either)


def matching_batch_handlers(consumer: Consumer, tenants: TenantConsumer) -> None:
    """A batch is a list."""

    @consumer.on_batch(OrderPlaced, OrderPaid)
    def either(_events: list[OrderPlaced | OrderPaid], _context: BatchContext[Session]) -> None: ...

    @tenants.on_batch(OrderPaid)
    @consumer.on_batch("shop.paid", into=OrderPaid)
    async def base(events: Sequence[BaseModel]) -> int:
        return len(events)

    @consumer.on_batch("shop.raw")
    def raw(_events: list[Message]) -> None: ...

    @consumer.on_batch(OrderPlaced)
    @consumer.on_batch(OrderPaid)
    def stacked(_events: Sequence[OrderPlaced | OrderPaid]) -> None: ...

    base(events=[]).close()


async def run(consumer: Consumer, broker: EmbeddedBroker, store: Store) -> None:
    """The steps run alone, or put together."""

    def alarm(event: Event) -> None:
        if isinstance(event, Dead):
            assert_type(event.entry, Entry)

    stop = asyncio.Event()
    options = RelayOptions(lease=timedelta(seconds=30))
    relay = Relay(store, broker, options=options, observers=[alarm])
    assert_type((await relay.step()).sent, int)
    await relay.run(stop)
    await consumer.run(broker, stop)
    async with Postroom(Settings(store="sqlite:///shop.db")) as postroom:
        assert_type(postroom, Postroom)
        async with postroom.running_relay() as running:
            running.wake()
        async with postroom.health.served("127.0.0.1:8080") as url:
            assert_type(url, str)
        report = postroom.health.report()
        assert_type((report.ready, report.live, report.reasons), tuple[bool, bool, tuple[str, ...]])
        await postroom.run_consumer(consumer, stop)


async def application(
    session: Session,
    async_session: AsyncSession,
    plain: sqlite3.Connection,
    awaited: AsyncConnection,
) -> None:
    """Only an async connection is awaited."""
    app = Postroom.from_engine(create_engine("sqlite:///shop.db"), broker="memory:", grace="30s")
    retry = RetryPolicy(backoff=Backoff(initial="2s", maximum=60))
    billing = app.consumer("billing", timeout="30s", lease=15, retry=retry)
    event = Message(type="shop.order-placed", payload=b"{}")

    @billing.on("shop.order-placed", timeout=2.5)
    def bill(_order: Message) -> None: ...

    bill(event)
    assert_type(app.put(session, event), tuple[Message, ...])
    assert_type(app.put(async_session, event)[0], Message)
    assert_type(await app.put(async_session, event, unique=7, unique_for="1h"), tuple[Message, ...])
    assert_type(app.put(plain, event), tuple[Message, ...])
    assert_type(await app.put(awaited, event), tuple[Message, ...])
    assert_type(await app.cancel(async_session, event.id), int)
    app.put(awaited, event)  # type: ignore[unused-coroutine]
    await app.put(plain, event)  # type: ignore[misc]
    app.put(event, event)  # type: ignore[call-overload]
    app.consumer("billing", concurency=2)  # type: ignore[call-arg]


async def operate(postroom: Postroom, consumer: Consumer) -> None:
    """A console queries, previews and applies."""
    operations = Operations(postroom)
    assert_type((await operations.status(consumer)).unsent, int)
    dead = await operations.dead_letters(Selection(consumer="billing"))
    assert_type(dead.messages, Sequence[DeadMessage])
    change = operations.replay_dead(Selection(ids=[one.message.id for one in dead.messages]))
    assert_type(await change.preview(), ChangeResult)
    assert_type(await change.apply(actor="web:alice"), ChangeResult)
    assert_type((await operations.prune().apply(actor="cron")).inbox, int)
