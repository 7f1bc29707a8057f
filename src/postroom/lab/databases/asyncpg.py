"""Database access for order services and consumers, with asyncpg."""

import re
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import (
    asynccontextmanager,
    contextmanager,
    suppress,
)
from datetime import timedelta
from functools import partial
from itertools import count
from typing import Any

import asyncpg

from postroom.connections.asyncpg import PooledTransaction, Pools
from postroom.connections.detect import trusted
from postroom.errors import NoTransaction
from postroom.lab.async_helpers import LoopThread
from postroom.lab.databases.base import HandlerClient, Rows, ShopConnection
from postroom.lab.errors import ConstraintViolation, Unavailable
from postroom.message import Message
from postroom.outbox import Outbox
from postroom.policies.route import Routes
from postroom.store import Writer

CONNECTION_ERRORS = (
    asyncpg.PostgresConnectionError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    OSError,
)
"""Errors that asyncpg raises for a lost connection; some also indicate misuse."""
CONNECT_TIMEOUT = 3.0
"""The connect timeout in seconds."""
STATEMENT_TIMEOUT = 4.0
"""The consumers' statement timeout in seconds; without it a dead connection hangs forever."""
_POOL_SIZE = 8
"""A consumer's pool size, equal to its concurrency."""


class AsyncpgConnection(ShopConnection):
    """Writes orders on an asyncpg connection."""

    client = "asyncpg"

    def __init__(
        self, url: str, begin: str, store: Writer, routes: Routes, loop_thread: LoopThread
    ) -> None:
        """Connect at the first transaction; `begin` is the SQL that starts one."""
        self._url = url
        self._begin = begin
        self._outbox = Outbox(store, routes=routes)
        self._loop_thread = loop_thread
        self._connection: Any = None

    def begin(self) -> None:
        """Begin a transaction."""
        with translated():
            self._loop_thread.run(self._start())

    def commit(self) -> None:
        """Commit the transaction."""
        with translated():
            self._loop_thread.run(self._connection.execute("COMMIT"))

    def rollback(self) -> None:
        """Roll back any open transaction."""
        connection = self._connection
        if connection is None or connection.is_closed() or not connection.is_in_transaction():
            return
        with suppress(asyncpg.PostgresError, *CONNECTION_ERRORS):
            self._loop_thread.run(connection.execute("ROLLBACK"))

    def rows(self, sql: str, *values: object) -> Rows:
        """Run a statement; return its rows, if it has any."""
        with translated():
            rows: Rows = self._loop_thread.run(self._connection.fetch(numbered(sql), *values))
            return rows

    def put(self, event: object) -> Message:
        """Put an event into the outbox, in the transaction."""
        with translated():
            (message,) = self._loop_thread.run(self._outbox.put(self._connection, event))
            return message

    def close(self) -> None:
        """Disconnect."""
        connection, self._connection = self._connection, None
        if connection is not None:
            self._loop_thread.run(terminate(connection))

    async def _start(self) -> None:
        if self._connection is None or self._connection.is_closed():
            self._connection = await connect(self._url)
        try:
            await self._connection.execute(self._begin)
        except CONNECTION_ERRORS:
            self._connection.terminate()
            raise


class _TransactionWithSettings(PooledTransaction):
    """A subclass, because a consumer looks up the commits of a wrapped `asyncpg_transactions`."""

    def __init__(self, pools: Pools, local: str) -> None:
        super().__init__(pools, timedelta(seconds=CONNECT_TIMEOUT), {})
        self._local = local

    async def __aenter__(self) -> Any:
        connection = await super().__aenter__()
        try:
            await connection.execute(self._local)
        except BaseException as error:
            await self.__aexit__(type(error), error, error.__traceback__)
            raise
        return connection


@asynccontextmanager
async def asyncpg_handler_client(url: str, local: str) -> AsyncIterator[HandlerClient]:
    """Open a pool; the SQL in `local` runs at the start of each transaction."""
    pool = await asyncpg.create_pool(
        url,
        min_size=0,
        max_size=_POOL_SIZE,
        statement_cache_size=0,
        timeout=CONNECT_TIMEOUT,
        command_timeout=STATEMENT_TIMEOUT,
    )
    begin = partial(_TransactionWithSettings, Pools(pool), local)
    try:
        yield HandlerClient("asyncpg", trusted(begin), _run)
    finally:
        pool.terminate()


async def _run(connection: Any, sql: str, values: Sequence[object]) -> None:
    await connection.execute(numbered(sql), *values)


async def connect(url: str, **settings: Any) -> Any:
    """Return a connection without a prepared statement cache."""
    return await asyncpg.connect(url, timeout=CONNECT_TIMEOUT, statement_cache_size=0, **settings)


def numbered(sql: str) -> str:
    """Return the statement with `$1`, `$2`, … for its question marks."""
    numbers = count(1)
    return re.sub(r"\?", lambda _: f"${next(numbers)}", sql)


@contextmanager
def translated() -> Iterator[None]:
    """Translate asyncpg errors to `ConstraintViolation` and `Unavailable`."""
    try:
        yield
    except asyncpg.IntegrityConstraintViolationError as error:
        raise ConstraintViolation(str(error)) from error
    except asyncpg.SyntaxOrAccessError:
        raise
    except (asyncpg.PostgresError, *CONNECTION_ERRORS) as error:
        raise Unavailable(f"{type(error).__name__}: {error}") from error
    except NoTransaction as error:
        raise Unavailable(error.reason) from error


async def terminate(connection: Any) -> None:
    """Close the connection at once, on its event loop."""
    connection.terminate()
