"""Database access for order services and consumers, with asyncpg."""

import re
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import dataclass
from datetime import timedelta
from itertools import count
from typing import Any

import asyncpg

from postroom.connections import asyncpg_transactions
from postroom.errors import NoTransaction
from postroom.lab.async_helpers import Line
from postroom.lab.databases.base import Rows, Write, part
from postroom.lab.errors import Unusable, Violated
from postroom.message import Message
from postroom.outbox import Outbox
from postroom.route import Routes
from postroom.store import Writer

LOST = (
    asyncpg.PostgresConnectionError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    OSError,
)
"""Errors that asyncpg raises for a lost connection; some also indicate misuse."""
CONNECT = 3.0
"""The connect timeout in seconds."""
ANSWER = 4.0
"""The consumers' statement timeout in seconds; without it a dead connection hangs forever."""
_AT_ONCE = 8
"""A consumer's pool size, equal to its concurrency."""


class AsyncpgTill:
    """Writes orders on an asyncpg connection."""

    client = "asyncpg"

    def __init__(self, address: str, begin: str, store: Writer, routes: Routes, line: Line) -> None:
        """Connect at the first transaction; `begin` is the SQL that starts one."""
        self._address = address
        self._begin = begin
        self._outbox = Outbox(store, routes=routes)
        self._line = line
        self._connection: Any = None

    def begin(self) -> None:
        """Begin a transaction."""
        with translated():
            self._line.run(self._start())

    def commit(self) -> None:
        """Commit the transaction."""
        with translated():
            self._line.run(self._connection.execute("COMMIT"))

    def rollback(self) -> None:
        """Roll back any open transaction."""
        connection = self._connection
        if connection is None or connection.is_closed() or not connection.is_in_transaction():
            return
        with suppress(asyncpg.PostgresError, *LOST):
            self._line.run(connection.execute("ROLLBACK"))

    def savepoint(self) -> AbstractContextManager[None]:
        """Run a block in a savepoint that is rolled back if the block raises."""
        return part(self.rows)

    def rows(self, sql: str, *values: object) -> Rows:
        """Run a statement; return its rows, if it has any."""
        with translated():
            rows: Rows = self._line.run(self._connection.fetch(numbered(sql), *values))
            return rows

    def put(self, event: object) -> Message:
        """Put an event into the outbox, in the transaction."""
        with translated():
            (message,) = self._line.run(self._outbox.put(self._connection, event))
            return message

    def close(self) -> None:
        """Disconnect."""
        connection, self._connection = self._connection, None
        if connection is not None:
            self._line.run(terminate(connection))

    async def _start(self) -> None:
        if self._connection is None or self._connection.is_closed():
            self._connection = await connect(self._address)
        try:
            await self._connection.execute(self._begin)
        except LOST:
            self._connection.terminate()
            raise


@dataclass(frozen=True, slots=True)
class AsyncpgHands:
    """Database access for async handlers, through an asyncpg pool."""

    begin: Callable[[], AbstractAsyncContextManager[Any]]

    client = "asyncpg"
    awaits = True

    @staticmethod
    @asynccontextmanager
    async def opened(address: str, local: str) -> AsyncIterator["AsyncpgHands"]:
        """Open a pool; the SQL in `local` runs at the start of each transaction."""
        pool = await asyncpg.create_pool(
            address,
            min_size=0,
            max_size=_AT_ONCE,
            statement_cache_size=0,
            timeout=CONNECT,
            command_timeout=ANSWER,
        )
        transactions = asyncpg_transactions(pool, patience=timedelta(seconds=CONNECT))

        @asynccontextmanager
        async def begin() -> AsyncIterator[Any]:
            async with transactions() as connection:
                await connection.execute(local)
                yield connection

        try:
            yield AsyncpgHands(begin)
        finally:
            pool.terminate()

    async def write(self, connection: Any, writes: Sequence[Write]) -> None:
        """Run the statements in the transaction."""
        for sql, values in writes:
            await connection.execute(numbered(sql), *values)


async def connect(address: str, **settings: Any) -> Any:
    """Return a connection without a prepared statement cache."""
    return await asyncpg.connect(address, timeout=CONNECT, statement_cache_size=0, **settings)


def numbered(sql: str) -> str:
    """Return the statement with `$1`, `$2`, … for its question marks."""
    numbers = count(1)
    return re.sub(r"\?", lambda _: f"${next(numbers)}", sql)


@contextmanager
def translated() -> Iterator[None]:
    """Translate asyncpg errors to `Violated` and `Unusable`."""
    try:
        yield
    except asyncpg.IntegrityConstraintViolationError as error:
        raise Violated(str(error)) from error
    except asyncpg.SyntaxOrAccessError:
        raise
    except (asyncpg.PostgresError, *LOST) as error:
        raise Unusable(f"{type(error).__name__}: {error}") from error
    except NoTransaction as error:
        raise Unusable(error.reason) from error


async def terminate(connection: Any) -> None:
    """Close the connection at once, on its event loop."""
    connection.terminate()
