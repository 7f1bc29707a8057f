"""A shop database in a PostgreSQL schema."""

from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager
from datetime import timedelta
from importlib.util import find_spec
from typing import Any

import asyncpg

from postroom.lab.async_helpers import LoopThread
from postroom.lab.databases.asyncpg import (
    CONNECTION_ERRORS,
    AsyncpgConnection,
    asyncpg_handler_client,
    connect,
    numbered,
    terminate,
    translated,
)
from postroom.lab.databases.base import HandlerClient, Rows, ShopConnection, Write
from postroom.lab.shop import TOPIC, routes
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.postgresql.database import Patience

TIMEOUT = timedelta(seconds=1)
LOCK_TIMEOUT = "1500ms"
"""The writers' `lock_timeout`."""
IDLE_TIMEOUT = "5s"
"""The consumers' `idle_in_transaction_session_timeout`."""


def psycopg_installed() -> bool:
    """Return whether psycopg and psycopg_pool are installed."""
    return find_spec("psycopg") is not None and find_spec("psycopg_pool") is not None


class PostgresqlDatabase:
    """One schema. Its writers keep no session state, so they work through a pooler."""

    numbered = "bigserial PRIMARY KEY"

    def __init__(self, url: str, schema: str, *, name: str, loop_thread: LoopThread) -> None:
        """Use this schema, without connecting yet."""
        self.name = name
        self.schema = schema
        self._url = url
        self._loop_thread = loop_thread
        self._reader: Any = None
        self._begin = (
            f"BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL search_path = {schema};"
            f" SET LOCAL lock_timeout = '{LOCK_TIMEOUT}'"
        )

    def create(self, tables: str, rows: Sequence[Write] = ()) -> None:
        """Create tables and insert rows. The schema must exist."""
        with translated():
            self._loop_thread.run(self._create(tables, rows))

    def connect(self, number: int = 0, *, topic: str = TOPIC) -> ShopConnection:
        """Return a connection for writing orders: psycopg for an odd `number`, if installed."""
        ways = routes(topic)
        store = PostgresqlStore(self._url, schema=self.schema)
        if number % 2 and psycopg_installed():
            from postroom.lab.databases.psycopg import PsycopgConnection  # noqa: PLC0415 - an extra

            return PsycopgConnection(self._url, self._begin, store, ways)
        return AsyncpgConnection(self._url, self._begin, store, ways, self._loop_thread)

    def handler_client(self) -> AbstractAsyncContextManager[HandlerClient]:
        """Provide a consumer's database access; billing uses psycopg if it is installed."""
        local = self._begin.partition(";")[2]
        local += f"; SET LOCAL idle_in_transaction_session_timeout = '{IDLE_TIMEOUT}'"
        if self.name == "billing" and psycopg_installed():
            from postroom.lab.databases.psycopg import psycopg_handler_client  # noqa: PLC0415 - an extra

            return psycopg_handler_client(self._url, local)
        return asyncpg_handler_client(self._url, local)

    def store(self, *, timeout: timedelta | None = TIMEOUT) -> PostgresqlStore:
        """Return Postroom's store for this schema, not opened."""
        if timeout is None:
            return PostgresqlStore(self._url, schema=self.schema)
        return PostgresqlStore(
            self._url,
            schema=self.schema,
            patience=Patience(connect=timeout, statement=timeout),
        )

    def execute(self, sql: str, *values: object) -> int:
        """Run a statement in a transaction of its own; return how many rows it affected."""
        with translated():
            status = self._loop_thread.run(self._on_reader("execute", numbered(sql), values))
        count: str = status.rpartition(" ")[2]
        return int(count)

    def secondary(self) -> PostgresqlDatabase:
        """Return self: PostgreSQL allows concurrent writers."""
        return self

    def read(self, sql: str, *values: object) -> Rows:
        """Return the rows of a query, for verification."""
        with translated():
            rows: Rows = self._loop_thread.run(self._on_reader("fetch", numbered(sql), values))
            return rows

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Block all writers, but not readers, for the duration of the `with` block.

        Every transaction of the shop writes to exactly one of the two tables, so this cannot
        deadlock.
        """
        connection = self.connect()
        connection.begin()
        connection.rows("SET LOCAL lock_timeout = '10s'")
        connection.rows("LOCK TABLE postroom_outbox, postroom_inbox IN EXCLUSIVE MODE")
        yield
        connection.rollback()
        connection.close()

    def remove(self) -> None:
        """Drop the schema and disconnect."""
        try:
            self.read(f"DROP SCHEMA IF EXISTS {self.schema} CASCADE")
        finally:
            self.close()

    def close(self) -> None:
        """Disconnect."""
        reader, self._reader = self._reader, None
        if reader is not None:
            self._loop_thread.run(terminate(reader))

    async def _create(self, tables: str, rows: Sequence[Write]) -> None:
        reader = await self._connected()
        async with reader.transaction():
            await reader.execute(tables)
            for sql, values in rows:
                await reader.execute(numbered(sql), *values)

    async def _on_reader(self, what: str, sql: str, values: Sequence[object]) -> Any:
        """Call a method of the connection; if the connection was lost, retry once."""
        reader = await self._connected()
        try:
            return await getattr(reader, what)(sql, *values)
        except (*CONNECTION_ERRORS, asyncpg.OperatorInterventionError):
            reader.terminate()
        reader = await self._connected()
        return await getattr(reader, what)(sql, *values)

    async def _connected(self) -> Any:
        if self._reader is None or self._reader.is_closed():
            self._reader = await connect(self._url, server_settings={"search_path": self.schema})
        return self._reader
