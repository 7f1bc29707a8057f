"""The kinds of connection that a caller may hold, and how each is opened."""

import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import aiosqlite
import asyncpg
import psycopg
import psycopg2
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from postroom.connections.sqlalchemy import begin_immediately
from postroom.store import Writer
from postroom.stores.sqlite import SqliteStore
from tests.connections.mysql import CLIENTS
from tests.connections.shops import AsyncpgShop, AsyncShop, Shop, SyncShop
from tests.support.postgresql import Sandbox


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of connection, and how to open it on a file or in a schema."""

    name: str
    connect: Callable[[Any, Any], AbstractAsyncContextManager[Shop]]


@asynccontextmanager
async def _sqlite3(path: Path, store: SqliteStore) -> AsyncIterator[Shop]:
    connection = sqlite3.connect(path)
    yield SyncShop(connection, store, connection.execute, begin=lambda: connection.execute("BEGIN"))
    connection.close()


@asynccontextmanager
async def _aiosqlite(path: Path, store: SqliteStore) -> AsyncIterator[Shop]:
    async with aiosqlite.connect(path) as connection:
        yield AsyncShop(
            connection, store, connection.execute, begin=lambda: connection.execute("BEGIN")
        )


@asynccontextmanager
async def _connection(path: Path, store: SqliteStore) -> AsyncIterator[Shop]:
    async with _joined(begin_immediately(sa.create_engine(f"sqlite:///{path}")), store) as shop:
        yield shop


@asynccontextmanager
async def _session(path: Path, store: SqliteStore) -> AsyncIterator[Shop]:
    engine = begin_immediately(sa.create_engine(f"sqlite:///{path}"))
    async with _in_session(engine, store) as shop:
        yield shop


@asynccontextmanager
async def _async_connection(path: Path, store: SqliteStore) -> AsyncIterator[Shop]:
    engine = begin_immediately(create_async_engine(f"sqlite+aiosqlite:///{path}"))
    async with _joined_async(engine, store) as shop:
        yield shop


@asynccontextmanager
async def _async_session(path: Path, store: SqliteStore) -> AsyncIterator[Shop]:
    engine = begin_immediately(create_async_engine(f"sqlite+aiosqlite:///{path}"))
    async with _in_async_session(engine, store) as shop:
        yield shop


@asynccontextmanager
async def _joined(engine: sa.Engine, store: Writer) -> AsyncIterator[Shop]:
    with engine.connect() as connection:
        yield SyncShop(
            connection, store, lambda sql, values: connection.execute(sa.text(sql), values)
        )
    engine.dispose()


@asynccontextmanager
async def _in_session(engine: sa.Engine, store: Writer) -> AsyncIterator[Shop]:
    with Session(engine) as session:
        yield SyncShop(session, store, lambda sql, values: session.execute(sa.text(sql), values))
    engine.dispose()


@asynccontextmanager
async def _joined_async(engine: Any, store: Writer) -> AsyncIterator[Shop]:
    async with engine.connect() as connection:
        yield AsyncShop(
            connection, store, lambda sql, values: connection.execute(sa.text(sql), values)
        )
    await engine.dispose()


@asynccontextmanager
async def _in_async_session(engine: Any, store: Writer) -> AsyncIterator[Shop]:
    async with AsyncSession(engine) as session:
        yield AsyncShop(session, store, lambda sql, values: session.execute(sa.text(sql), values))
    await engine.dispose()


@asynccontextmanager
async def _asyncpg(sandbox: Sandbox, store: Writer) -> AsyncIterator[Shop]:
    connection = await asyncpg.connect(sandbox.url, server_settings={"search_path": sandbox.path})
    try:
        yield AsyncpgShop(connection, store, connection.execute, begin=connection.reset)
    finally:
        await connection.close()


@asynccontextmanager
async def _asyncpg_pool(sandbox: Sandbox, store: Writer) -> AsyncIterator[Shop]:
    settings = {"search_path": sandbox.path}
    async with (
        asyncpg.create_pool(sandbox.url, server_settings=settings, min_size=1, max_size=2) as pool,
        AsyncExitStack() as stack,
    ):
        connection = await stack.enter_async_context(pool.acquire())
        yield AsyncpgShop(connection, store, connection.execute, begin=connection.reset)


@asynccontextmanager
async def _psycopg(sandbox: Sandbox, store: Writer) -> AsyncIterator[Shop]:
    """With a transaction that the first statement begins, as it is by default."""
    with psycopg.connect(sandbox.url, options=sandbox.options) as connection:
        yield SyncShop(
            connection,
            store,
            connection.execute,
            sql="insert into orders (id) values (%(id)s)",
            begin=lambda: connection.execute("select 1"),
        )


@asynccontextmanager
async def _psycopg_async(sandbox: Sandbox, store: Writer) -> AsyncIterator[Shop]:
    connecting = psycopg.AsyncConnection.connect(sandbox.url, options=sandbox.options)
    async with await connecting as connection:
        yield AsyncShop(
            connection,
            store,
            connection.execute,
            sql="insert into orders (id) values (%(id)s)",
            begin=lambda: connection.execute("select 1"),
        )


@asynccontextmanager
async def _psycopg2(sandbox: Sandbox, store: Writer) -> AsyncIterator[Shop]:
    connection = psycopg2.connect(sandbox.url, options=sandbox.options)

    def execute(sql: str, values: Any = None) -> None:
        with connection.cursor() as cursor:
            cursor.execute(sql, values)

    yield SyncShop(
        connection,
        store,
        execute,
        sql="insert into orders (id) values (%(id)s)",
        begin=lambda: execute("select 1"),
    )
    connection.close()


@asynccontextmanager
async def mysql_shop(client, place, store, **options):
    """With autocommit unless the options say otherwise, so that `begin` makes a difference."""
    connection = place.connect(client, **{"autocommit": True, **options})
    sql = "insert into orders (id) values (%(id)s)"

    def execute(sql, values=None):
        with connection.cursor() as cursor:
            cursor.execute(sql, values)

    async def execute_async(sql, values=None):
        async with connection.cursor() as cursor:
            await cursor.execute(sql, values)

    if client in ("asyncmy", "aiomysql"):
        connection = await connection
        shop = AsyncShop(connection, store, execute_async, sql=sql)
    else:
        shop = SyncShop(connection, store, execute, sql=sql, begin=lambda: execute("begin"))
    try:
        yield shop
    finally:
        with suppress(Exception):  # the test has closed it
            connection.close()


def _on(driver: str, connect: Callable[[Any, Any], Any]) -> Callable[[Sandbox, Any], Any]:
    """Return how to connect by SQLAlchemy on that driver."""
    awaited = connect in (_joined_async, _in_async_session)

    def connected(sandbox: Sandbox, store: Any) -> Any:
        engine = sandbox.async_engine(driver) if awaited else sandbox.engine(driver)
        return connect(engine, store)

    return connected


SQLITE_KINDS = (
    Kind("sqlite3", _sqlite3),
    Kind("aiosqlite", _aiosqlite),
    Kind("Connection", _connection),
    Kind("Session", _session),
    Kind("AsyncConnection", _async_connection),
    Kind("AsyncSession", _async_session),
)


POSTGRESQL_KINDS = (
    Kind("asyncpg", _asyncpg),
    Kind("asyncpg-pool", _asyncpg_pool),
    Kind("psycopg", _psycopg),
    Kind("psycopg-async", _psycopg_async),
    Kind("psycopg2", _psycopg2),
    Kind("Connection-psycopg", _on("psycopg", _joined)),
    Kind("Connection-psycopg2", _on("psycopg2", _joined)),
    Kind("Session-psycopg", _on("psycopg", _in_session)),
    Kind("Session-psycopg2", _on("psycopg2", _in_session)),
    Kind("AsyncConnection-asyncpg", _on("asyncpg", _joined_async)),
    Kind("AsyncConnection-psycopg", _on("psycopg", _joined_async)),
    Kind("AsyncSession-asyncpg", _on("asyncpg", _in_async_session)),
    Kind("AsyncSession-psycopg", _on("psycopg", _in_async_session)),
)


MYSQL_KINDS = (
    *(Kind(client, partial(mysql_shop, client)) for client in CLIENTS),
    *(Kind(f"Connection-{client}", _on(client, _joined)) for client in CLIENTS[:2]),
    *(Kind(f"Session-{client}", _on(client, _in_session)) for client in CLIENTS[:2]),
    *(Kind(f"AsyncConnection-{client}", _on(client, _joined_async)) for client in CLIENTS[2:]),
    *(Kind(f"AsyncSession-{client}", _on(client, _in_async_session)) for client in CLIENTS[2:]),
)
