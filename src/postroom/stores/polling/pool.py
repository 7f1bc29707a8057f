"""Manage the connection pool: run short transactions with timeouts, and translate errors."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass

from postroom._internal.tasks import to_its_end
from postroom.connections.failures.outages import too_many_connections, wrong_server
from postroom.errors import StoreError, StoreUnavailable
from postroom.store.lock_holders import LockHolders
from postroom.stores.connecting import AT_LIMIT, Slots, as_connection_error
from postroom.stores.current_server import CurrentServer
from postroom.stores.polling.server import Cause, Connection, Mode, Server, Timeouts
from postroom.stores.polling.transaction import Transaction

type Procedure[T] = Callable[[Transaction], Awaitable[T]]

_TRIES = 5
"""The most tries of a transaction after a deadlock, or on a connection that was already dead."""
SPARE_SECONDS = 10.0
"""How long the pool keeps a connection that it has not needed, unless that is the last."""
_GRACE = 1.0
"""Seconds that the server gets to report its own timeout."""


@dataclass(slots=True)
class _Try:
    reused: bool = False
    committing: bool = False


class Pool:
    """A small connection pool; a connection is reused only after a successful transaction."""

    def __init__(
        self,
        server: Server,
        sql: Mapping[str, str],
        *,
        size: int,
        timeouts: Timeouts,
        now: Callable[[], int | None],
        check: Procedure[None],
        table_locks: Procedure[LockHolders],
    ) -> None:
        """Configure the pool; `check` raises SchemaMismatch unless the tables can be used."""
        self._server = server
        self._errors: tuple[type[Exception], ...] = (TimeoutError, *server.errors)
        self._sql = sql
        self._size = size
        self._timeouts = timeouts
        self._now = now
        self._check = check
        self._table_locks = table_locks
        self._checked = False
        self._current = CurrentServer()
        self._slots: Slots | None = None
        self._idle: list[Connection] = []
        """Replaced when its connections must not be reused, including those now in use."""
        self._exhausted_at = 0.0
        """When all open connections were last in use."""

    async def open(self) -> None:
        """Connect; idempotent."""
        if self._slots is not None:
            return
        self._checked = False
        self._current = CurrentServer()
        try:
            connection = await self._connect()
        except self._errors as error:
            raise self._translate(error) from error
        self._idle.append(connection)
        self._slots = self._slots or Slots(self._size)

    async def close(self) -> None:
        """Wait for running work, and disconnect; idempotent."""
        slots, self._slots = self._slots, None
        if slots is None:
            return
        try:
            with suppress(*self._errors):
                async with asyncio.timeout(self._timeouts.statement.total_seconds()):
                    await slots.wait_until_unused()
                    for connection in self._idle:
                        await connection.close()
        finally:
            self.discard_connections()

    def require_open(self) -> Slots:
        """Raise StoreError unless the pool is open."""
        if self._slots is None:
            raise StoreError(
                "the store is not open: `async with postroom:` opens it, or await store.open()"
            )
        return self._slots

    async def server(self, max_age: float) -> str | None:
        """Return the identity of the server that new connections reach."""
        self.require_open()
        return await self._current.get(max_age, self._try_connection)

    async def _try_connection(self) -> None:
        try:
            await _close(await self._connect())
        except self._errors as error:
            if not too_many_connections(error):
                raise self._translate(error) from error
            # An open connection at least shows a failover behind a proxy.
            identity = await self.run(Mode.WRITE, _identity, checked=False)
            if self._current.update(identity):
                self.discard_connections()

    async def _connect(self) -> Connection:
        """Open a connection; if it reaches a new primary, close those to the old one."""
        with as_connection_error(unless=self._errors):
            connection = await self._server.connect()
            try:
                identity = await self._identify(connection)
            except BaseException:
                connection.abort()
                raise
        if self._current.update(identity):
            self.discard_connections()
        return connection

    async def _identify(self, connection: Connection) -> str | None:
        """Return the identity of the connection's server, or None if that is read-only."""
        timeout = self._timeouts.statement
        transaction = Transaction(connection, self._sql, None, timeout.total_seconds())
        identity: str | None = None
        async with asyncio.timeout(timeout.total_seconds()):
            try:
                # A proxy may send other transactions to a replica.
                await connection.begin(Mode.WRITE, timeout)
                identity = await _identity(transaction)
            except self._server.errors as error:
                if not wrong_server(error):
                    raise
            await connection.commit()
        return identity

    async def run[T](
        self,
        mode: Mode | None,
        procedure: Procedure[T],
        *,
        slow: bool = False,
        checked: bool = True,
    ) -> T:
        """Run the procedure in a transaction, or a single query without one if `mode` is None.

        A cancelled write is done completely or not at all before the cancellation propagates.
        """
        if checked and not self._checked:
            await self._retrying(Mode.READ, self._check, slow=False, checked=False)
            self._checked = True
        work = self._retrying(mode, procedure, slow=slow, checked=checked)
        return await (to_its_end(work) if mode is Mode.WRITE else work)

    async def _retrying[T](
        self, mode: Mode | None, procedure: Procedure[T], *, slow: bool, checked: bool
    ) -> T:
        for left in reversed(range(_TRIES)):
            this = _Try()
            try:
                return await self._transaction(mode, procedure, this, slow=slow)
            except self._errors as error:
                timed_out = isinstance(error, TimeoutError)
                cause = Cause.OTHER if timed_out else self._server.cause(error)
                if timed_out or cause is Cause.LOST:
                    self.discard_connections()
                if cause is Cause.SCHEMA and checked:
                    self._checked = False
                    await self._retrying(Mode.READ, self._check, slow=False, checked=False)
                # A read waits for no row, so a table is locked.
                if cause is Cause.LOCKED and mode in (Mode.READ, None):
                    locks = await self._retrying(None, self._table_locks, slow=False, checked=False)
                    raise StoreUnavailable(locks.table_error(self._server.location)) from error
                stale = cause is Cause.LOST and this.reused and not this.committing
                if not left or not (stale or cause is Cause.CONFLICT):
                    raise self._translate(error) from error
            await asyncio.sleep(random.uniform(0.001, 0.02))  # noqa: S311
        raise AssertionError("unreachable")

    async def _transaction[T](
        self, mode: Mode | None, procedure: Procedure[T], this: _Try, *, slow: bool
    ) -> T:
        timeout = self._timeouts.slow if slow else self._timeouts.statement
        seconds = timeout.total_seconds() + _GRACE
        slots = self.require_open()
        connection, idle = await self._check_out(slots, this, seconds)
        try:
            if not idle:
                self._exhausted_at = time.monotonic()
            try:
                if mode is not None:
                    async with asyncio.timeout(seconds):
                        await connection.begin(mode, timeout)
                result = await procedure(Transaction(connection, self._sql, self._now(), seconds))
                if mode is not None:
                    this.committing = mode is not Mode.READ
                    async with asyncio.timeout(seconds):
                        await connection.commit()
            except BaseException:
                connection.abort()
                raise
            if idle is self._idle:
                idle.append(connection)
            else:
                connection.abort()
            return result
        finally:
            slots.release()

    async def _check_out(
        self, slots: Slots, this: _Try, seconds: float
    ) -> tuple[Connection, list[Connection]]:
        """Take a slot; return a connection, and the list to which it may return."""
        deadline = asyncio.get_running_loop().time() + seconds
        while True:
            await self._acquire(slots, deadline)
            try:
                await self._close_spare()
                idle = self._idle
                this.reused = bool(idle)
                connection = idle.pop() if idle else await self._connect()
            except BaseException as error:
                is_refused = too_many_connections(error)
                if not (is_refused and slots.withhold(has_idle_connection=bool(self._idle))):
                    slots.release()
                    raise
            else:
                return connection, idle

    async def _close_spare(self) -> None:
        if len(self._idle) > 1 and time.monotonic() - self._exhausted_at > SPARE_SECONDS:
            with suppress(*self._errors):
                await _close(self._idle.pop(0))

    async def _acquire(self, slots: Slots, deadline: float) -> None:
        try:
            async with asyncio.timeout_at(deadline):
                await slots.acquire()
        except TimeoutError:
            if slots.is_reduced:
                raise StoreUnavailable(f"{self._server.location}: {AT_LIMIT}") from None
            raise StoreUnavailable(
                f"{self._server.location}: timed out waiting for one of the store's {self._size} "
                "connections; if the server is healthy, raise `connections` in the URL"
            ) from None

    def discard_connections(self) -> None:
        """Close the idle connections."""
        idle, self._idle = self._idle, []
        for connection in idle:
            connection.abort()

    def _translate(self, error: Exception) -> StoreError:
        if isinstance(error, TimeoutError):
            location = self._server.location
            return StoreUnavailable(f"{location}: timed out; is the server up and reachable?")
        return self._server.translate(error)


async def _identity(tx: Transaction) -> str | None:
    return None if await tx.connection.is_read_only() else await tx.value("server")


async def _close(connection: Connection) -> None:
    try:
        async with asyncio.timeout(_GRACE):
            await connection.close()
    except BaseException:
        connection.abort()
        raise
