"""A consumer whose database is PostgreSQL, through every client."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import asyncpg
import psycopg_pool
from psycopg2.pool import ThreadedConnectionPool
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker
from sqlalchemy.orm import scoped_session, sessionmaker

from postroom.connections import (
    asyncpg_transactions,
    psycopg2_transactions,
    psycopg_transactions,
    run,
    run_async,
)
from postroom.store.statement import Statement
from tests.consumer.conftest import Billing
from tests.support.postgresql import Sandbox, reused_sandbox
from tests.support.servers import Server, needed, postgresql_servers

SERVERS: list[Any] = list(needed(postgresql_servers(), "PostgreSQL"))
TABLES = (
    "create table effect (place serial, consumer text, customer text, number int)",
    "create table stock (article text primary key, pieces int not null)",
    "insert into stock values ('a', 100), ('b', 100)",
)
SIZE = 8
"""Connections of a pool."""
SESSION_STATE = """
select pg_backend_pid(), current_setting('work_mem'), current_setting('transaction_read_only'),
    (select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()),
    (select count(*) from pg_listening_channels()),
    (select count(*) from pg_cursors where is_holdable)
"""
CHANGE_SESSION = """
set work_mem = '77MB'; select pg_advisory_lock(pg_backend_pid()); listen news;
declare leftover cursor with hold for select 1
"""


class PostgresqlBilling(Billing):
    """A consumer whose database is a schema in PostgreSQL."""

    def __init__(self, kind: str, place: Sandbox, begin: Callable[[], Any]) -> None:
        super().__init__(kind, Path())
        self.store = place.store
        self.place = place
        self.begin = begin

    def effects(self, name: str = "billing") -> list[tuple[str, int]]:
        """Return the committed effects in the order in which they were written."""
        sql = "select customer, number from effect where consumer = %s order by place"
        return self.query(sql, name)

    def query(self, sql: str, *values: object) -> list[Any]:
        """Ask the database on a connection of its own."""
        return self.place.query(sql, *values)

    def _transactions(self) -> tuple[Callable[[], Any], bool]:
        return self.begin, "async" in self.kind


async def _asyncpg(place: Sandbox, stack: AsyncExitStack) -> Callable[[], Any]:
    pool = await stack.enter_async_context(
        asyncpg.create_pool(
            place.url, server_settings={"search_path": place.path}, min_size=1, max_size=SIZE
        )
    )
    return asyncpg_transactions(pool)


async def _psycopg(place: Sandbox, stack: AsyncExitStack) -> Callable[[], Any]:
    pool = psycopg_pool.ConnectionPool(
        place.url, kwargs={"options": place.options}, min_size=1, max_size=SIZE, open=True
    )
    stack.callback(pool.close)
    return psycopg_transactions(pool)


async def _async_psycopg(place: Sandbox, stack: AsyncExitStack) -> Callable[[], Any]:
    pool = psycopg_pool.AsyncConnectionPool(
        place.url, kwargs={"options": place.options}, min_size=1, max_size=SIZE, open=False
    )
    await stack.enter_async_context(pool)
    return psycopg_transactions(pool)


async def _psycopg2(place: Sandbox, stack: AsyncExitStack) -> Callable[[], Any]:
    pool = ThreadedConnectionPool(1, SIZE, place.url, options=place.options)
    stack.callback(pool.closeall)
    return psycopg2_transactions(pool)


async def _core(place: Sandbox, stack: AsyncExitStack) -> Callable[[], Any]:
    engine = place.engine("psycopg", pool_size=SIZE)
    stack.callback(engine.dispose)
    return engine.begin


async def _session(place: Sandbox, stack: AsyncExitStack) -> Callable[[], Any]:
    engine = place.engine("psycopg2", pool_size=SIZE)
    stack.callback(engine.dispose)
    return sessionmaker(engine).begin


async def _async_core(place: Sandbox, stack: AsyncExitStack) -> Callable[[], Any]:
    engine = place.async_engine("asyncpg", pool_size=SIZE)
    stack.push_async_callback(engine.dispose)
    return engine.begin


async def _async_session(place: Sandbox, stack: AsyncExitStack) -> Callable[[], Any]:
    engine = place.async_engine("psycopg", pool_size=SIZE)
    stack.push_async_callback(engine.dispose)
    return async_sessionmaker(engine).begin


async def _scoped(place, stack):
    engine = place.engine("psycopg", pool_size=SIZE)
    stack.callback(engine.dispose)
    registry = scoped_session(sessionmaker(engine))

    @contextmanager
    def begin():
        try:
            with registry.begin():
                yield registry
        finally:
            registry.remove()

    return begin


async def _async_scoped(place, stack):
    engine = place.async_engine("asyncpg", pool_size=SIZE)
    stack.push_async_callback(engine.dispose)
    registry = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)

    @asynccontextmanager
    async def begin():
        try:
            async with registry.begin():
                yield registry
        finally:
            await registry.remove()

    return begin


KINDS = {
    "async asyncpg": _asyncpg,
    "psycopg": _psycopg,
    "async psycopg": _async_psycopg,
    "psycopg2": _psycopg2,
    "connection psycopg": _core,
    "session psycopg2": _session,
    "async connection asyncpg": _async_core,
    "async session psycopg": _async_session,
    "scoped session psycopg": _scoped,
    "async scoped session asyncpg": _async_scoped,
}


async def _pool_itself(place: Sandbox, stack: AsyncExitStack) -> Callable[[], Any]:
    pool = psycopg_pool.ConnectionPool(
        place.url, kwargs={"options": place.options}, min_size=1, max_size=SIZE, open=True
    )
    stack.callback(pool.close)

    @contextmanager
    def begin() -> Iterator[Any]:
        with pool.connection() as connection:
            connection.execute("select 1")
            yield connection

    return begin


BEGUN_ANEW = {"psycopg2": _psycopg2, "the pool of psycopg": _pool_itself}
"""Where a rollback is followed by another transaction, without a word."""


@asynccontextmanager
async def postgresql_billing(kind: str, server: Server) -> AsyncIterator[PostgresqlBilling]:
    """Give a consumer with that client, in a schema of its own."""
    with reused_sandbox(server.url, *TABLES) as place:
        async with AsyncExitStack() as stack:
            begin = await {**KINDS, **BEGUN_ANEW}[kind](place, stack)
            billing = PostgresqlBilling(kind, place, begin)
            await billing.store.open()
            stack.push_async_callback(billing.store.close)
            await billing.broker.open()
            yield billing
            await billing.broker.close()


def ran(billing: PostgresqlBilling, *statements: Statement) -> Callable[[Any], Any]:
    """Return what runs the statements on a context's connection, to be awaited if need be."""

    async def awaited(connection: Any) -> None:
        for statement in statements:
            await run_async(connection, statement)

    def plain(connection: Any) -> None:
        for statement in statements:
            run(connection, statement)

    return awaited if "async" in billing.kind else plain
