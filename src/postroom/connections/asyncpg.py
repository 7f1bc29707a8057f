"""Run statements and open transactions on asyncpg connections, pooled or not."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakKeyDictionary

from postroom.connections.asyncpg_release import (
    has_default_reset,
    lend_again,
    may_skip_pool,
    release_without_reset,
)
from postroom.connections.chaining import NO_BACKLOG, Checkout, KeptConnections
from postroom.connections.outages import FAILED, FailedTransaction
from postroom.connections.paramstyle import bind
from postroom.connections.sqlite import CLOSED
from postroom.errors import NoTransaction, SettingsError, StoreUnavailable
from postroom.statement import Statement

if TYPE_CHECKING:
    import asyncpg

_NOT_BEGUN = (
    "the asyncpg connection is not in a transaction, so the message would be committed alone; "
    "use `async with connection.transaction():`"
)
_IN_FAILED_TRANSACTION = "25P02"
_ISOLATION_LEVELS = ("read_uncommitted", "read_committed", "repeatable_read", "serializable")
_ACQUIRE_TIMEOUT = timedelta(seconds=30)
_CLOSE_TIMEOUT = 5.0
"""Timeout in seconds for a rollback or release, after which the connection counts as lost."""


class AsyncpgConnection(Protocol):
    """An open `asyncpg.Connection`, including one from `pool.acquire()`."""

    def is_in_transaction(self) -> bool:
        """Whether a transaction is open."""
        ...

    def is_closed(self) -> bool:
        """Whether the connection was closed or lost."""
        ...

    def execute(self, query: str, *args: Any) -> Awaitable[str]:
        """Run a statement; returns its command tag."""
        ...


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
    chain: bool = True,
    **options: Any,
) -> "Callable[[], AbstractAsyncContextManager[asyncpg.Connection]]":
    """Return a function that opens a transaction on a pooled connection, for `async with`.

    Each `async with begin() as connection:` commits at the end, rolls back on an error, and returns
    the connection to the pool. It raises StoreUnavailable if no connection becomes available within
    `patience`, or if the connection was lost. `options` are passed to `connection.transaction`, for
    example `isolation="serializable"`.

    During a backlog, a consumer's commit also begins the next message's transaction, so `now()` can
    be up to 0.1 s older than otherwise. `chain=False` turns that off, at the cost of a round trip.

    An unopened pool is opened by the first transaction. `pool` may also be a factory, such as
    `lambda: asyncpg.create_pool(...)`. It is called on the event loop that uses the pool, so it can
    be passed at import time, when no loop is running.
    """
    if not callable(pool):
        _require_pool(pool)
    _check_options(chain, options.get("isolation"))
    pools = Pools(pool)
    chained_begin = _begin_sql(options) if chain else None

    def begin() -> PooledTransaction:
        return PooledTransaction(pools, patience, options, chained_begin)

    return begin


def _require_pool(pool: object) -> None:
    if not hasattr(pool, "acquire"):
        raise SettingsError(
            f"asyncpg_transactions needs a pool, not a {type(pool).__name__}; pass "
            "`lambda: asyncpg.create_pool(url)`"
        )


def _check_options(chain: object, isolation: object) -> None:
    """Refuse wrong values at once; in a consumer, their errors would look like an outage."""
    if not isinstance(chain, bool):
        raise SettingsError(f"chain must be True or False, not {chain!r}")
    if isolation and isolation not in _ISOLATION_LEVELS:
        levels = ", ".join(_ISOLATION_LEVELS)
        raise SettingsError(f"isolation must be one of {levels}, not {isolation!r}")


def _begin_sql(options: dict[str, Any]) -> str | None:
    """Return what `connection.transaction` sends; None for options other than `isolation`."""
    if options.keys() - {"isolation"}:
        return None
    isolation = str(options.get("isolation") or "").replace("_", " ")
    return f"BEGIN ISOLATION LEVEL {isolation}" if isolation else "BEGIN"


class PooledTransaction:
    """The block of one transaction, from taking a connection to returning it."""

    def __init__(
        self,
        pools: "Pools",
        patience: timedelta,
        options: dict[str, Any],
        chained_begin: str | None,
    ) -> None:
        """`options` are passed to `connection.transaction`."""
        self.kept: KeptConnections | None = None
        """If set, the pool's reset and the next BEGIN may share the commit's round trip.

        Their failure then looks like a failed commit, so only a consumer sets it: its next attempt
        finds the inbox row.
        """
        self.backlog = NO_BACKLOG
        self._pools = pools
        self._patience = patience
        self._options = options
        self._chained_begin = chained_begin

    async def __aenter__(self) -> Any:
        """Take a connection and begin."""
        checkout = self.kept.take() if self.kept is not None else None
        if checkout is None or not self._may_use(checkout):
            checkout = await self._begin(checkout)
        self._checkout = checkout
        self._bare = _bare(checkout.connection)
        _CHECKED.add(id(self._bare))
        return checkout.connection

    def _may_use(self, checkout: Checkout) -> bool:
        is_open = _bare(checkout.connection) is not None
        is_own = checkout.source is self._pools  # a user's `begin` may choose among several pools
        return is_open and is_own and checkout.has_valid_start(self.backlog)

    async def _begin(self, unusable: Checkout | None) -> Checkout:
        if unusable is not None:
            await release_unused(unusable)
        pool = await self._pools.opened()
        connection = await _acquired(pool, self._patience)
        try:
            transaction = connection.transaction(**self._options)
            await transaction.start()
        except BaseException:
            await _released(pool, connection)
            raise
        return Checkout(self._pools, pool, connection, transaction, time.monotonic())

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """Commit or roll back, and return the connection."""
        _CHECKED.discard(id(self._bare))
        checkout = self._checkout
        pool = checkout.pool
        connection = checkout.connection
        is_returned = False
        try:
            if error is not None:
                await self._roll_back(error)
            elif not self._is_outermost():
                await connection.execute("select 1")  # raises in a failed transaction
                await checkout.transaction.commit()
            elif self.kept is None or not has_default_reset(pool, connection):
                await self._commit()
            elif (
                self._chained_begin
                and self.kept.wants(checkout, self.backlog)
                and may_skip_pool(pool, connection)
            ):
                is_returned = await self._commit_and_chain(self.kept)
            else:
                await self._commit_and_run(self._bare.get_reset_query())
                is_returned = await release_without_reset(connection)
        finally:
            if not is_returned:
                await _released(pool, connection)

    def _is_outermost(self) -> bool:
        bare = _bare(self._checkout.connection)
        # Check the class too: a proxy can expose an attribute that it cannot set.
        return hasattr(type(bare), "_top_xact") and bare._top_xact is self._checkout.transaction  # noqa: SLF001

    async def _commit(self) -> None:
        """Raise FailedTransaction if the server rolled back instead, which asyncpg ignores."""
        self._bare._top_xact = None  # noqa: SLF001 - as the transaction itself does
        if await self._bare.execute("COMMIT") != "COMMIT":
            raise FailedTransaction(FAILED)

    async def _commit_and_chain(self, kept: KeptConnections) -> bool:
        """Return whether the connection is kept."""
        checkout = self._checkout
        checkout.begun_at = time.monotonic()
        # The reset commits by itself, or a rollback of the next message would undo it.
        sql = f"BEGIN; {self._bare.get_reset_query()} COMMIT; {self._chained_begin}"
        kept.committing += 1
        try:
            await self._commit_and_run(sql)
        except (asyncio.CancelledError, TimeoutError):
            self._bare.terminate()  # the server may or may not have begun the next transaction
            raise
        finally:
            kept.committing -= 1
        if _bare(checkout.connection) is None:
            return False  # lost right after the commit
        checkout.connection = lend_again(checkout.connection, checkout.transaction)
        kept.add(checkout)
        return True

    async def _commit_and_run(self, sql: str) -> None:
        """Only the last command tag is returned, so a SELECT detects a failed transaction."""
        self._bare._top_xact = None  # noqa: SLF001 - as the transaction itself does
        try:
            await self._bare.execute(f"SELECT; COMMIT; {sql}")
        except Exception as error:
            if getattr(error, "sqlstate", None) != _IN_FAILED_TRANSACTION:
                raise
            await self._bare.execute("ROLLBACK")
            raise FailedTransaction(FAILED) from None

    async def _roll_back(self, error: BaseException) -> None:
        from asyncpg import InterfaceError, InternalClientError

        is_alive = await _rolled_back(self._checkout.connection, self._checkout.transaction)
        client_errors = InterfaceError | InternalClientError | TimeoutError | NoTransaction
        if not is_alive and isinstance(error, client_errors):
            raise StoreUnavailable("the connection to the database was lost") from error


async def release_unused(checkout: Checkout) -> None:
    """Roll back a chained transaction that no message has used, and return its connection."""
    is_returned = False
    try:
        if await _rolled_back(checkout.connection, checkout.transaction):
            is_returned = await release_without_reset(checkout.connection)
    finally:
        if not is_returned:
            await _released(checkout.pool, checkout.connection)


class Pools:
    """Provides the open pool: the given one, or one per event loop from the given factory."""

    def __init__(self, pool: AsyncpgPool | Callable[[], AsyncpgPool]) -> None:
        self._pool = pool
        self._locks: WeakKeyDictionary[asyncio.AbstractEventLoop, asyncio.Lock]
        self._locks = WeakKeyDictionary()
        self._opened: WeakKeyDictionary[asyncio.AbstractEventLoop, AsyncpgPool]
        self._opened = WeakKeyDictionary()

    async def opened(self) -> AsyncpgPool:
        """Return the pool of the running loop."""
        loop = asyncio.get_running_loop()
        if (pool := self._opened.get(loop)) is not None:
            return pool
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
    if not getattr(pool, "_initialized", True) and not getattr(pool, "_initializing", False):
        for name, value in (("_initsize", 0), ("_loop", loop)):
            if hasattr(pool, name):
                setattr(pool, name, value)
    from asyncpg import InterfaceError

    if hasattr(pool, "__await__"):
        try:
            await pool
        except InterfaceError as error:
            raise StoreUnavailable(f"cannot get a connection from the pool: {error}") from error


async def _acquired(pool: AsyncpgPool, timeout: timedelta) -> Any:
    from asyncpg import InterfaceError

    try:
        # Not the pool's own timeout, which costs a task before Python 3.12.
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
    """Return the connection behind a pool's proxy; None after it was released."""
    return getattr(connection, "_con", connection)


async def _rolled_back(connection: Any, transaction: Any) -> bool:
    """Roll back; return False if the connection was lost."""
    from asyncpg import InterfaceError, InternalClientError, PostgresError

    try:
        if connection.is_closed():
            return False
        async with asyncio.timeout(_CLOSE_TIMEOUT):
            await transaction.rollback()
    except (OSError, InterfaceError, InternalClientError, PostgresError):
        # The pool detaches a lost connection from its proxy, which then rejects every call.
        with suppress(InterfaceError):
            connection.terminate()
        return False
    return True


def _affected(tag: str) -> int:
    """Return the number at the end of a command tag, such as `INSERT 0 3`."""
    count = tag.rpartition(" ")[2]
    return int(count) if count.isdigit() else 0
