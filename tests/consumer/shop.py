"""An application whose handlers call services that take a SQLAlchemy session."""

import sqlite3
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from postroom import Postroom, Settings, events
from postroom.stores.sqlite import SqliteStore
from tests.connections.mysql import mysql_place, result
from tests.consumer.conftest import SHORT, Billing, OrderPlaced
from tests.consumer.postgresql import SERVERS, TABLES
from tests.support.postgresql import reused_sandbox
from tests.support.servers import mysql_servers, needed

EFFECT = "create table effect (consumer text, customer text, number int unique)"
ASYNC_DRIVERS = {"aiosqlite", "asyncpg", "aiomysql"}


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effect"

    number: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    customer: Mapped[str] = mapped_column(default="ann")


class Shop(Billing):
    """An application whose handlers get a sync session, also on an async engine."""

    def __init__(self, engine, store, query):
        super().__init__("", Path())
        self.engine, self.store, self.query = engine, store, query
        self.is_async = engine.dialect.is_async
        self.sessions = (async_sessionmaker if self.is_async else sessionmaker)(engine)

    def calling(self, service, *, inbox=True, **options):
        self.app = Postroom.from_engine(self.sessions, store=self.store, settings=Settings())
        options.setdefault("retry", SHORT)
        consumer = self.app.consumer("billing", observers=[self.events.append], **options)

        def handle(order, context):
            service(context.connection, order, context)

        async def handle_async(order, context):
            await context.connection.run_sync(service, order, context)

        consumer.on(OrderPlaced, inbox=inbox)(handle_async if self.is_async else handle)
        return consumer

    def numbers(self):
        return sorted(number for (number,) in self.query("select number from effect"))

    def sent(self):
        rows = self.query("select type from postroom_outbox where route = 'default'")
        return len(rows)

    def errors(self):
        kinds = events.HandlerFailed | events.DeadLettered
        return [event.error for event in self.events if isinstance(event, kinds)]


def query_file(path, sql):
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchall()


@asynccontextmanager
async def shop_on(driver, server, tmp_path):
    is_async = driver in ASYNC_DRIVERS
    async with AsyncExitStack() as stack:
        if server is None:
            path = tmp_path / "shop.db"
            query_file(path, EFFECT)
            create = create_async_engine if is_async else sa.create_engine
            engine = create(f"sqlite+{driver}:///{path}")
            shop = Shop(engine, SqliteStore(path), lambda sql: query_file(path, sql))
        else:
            is_postgresql = server.url.startswith("postgres")
            opening = reused_sandbox(server.url, *TABLES) if is_postgresql else mysql_place(server)
            place = stack.enter_context(opening)
            engine = (place.async_engine if is_async else place.engine)(driver)
            shop = Shop(engine, place.store, place.query)
        stack.push_async_callback(lambda: result(engine.dispose()))
        for part in (shop.store, shop.broker):
            await part.open()
            stack.push_async_callback(part.close)
        if server is None:
            await shop.store.migrate()
        yield shop


def on(servers, *drivers):
    """The first driver on the first server is quick to check; the others are left to the soak."""
    return [
        pytest.param(
            (driver, *server.values),
            id=f"{server.id}-{driver}",
            marks=[*server.marks, *([pytest.mark.soak] if index else [])],
        )
        for server in servers
        for index, driver in enumerate(drivers)
    ]


PLACES = [
    pytest.param(("pysqlite", None), id="pysqlite"),
    pytest.param(("aiosqlite", None), id="aiosqlite", marks=pytest.mark.soak),
    *on(SERVERS[:1], "asyncpg", "psycopg", "psycopg2"),
    *on(needed(mysql_servers(), "MySQL"), "pymysql", "aiomysql"),
]


def create(session, order, _context=None):
    effect = Effect(number=order.number)
    session.add(effect)
    session.commit()
    return effect.customer
