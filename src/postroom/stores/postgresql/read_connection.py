"""Run the most frequent reads as prepared statements on a dedicated connection.

It is used only without a pooler. The listener uses the same connection.
"""

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from asyncpg import InsufficientPrivilegeError

from postroom.connections.failures.sqlstates import sqlstate
from postroom.errors import StoreError
from postroom.stores.postgresql import own_session
from postroom.stores.postgresql.database import Database, Procedure
from postroom.stores.postgresql.errors import CLIENT_ERRORS
from postroom.stores.postgresql.transaction import Transaction

PAUSE = 10.0
"""Seconds between attempts to open the connection."""
_OPEN_TIMEOUT = 5.0
"""The timeout for opening the connection, in seconds; less than `PAUSE`."""
_LOCK_TIMEOUT = 0.005
"""Seconds that a read waits for another; the pool would cost it about as much."""
_CANCELLED = "57014"


class ReadConnection:
    """A dedicated read connection outside the pool.

    Its settings and prepared statements are session state, so it is used only if no pooler shares
    the session. If it fails, reads fall back to the pool.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._connection: Any = None
        self._statements: dict[str, Any] = {}
        self.lock = asyncio.Lock()
        """Held while the connection is in use."""
        self._opening: asyncio.Task[None] | None = None
        self._try_at = 0.0
        self._closed = False

    @property
    def ready(self) -> bool:
        """Whether the dedicated connection is open."""
        return self._connection is not None

    @property
    def _timeout(self) -> float:
        return self._database.timeouts.statement.total_seconds() + 1

    async def read[T](self, procedure: Procedure[T]) -> T:
        """Run `procedure` and return its result; it may run outside a transaction."""
        if self.ready and self._database.checked and await self._try_lock():
            try:
                if self.ready:
                    tx = self._wrap(self._connection, self._timeout, self._statements)
                    return await procedure(tx)
            except CLIENT_ERRORS as error:
                self.drop()
                if isinstance(error, TimeoutError) or sqlstate(error) == _CANCELLED:
                    # A retry through the pool would take just as long.
                    raise await self._database.store_error(error) from error
            except BaseException:
                self.drop()
                raise
            finally:
                self.lock.release()
        return await self._database.read(procedure)

    def _wrap(
        self, connection: Any, timeout: float, prepared: dict[str, Any] | None = None
    ) -> Transaction:
        return Transaction(connection, self._database.sql, self._database.now(), timeout, prepared)

    async def _try_lock(self) -> bool:
        if not self.lock.locked():
            return await self.lock.acquire()
        try:
            async with asyncio.timeout(_LOCK_TIMEOUT):
                return await self.lock.acquire()
        except TimeoutError:
            return False

    async def query_once(self, query: str, values: Mapping[str, object]) -> Sequence[Any]:
        """Run a query on the server's views; a refusal leaves the connection open."""

        async def run(tx: Transaction) -> Sequence[Any] | None:
            with suppress(InsufficientPrivilegeError):
                return await tx.rows(query, **values)
            return None

        rows = await self.read(run) if self.ready else None
        return await self._database.query_once(query, values) if rows is None else rows

    async def connection(self) -> Any:
        """Return the connection once a running attempt to open it has ended, or None."""
        if self._opening is not None and not self._opening.done():
            await asyncio.wait([self._opening])
        return self._connection

    def open(self) -> None:
        """Start connecting in the background if an attempt is due; reads use the pool meanwhile."""
        under_way = self._opening is not None and not self._opening.done()
        if self.ready or under_way or self._closed or time.monotonic() < self._try_at:
            return
        self._try_at = time.monotonic() + PAUSE
        self._opening = asyncio.ensure_future(self._open())

    async def _open(self) -> None:
        with suppress(StoreError, *CLIENT_ERRORS):
            async with asyncio.timeout(_OPEN_TIMEOUT):
                await self._prepare(await self._database.connect_initialized())

    async def _prepare(self, connection: Any) -> None:
        try:
            tx = self._wrap(connection, self._database.timeouts.statement.total_seconds())
            if not await own_session.is_direct(tx):
                # Behind a pooler, which will not change, so never try again.
                self._closed = True
                return
            pool_server = await self._database.read(lambda pooled: pooled.rows("identity"))
            if await tx.rows("identity") != pool_server:
                return  # a standby or an old primary would show no new rows, and cause no error
            await own_session.configure(tx, self._database.timeouts.statement)
            self._statements = {}
            self._database.watch(connection)
            self._connection, connection = connection, None
        finally:
            if connection is not None:
                connection.terminate()

    def drop(self) -> None:
        """Close the connection or cancel the attempt; a later `open` reconnects."""
        if self._opening is not None:
            self._opening.cancel()
        connection, self._connection = self._connection, None
        if connection is not None:
            with suppress(*CLIENT_ERRORS):
                connection.terminate()

    async def close(self) -> None:
        """Close the connection permanently."""
        self._closed = True
        self.drop()
        if self._opening is not None:
            await asyncio.wait([self._opening])
