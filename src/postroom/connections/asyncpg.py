"""Run statements and open transactions on asyncpg connections, pooled or not.

After each transaction, the pool resets the connection's settings, advisory locks, LISTEN and
cursors. Temporary tables and SET ROLE would survive the reset, so a handler's connection is then
closed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Protocol

from postroom.connections.detect import trusted, unwrapped
from postroom.connections.failures.outages import FAILED, FailedTransaction
from postroom.connections.handlers.session_state import take_change, watch_roles
from postroom.connections.paramstyle import bind
from postroom.connections.protocols import AsyncpgConnection
from postroom.connections.sqlite import CLOSED
from postroom.errors import NoTransaction, SettingsError, StoreUnavailable
from postroom.store.statement import Statement

if TYPE_CHECKING:
    import asyncpg

_NOT_BEGUN = (
    "the asyncpg connection is not in a transaction, so the message would be committed alone; "
    "use `async with connection.transaction():`"
)
_TRANSACTION_OPTIONS = ("isolation", "readonly", "deferrable")
_ISOLATION_LEVELS = ("read_uncommitted", "read_committed", "repeatable_read", "serializable")
_ACQUIRE_TIMEOUT = timedelta(seconds=30)
_CLOSE_TIMEOUT = 5.0
"""Timeout in seconds for a rollback or release, after which the connection counts as lost."""


_CHECKED: set[int] = set()
"""The `id` of each connection in a transaction whose commit will be checked."""


class AsyncpgPool(Protocol):
    """An `asyncpg.Pool`."""

    def __await__(self) -> Generator[Any, Any, Any]:
        """Open the pool; does nothing if it is already open or closed."""
        ...

    def acquire(self, *, timeout: float | None = None) -> Awaitable[Any]:
        """Return a connection once one is free."""
        ...

    def release(self, connection: Any, *, timeout: float | None = None) -> Awaitable[None]:
        """Return a connection to the pool."""
        ...


async def run(connection: AsyncpgConnection, statement: Statement) -> int:
    """Run the statement once for each row; return the number of affected rows."""
    sql, rows = bind(statement, "numeric_dollar")
    if len(rows) == 1:
        return _affected(await connection.execute(sql, *rows[0]))
    tags = [await connection.execute(sql, *row) for row in rows]
    return sum(_affected(tag) for tag in tags)


async def require(connection: AsyncpgConnection) -> None:
    """Raise `NoTransaction` unless a transaction is open.

    asyncpg cannot detect a failed transaction without running a statement.
    """
    connection = _bare(connection) or connection  # the proxy doubles the cost of each call
    try:
        # `is_in_transaction` raises on a terminated connection.
        closed = connection.is_closed()
        begun = not closed and connection.is_in_transaction()
    except Exception as error:
        # Imported only on failure, because the import costs more than both checks.
        from asyncpg import InterfaceError

        if not isinstance(error, InterfaceError):
            raise
        raise NoTransaction(
            "the connection was returned to its pool, or lost; put the message before that"
        ) from error
    if closed:
        raise NoTransaction(CLOSED)
    if not begun:
        raise NoTransaction(_NOT_BEGUN, opening="async with connection.transaction():")


def reported_setting(connection: Any, setting: str) -> str | None:
    """Return the last value of a setting reported by the server; None outside of a transaction.

    asyncpg cannot distinguish a failed transaction from a healthy one, so the result is also None
    unless the commit will be checked.
    """
    bare = _bare(connection)
    if id(bare) not in _CHECKED or not bare.is_in_transaction():
        return None
    return getattr(bare.get_settings(), setting, None)


@contextmanager
def checked_commit(connection: object) -> Iterator[None]:
    """Let `reported_setting` trust the transaction, because the caller looks up its commit."""
    bare = _bare(connection)
    _CHECKED.add(id(bare))
    try:
        yield
    finally:
        _CHECKED.discard(id(bare))


def asyncpg_transactions(
    pool: AsyncpgPool | Callable[[], AsyncpgPool],
    *,
    patience: timedelta = _ACQUIRE_TIMEOUT,
    **options: Any,
) -> Callable[[], AbstractAsyncContextManager[asyncpg.Connection]]:
    """Return a function that opens a transaction on a pooled connection, for `async with`.

    Each `async with begin() as connection:` commits at the end, rolls back on an error, and returns
    the connection to the pool. It raises StoreUnavailable if no connection becomes available within
    `patience`, or if the connection was lost. `options` are passed to `connection.transaction`, for
    example `isolation="serializable"`.

    An unopened pool is opened by the first transaction. `pool` may also be a factory, such as
    `lambda: asyncpg.create_pool(...)`. It is called on the event loop that uses the pool, so it can
    be passed at import time, when no loop is running.
    """
    if not callable(pool):
        _require_pool(pool)
    _check_options(options)
    pools = Pools(pool)

    def begin() -> PooledTransaction:
        return PooledTransaction(pools, patience, options)

    return trusted(begin)


def _require_pool(pool: object) -> None:
    if not hasattr(pool, "acquire"):
        raise SettingsError(
            f"asyncpg_transactions needs a pool, not a {type(pool).__name__}; pass "
            "`lambda: asyncpg.create_pool(url)`"
        )


def _check_options(options: dict[str, Any]) -> None:
    """Refuse wrong options at once; in a consumer, their errors would look like an outage."""
    if unknown := sorted(options.keys() - _TRANSACTION_OPTIONS):
        known = ", ".join(("patience", *_TRANSACTION_OPTIONS))
        raise SettingsError(f"asyncpg_transactions has no option {unknown[0]!r}; it takes {known}")
    isolation = options.get("isolation")
    if isolation and isolation not in _ISOLATION_LEVELS:
        levels = ", ".join(_ISOLATION_LEVELS)
        raise SettingsError(f"isolation must be one of {levels}, not {isolation!r}")


class PooledTransaction:
    """The block of one transaction, from taking a connection to returning it."""

    def __init__(self, pools: Pools, patience: timedelta, options: dict[str, Any]) -> None:
        """`options` are passed to `connection.transaction`."""
        self._pools = pools
        self._patience = patience
        self._options = options

    async def __aenter__(self) -> Any:
        """Take a connection and begin."""
        self._pool = await self._pools.opened()
        self._connection = connection = await _acquired(self._pool, self._patience)
        try:
            self._transaction = connection.transaction(**self._options)
            await self._transaction.start()
        except BaseException:
            await _released(self._pool, connection)
            raise
        self._bare = _bare(connection)
        watch_roles(self._bare)
        _CHECKED.add(id(self._bare))
        return connection

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """Commit or roll back, and return the connection."""
        _CHECKED.discard(id(self._bare))
        try:
            if error is None:
                await self._commit()
            else:
                await self._roll_back(error)
        finally:
            if take_change(self._bare):
                self._bare.terminate()
            await _released(self._pool, self._connection)

    async def _commit(self) -> None:
        """Raise if the server would roll back instead, which asyncpg ignores."""
        bare = _bare(self._connection)
        if bare is not None and bare._top_xact is self._transaction:  # noqa: SLF001
            # `transaction.commit` hides the command tag, so it needs one more round trip.
            bare._top_xact = None  # noqa: SLF001 - as the transaction itself does
            if await bare.execute("COMMIT") != "COMMIT":
                raise FailedTransaction(FAILED)
        else:  # a savepoint in a test's transaction, or a lost connection
            await self._connection.execute("select 1")  # raises in a failed transaction
            await self._transaction.commit()

    async def _roll_back(self, error: BaseException) -> None:
        from asyncpg import InterfaceError, InternalClientError

        is_alive = await _rolled_back(self._connection, self._transaction)
        client_errors = InterfaceError | InternalClientError | TimeoutError | NoTransaction
        if not is_alive and isinstance(error, client_errors):
            raise StoreUnavailable("the connection to the database was lost") from error


class Pools:
    """Provides the open pool: the given one, or one per event loop from the given factory."""

    def __init__(self, pool: AsyncpgPool | Callable[[], AsyncpgPool]) -> None:
        self._pool = pool
        self._locks: dict[asyncio.AbstractEventLoop, asyncio.Lock] = {}
        self._opened: dict[asyncio.AbstractEventLoop, AsyncpgPool] = {}

    async def opened(self) -> AsyncpgPool:
        """Return the pool of the running loop."""
        loop = asyncio.get_running_loop()
        if (pool := self._opened.get(loop)) is not None:
            return pool
        # A pool refers to its loop, so a weak key would keep its connections open for ever.
        for ended in [other for other in list(self._locks) if other.is_closed()]:
            self._locks.pop(ended, None)
            self._opened.pop(ended, None)
        async with self._locks.setdefault(loop, asyncio.Lock()):
            if (pool := self._opened.get(loop)) is None:
                pool = self._pool() if callable(self._pool) else self._pool
                _require_pool(pool)
                await _open(pool, loop)
                self._opened[loop] = pool
            return pool


async def _open(pool: Any, loop: asyncio.AbstractEventLoop) -> None:
    """Open an unopened pool without connecting.

    By default, asyncpg closes the pool permanently if the first connection fails, and binds it to
    the loop that was current at its creation. Its public API sets both only in the constructor.
    """
    from asyncpg import InterfaceError, Pool

    is_asyncpgs = isinstance(pool, Pool)
    if is_asyncpgs and not (pool._initialized or pool._initializing):  # noqa: SLF001
        pool._initsize, pool._loop = 0, loop  # noqa: SLF001
    if hasattr(pool, "__await__"):
        try:
            await pool
        except InterfaceError as error:
            raise StoreUnavailable(f"cannot get a connection from the pool: {error}") from error


async def _acquired(pool: AsyncpgPool, timeout: timedelta) -> Any:
    from asyncpg import InterfaceError

    try:
        async with asyncio.timeout(timeout.total_seconds()):
            return await pool.acquire()
    except TimeoutError as error:
        raise StoreUnavailable(
            f"the pool had no free connection within {timeout.total_seconds():g} s"
        ) from error
    except (OSError, InterfaceError) as error:
        raise StoreUnavailable(f"cannot get a connection from the pool: {error}") from error


async def _released(pool: AsyncpgPool, connection: Any) -> None:
    from asyncpg import InterfaceError, InternalClientError, PostgresError

    # The transaction has ended, so errors from a lost connection no longer matter.
    with suppress(OSError, InterfaceError, InternalClientError, PostgresError):
        await pool.release(connection, timeout=_CLOSE_TIMEOUT)


def _bare(connection: Any) -> Any:
    """Return the connection behind any proxies; None after it was returned to its pool."""
    connection = unwrapped(connection)
    return getattr(connection, "_con", connection)  # only a pool's proxy has it


async def _rolled_back(connection: Any, transaction: Any) -> bool:
    """Roll back; return False if the connection was lost."""
    from asyncpg import InterfaceError, InternalClientError, PostgresError

    try:
        if connection.is_closed():
            return False
        async with asyncio.timeout(_CLOSE_TIMEOUT):
            await transaction.rollback()
    except OSError, InterfaceError, InternalClientError, PostgresError:
        # The pool detaches a lost connection from its proxy, which then rejects every call.
        with suppress(InterfaceError):
            connection.terminate()
        return False
    return True


def _affected(tag: str) -> int:
    """Return the number at the end of a command tag, such as `INSERT 0 3`."""
    count = tag.rpartition(" ")[2]
    return int(count) if count.isdigit() else 0
