"""Run statements and open transactions on psycopg 3 connections, sync and async."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)
from typing import Any, Protocol, cast, overload

from postroom.connections.detect import trusted
from postroom.connections.failures.outages import FAILED, FailedTransaction
from postroom.connections.paramstyle import bind
from postroom.connections.protocols import AsyncPsycopgConnection, PsycopgConnection
from postroom.connections.sqlite import CLOSED
from postroom.errors import NoTransaction, StoreUnavailable
from postroom.store.statement import Statement

IDLE = 0
IN_TRANSACTION = 2
IN_ERROR = 3
UNKNOWN = 4
"""libpq's transaction status codes."""

_NOT_BEGUN = (
    "the psycopg connection is not in a transaction; use `{}`, or "
    "write the business data first, so that the message joins its transaction"
)
_LOST = "the connection to the database was lost"


class PsycopgPool[C: PsycopgConnection](Protocol):
    """A `psycopg_pool.ConnectionPool`, or any object with the same `connection` method."""

    def connection(self) -> AbstractContextManager[C]:
        """Check out a connection for the duration of a block."""
        ...


class AsyncPsycopgPool[A: AsyncPsycopgConnection](Protocol):
    """A `psycopg_pool.AsyncConnectionPool`, or any object with the same `connection` method."""

    def connection(self) -> AbstractAsyncContextManager[A]:
        """Check out a connection for the duration of a block."""
        ...


def run(connection: Any, statement: Statement) -> int:
    """Run the statement, even in pipeline mode; return the number of affected rows."""
    import psycopg

    if not statement.rows:
        return 0
    sql, rows = bind(statement, "pyformat")
    # Not `connection.cursor()`: a custom cursor factory may use other placeholders.
    cursor = psycopg.Cursor(connection)
    if len(rows) == 1:
        cursor.execute(cast("Any", sql), rows[0])
    else:
        cursor.executemany(cast("Any", sql), rows)
    _sync_pipeline(connection)
    return cursor.rowcount


async def run_async(connection: Any, statement: Statement) -> int:
    """Run the statement, even in pipeline mode; return the number of affected rows."""
    import psycopg

    if not statement.rows:
        return 0
    sql, rows = bind(statement, "pyformat")
    cursor = psycopg.AsyncCursor(connection)
    if len(rows) == 1:
        await cursor.execute(cast("Any", sql), rows[0])
    else:
        await cursor.executemany(cast("Any", sql), rows)
    await _sync_pipeline_async(connection)
    return cursor.rowcount


def require(connection: PsycopgConnection) -> None:
    """Raise `NoTransaction` unless a transaction is open and has not failed."""
    _sync_pipeline(connection)
    _check(connection.pgconn, "")


async def require_async(connection: AsyncPsycopgConnection) -> None:
    """Raise `NoTransaction` unless a transaction is open and has not failed."""
    await _sync_pipeline_async(connection)
    _check(connection.pgconn, "async ")


def reported_setting(connection: Any, setting: str) -> str | None:
    """Return a setting as last reported by the server; None in a failed transaction."""
    pgconn = connection.pgconn
    if pgconn.pipeline_status or pgconn.transaction_status not in (IDLE, IN_TRANSACTION):
        return None
    value = pgconn.parameter_status(setting.encode())
    return None if value is None else str(value, "utf-8")


@overload
def psycopg_transactions[C: PsycopgConnection](
    pool: PsycopgPool[C],
) -> Callable[[], AbstractContextManager[C]]: ...


@overload
def psycopg_transactions[A: AsyncPsycopgConnection](
    pool: AsyncPsycopgPool[A],
) -> Callable[[], AbstractAsyncContextManager[A]]: ...


def psycopg_transactions(pool: Any) -> Callable[[], Any]:
    """Return a function that opens a transaction on a pooled connection.

    Each `with begin() as connection:` (`async with` for an async pool) commits at the end, rolls
    back on an error, and returns the connection to the pool. After a connection is lost, the pool
    checks its other connections, so that broken ones are not handed out one by one. An unopened
    pool (`open=False`) is opened by the first transaction.
    """

    def begin() -> Any:
        checkout = pool.connection()
        return (
            _transaction_async(pool, checkout)
            if hasattr(checkout, "__aenter__")
            else _transaction(pool, checkout)
        )

    return trusted(begin)


@contextmanager
def _transaction(pool: Any, checkout: AbstractContextManager[Any]) -> Iterator[Any]:
    from postroom.connections.handlers.session_state import take_change, watching_cursors

    connection: Any = None
    if getattr(pool, "closed", False) is True:
        # Opens a pool that was never opened; a closed pool raises PoolClosed.
        pool.open()
    try:
        with checkout as connection:
            try:
                with (
                    connection.transaction(),
                    _noticing_loss(connection),
                    watching_cursors(connection),
                ):
                    yield connection
                    require(connection)
            finally:
                if take_change(connection):
                    connection.pgconn.finish()  # `close` may only return it to the pool
    finally:
        if connection is not None and connection.broken and hasattr(pool, "check"):
            pool.check()


@asynccontextmanager
async def _transaction_async(
    pool: Any, checkout: AbstractAsyncContextManager[Any]
) -> AsyncIterator[Any]:
    from postroom.connections.handlers.session_state import take_change, watching_cursors

    connection: Any = None
    if getattr(pool, "closed", False) is True:
        await pool.open()
    try:
        async with checkout as connection:
            try:
                async with connection.transaction():
                    with _noticing_loss(connection), watching_cursors(connection):
                        yield connection
                        await require_async(connection)
            finally:
                if take_change(connection):
                    connection.pgconn.finish()
    finally:
        if connection is not None and connection.broken and hasattr(pool, "check"):
            await pool.check()


@contextmanager
def _noticing_loss(connection: Any) -> Iterator[None]:
    try:
        yield
    except NoTransaction as error:
        if connection.broken:
            raise StoreUnavailable(_LOST) from error
        raise


def _sync_pipeline(connection: PsycopgConnection) -> None:
    """Wait for pending pipeline results; until then, status and row counts are unknown."""
    if connection.pgconn.pipeline_status:
        with connection.pipeline():
            pass


async def _sync_pipeline_async(connection: AsyncPsycopgConnection) -> None:
    if connection.pgconn.pipeline_status:
        async with connection.pipeline():
            pass


def _check(pgconn: Any, awaiting: str) -> None:
    status = pgconn.transaction_status
    if status == UNKNOWN:
        raise NoTransaction(CLOSED)
    if status == IN_ERROR:
        raise FailedTransaction(FAILED)
    if status != IN_TRANSACTION:
        opening = f"{awaiting}with connection.transaction():"
        raise NoTransaction(_NOT_BEGUN.format(opening), opening=opening)
