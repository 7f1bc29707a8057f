"""Run statements on SQLAlchemy's Connection and Session, and their async counterparts."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any

from sqlalchemy import Connection, Engine, QueuePool, event
from sqlalchemy.exc import InvalidRequestError, MissingGreenlet, UnboundExecutionError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import greenlet_spawn

from postroom.connections import psycopg, psycopg2
from postroom.connections.captures import SERVICE_COMMITS
from postroom.connections.failures.outages import (
    FAILED,
    FailedTransaction,
    code_of,
    lost_savepoint,
    note_origin,
)
from postroom.connections.failures.sqlstates import IN_FAILED_TRANSACTION
from postroom.connections.idle import PoolKind, handler_pools
from postroom.connections.paramstyle import bind
from postroom.connections.psycopg import IN_ERROR, IN_TRANSACTION
from postroom.connections.savepoints import ENDED
from postroom.connections.sqlalchemy import sessions
from postroom.connections.sqlalchemy import steps as sqlalchemy_steps
from postroom.errors import NoTransaction, PutRefused
from postroom.store.statement import Statement

Caller = Connection | Session | scoped_session[Any]
AsyncCaller = AsyncConnection | AsyncSession | async_scoped_session[Any]

_SAVEPOINT = (
    "the message would be inside a savepoint of an SQLite engine that does not emit BEGIN: "
    "releasing the savepoint commits at once, and a later rollback cannot undo it. Call "
    "postroom.connections.sqlalchemy.begin_immediately(engine) once, after creating the engine"
    " (or create it with connect_args={'autocommit': False})"
)
_AUTOCOMMIT = (
    "the connection is in AUTOCOMMIT mode, so the message would be committed alone; use a "
    "connection with a real isolation level"
)

_OPTIONS = {"preserve_rowcount": True, sessions.INTERNAL: True}
_AFTER_QUEUED = {"insert", "cancel", "move", "overdue"}
"""The statements that must see the messages that were put before them."""
_STORES = {"mariadb": "mysql"}
"""The dialects whose store has another name."""
_PSYCOPG2_BEGUN = 2
"""`psycopg2.extensions.STATUS_BEGIN`."""
_ENDED = (
    "the transaction was ended by raw SQL, bypassing SQLAlchemy, so the message would be "
    "committed alone; end it with commit() or rollback() of the session or the connection, and "
    "begin another"
)
NO_SESSION_TRANSACTION = (
    "the session has no open transaction (it is new, committed, rolled back or closed); "
    f"add the business data first, or use `with session.begin():`. {SERVICE_COMMITS}"
)


def run(caller: Caller, statement: Statement) -> int:
    """Run the statement in the caller's transaction.

    A session with `autoflush` is flushed first, as before a query. The message row is then written
    after the business rows, which keeps a key in order when two transactions contend for it. Use
    `with session.no_autoflush:` to leave pending objects unflushed.
    """
    if not statement.rows:
        return 0
    autoflush(caller)
    connection = _connection(caller)
    if statement.name in _AFTER_QUEUED and (write := sessions.queued_writes.get(connection)):
        write()
    if statement.sensitive and connection._echo:  # noqa: SLF001
        return _run_unlogged(connection, statement)
    if connection.dialect.name in sqlalchemy_steps.DRIVERS:
        return sqlalchemy_steps.run(connection, statement)
    if len(statement.rows) == 1:
        return _execute(connection, statement)
    begin_on_sqlite(connection)
    with connection.begin_nested():
        return _execute(connection, statement)


def begin_on_sqlite(connection: Connection) -> None:
    """Emit the BEGIN that SQLite's drivers defer, and leave out before a savepoint."""
    if connection.dialect.name == "sqlite" and not _in_transaction(connection):
        connection.exec_driver_sql("BEGIN")


def begin_writing_on_sqlite(connection: Connection) -> None:
    """Begin with SQLite's write lock, which a transaction may fail to get after it has read."""
    if connection.dialect.name == "sqlite" and not _in_transaction(connection):
        require(connection)  # a driver in autocommit mode may ignore the commit
        connection.exec_driver_sql("BEGIN IMMEDIATE")


def _run_unlogged(connection: Connection, statement: Statement) -> int:
    """Keep the statement out of the engine's log, which shows parameters."""
    vars(connection)["_echo"] = False
    try:
        return run(connection, statement)
    finally:
        vars(connection)["_echo"] = True


def autoflush(caller: Caller) -> None:
    """Write a session's pending changes, as a query would."""
    caller = caller() if isinstance(caller, scoped_session) else caller
    if isinstance(caller, Session) and caller.autoflush and not caller._flushing:  # noqa: SLF001
        try:
            caller.flush()
        except Exception as error:
            note_origin(error, is_ours=False)
            raise


def flush_for_check(caller: Caller) -> bool:
    """Flush as a query would; return whether a failed transaction would have been noticed.

    asyncpg does not show that a transaction has failed, but its next write raises.
    """
    caller = caller() if isinstance(caller, scoped_session) else caller
    if _connection(caller).dialect.driver != "asyncpg":
        autoflush(caller)
        return True
    has_writes = _will_write(caller)
    autoflush(caller)
    return has_writes and len(_opened(caller)) == 1  # or they may have used another connection


def _will_write(caller: Connection | Session) -> bool:
    if not isinstance(caller, Session) or not caller.autoflush:
        return False
    return bool(caller.new or caller.deleted) or any(map(caller.is_modified, caller.dirty))


def require(caller: Caller) -> None:
    """Raise `NoTransaction`, with a suggested fix, unless a usable transaction is open."""
    connection = _connection(caller)
    transaction = connection.get_nested_transaction() or connection.get_transaction()
    if transaction is None:
        raise NoTransaction(
            "the connection has no open transaction; use `with engine.begin() as connection:` "
            "or call connection.begin() before the first write",
            opening="with engine.begin() as connection:",
        )
    if not transaction.is_active or connection.invalidated:
        raise FailedTransaction(
            "the transaction has ended or failed; roll it back and begin another"
        )
    if connection.get_execution_options().get("isolation_level") == "AUTOCOMMIT":
        raise NoTransaction(_AUTOCOMMIT)
    if connection.dialect.name == "sqlite":
        _require_sqlite(connection)
    elif connection.dialect.name == "postgresql":
        _require_postgresql(connection)
    elif connection.dialect.name in sqlalchemy_steps.DRIVERS:
        _require_steps(connection)


@contextmanager
def savepoint(caller: Caller) -> Iterator[None]:
    """Roll back only the block's changes if it raises.

    A session's pending changes are flushed first, so they survive the rollback.
    """
    first = _FirstError()
    with first.raised(), caller.begin_nested(), first.noted():
        yield
        _require_healthy(caller)


async def run_async(caller: AsyncCaller, statement: Statement) -> int:
    """Run the statement in the caller's transaction, as `run` does."""
    return await _joined(caller).run_sync(run, statement)


async def flush_for_check_async(caller: AsyncCaller) -> bool:
    """The async form of `flush_for_check`."""
    return await _joined(caller).run_sync(flush_for_check)


async def require_async(caller: AsyncCaller) -> None:
    """Raise `NoTransaction`, with a suggested fix, unless a usable transaction is open."""
    connection = _connected_to_postgresql(caller)
    try:
        if connection is None:
            await _joined(caller).run_sync(require)
        else:
            require(connection)  # needs no I/O, and so no greenlet
    except NoTransaction as error:
        if error.opening is None:
            raise
        advice = error.reason.replace("`with", "`async with")
        raise NoTransaction(advice, opening=f"async {error.opening}") from None


@asynccontextmanager
async def savepoint_async(caller: AsyncCaller) -> AsyncIterator[None]:
    """Roll back only the block's changes if it raises, as `savepoint` does."""
    first = _FirstError()
    with first.raised():
        async with caller.begin_nested():
            with first.noted():
                yield
                await _joined(caller).run_sync(_require_healthy)


class _FirstError:
    """Raises a deadlock's own error, not that of the rollback to a savepoint that it removed."""

    _error: BaseException | None = None

    @contextmanager
    def noted(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._error = error
            raise

    @contextmanager
    def raised(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if self._error is None or self._error is error or not lost_savepoint(error):
                raise
            self._error.add_note(ENDED)
            raise self._error from self._error.__cause__


def reported_setting(caller: Caller, setting: str) -> str | None:
    """Return a setting as last reported by the server, if the underlying driver exposes it.

    Returns None outside of a healthy transaction, and with asyncpg, which cannot detect a failed
    one.
    """
    caller = caller() if isinstance(caller, scoped_session) else caller
    if not caller.in_transaction():
        return None
    connection = _connection(caller)
    if connection.dialect.name != "postgresql":
        return None
    driver: Any = connection.connection.driver_connection
    if hasattr(driver, "pgconn"):
        return psycopg.reported_setting(driver, setting)
    return (
        psycopg2.reported_setting(driver, setting)
        if hasattr(driver, "get_parameter_status")
        else None
    )


def reported_setting_async(caller: AsyncCaller, setting: str) -> str | None:
    """Return a setting as last reported by the server, without I/O.

    asyncpg also has a value in a failed transaction, which `flush_for_check` must rule out.
    """
    connection = joined_connection(caller)
    if connection is None or connection.closed or connection.invalidated:
        return None
    if connection.dialect.driver != "asyncpg":
        return reported_setting(connection, setting)
    driver: Any = connection.connection.driver_connection
    return None if driver.is_closed() else getattr(driver.get_settings(), setting, None)


def database(cls: type[Caller | AsyncCaller]) -> Callable[[Any], str]:
    """Return a function that gets the dialect name of a connection or session of this class.

    The name is empty for a session with several engines and no default.
    """
    # Decided once per class: every put needs it, and `isinstance` costs more than the lookup.
    return _dialect if issubclass(cls, Connection | AsyncConnection) else _dialect_of_session


def driver_connections(caller: Caller | AsyncCaller) -> list[Any]:
    """Return the open DB-API connections behind a connection or session."""
    opened = _opened(caller)
    return [
        one.connection.driver_connection for one in opened if not (one.closed or one.invalidated)
    ]


def detach(caller: Caller) -> None:
    """Let the pool replace the caller's connections, which close when the caller is done."""
    for connection in _opened(caller):
        if isinstance(connection.engine.pool, QueuePool):
            connection.detach()


def release_when_idle(engine: Engine) -> None:
    """Let an idle worker empty the engine's pool; call it where the engine is in use."""
    # Closing a connection to an embedded database may delete that database.
    has_server = engine.dialect.name in ("postgresql", *sqlalchemy_steps.DRIVERS)
    if not has_server or engine in handler_pools.kinds:
        return
    loop = asyncio.get_running_loop() if engine.dialect.is_async else None

    def count_idle(engine: Engine) -> int:
        can_close = loop in (None, asyncio.get_running_loop())
        return engine.pool.checkedin() if can_close and isinstance(engine.pool, QueuePool) else 0

    handler_pools.kinds[engine] = PoolKind(count_idle, _dispose)


async def _dispose(engine: Engine) -> None:
    if engine.dialect.is_async:
        await greenlet_spawn(engine.dispose)
    else:
        await asyncio.to_thread(engine.dispose)


def joined_connection(caller: Caller | AsyncCaller) -> Connection | None:
    """Return the connection on which a statement has just run; None if a session has several."""
    opened = _opened(caller)
    return opened.pop() if len(opened) == 1 else None


def begin_immediately[EngineType: Engine | AsyncEngine](engine: EngineType) -> EngineType:
    """Make every transaction of an SQLite engine begin with BEGIN IMMEDIATE; return the engine.

    Otherwise the driver defers BEGIN until the first write. A savepoint opened before that commits
    when it is released, and of two transactions that read and then write, one fails.

    Call it once, before the engine is used. Raises ValueError if the engine is not for SQLite.
    """
    target = engine.sync_engine if isinstance(engine, AsyncEngine) else engine
    if target.dialect.name != "sqlite":
        raise ValueError(
            f"begin_immediately is for SQLite only, and this engine is for {target.dialect.name}: "
            "leave the call out"
        )

    @event.listens_for(target, "begin")
    def begin(connection: Connection) -> None:
        if connection.get_execution_options().get("isolation_level") == "AUTOCOMMIT":
            return
        driver: Any = connection.connection.dbapi_connection
        if driver.isolation_level is not None:
            driver.isolation_level = None
        if not _in_transaction(connection):
            connection.exec_driver_sql("BEGIN IMMEDIATE")

    return engine


def _dialect(caller: Connection | AsyncConnection) -> str:
    return _STORES.get(caller.dialect.name, caller.dialect.name)


def _dialect_of_session(caller: Any) -> str:
    # The wrappers pass arguments that a custom `get_bind` may not take.
    session = caller() if callable(caller) else caller
    try:
        name: str = getattr(session, "sync_session", session).get_bind().dialect.name
    except Exception:  # noqa: BLE001 - a router may need a mapper; joining reports that
        return ""
    return _STORES.get(name, name)


def check_after_listeners(caller: Caller | AsyncCaller) -> list[Callable[[], None]]:
    """Fail the commit if a `before_commit` listener has swallowed an error that prevents it.

    The server would roll back without an error. Returns the functions that remove the checks.
    """
    session = sessions.sync_target(caller)
    if not (isinstance(session, Session) and sessions.has_commit_listener(session)):
        return []
    return [
        sessions.check_commit(connection, partial(_require_committable, connection))
        for connection in sessions.joined_connections(session)
    ]


def _require_committable(connection: Connection) -> None:
    try:
        _require_healthy(connection)
    except Exception as error:
        if code_of(error) == IN_FAILED_TRANSACTION:
            raise FailedTransaction(
                "a before_commit listener continued after a failed statement, so nothing can be "
                "committed; let it raise the error, or run that statement in a savepoint"
            ) from error
        raise


def _require_healthy(caller: Caller) -> None:
    """Raise if a failed statement has ruined the transaction and was not rolled back.

    Releasing the savepoint would raise it too, but SQLAlchemy would then consider it released.
    """
    connection = _connection(caller)
    if connection.dialect.name == "postgresql":
        connection.exec_driver_sql("select 1").close()
    elif connection.dialect.name in sqlalchemy_steps.DRIVERS:
        _require_steps(connection)


def _execute(connection: Connection, statement: Statement) -> int:
    # The SQLite drivers accept `:name` parameters regardless of the dialect's paramstyle.
    style = "named" if connection.dialect.name == "sqlite" else connection.dialect.paramstyle
    sql, rows = bind(statement, style)
    result = connection.exec_driver_sql(sql, rows, execution_options=_OPTIONS)
    return result.rowcount


def _opened(caller: Caller | AsyncCaller) -> set[Connection]:
    target = sessions.sync_target(caller)
    if isinstance(target, Session):
        return sessions.connections_of(target)
    return set() if target is None else {target}  # an async connection may not have started


def _connection(caller: Caller) -> Connection:
    caller = caller() if isinstance(caller, scoped_session) else caller
    if isinstance(caller, Connection):
        if caller.closed:
            raise NoTransaction("the connection is closed; put the message before closing it")
        return caller
    if (connection := sessions.joined_before(caller)) is not None:
        return connection
    if not caller.in_transaction() and caller in sessions.outer_transactions:
        caller.begin()
    if not caller.in_transaction():
        raise NoTransaction(NO_SESSION_TRANSACTION, opening="with session.begin():")
    try:
        return sessions.join(caller, {})
    except UnboundExecutionError as error:
        raise PutRefused(sessions.UNBOUND) from error
    except InvalidRequestError as error:
        raise FailedTransaction(
            "the session's transaction has failed or ended; roll it back and begin another"
        ) from error


def _joined(caller: AsyncCaller) -> AsyncConnection | AsyncSession:
    if isinstance(caller, async_scoped_session):
        session: AsyncSession = caller()
        return session
    return caller


def _connected_to_postgresql(caller: AsyncCaller) -> Connection | None:
    """Return the caller's connection if PostgreSQL has begun its transaction."""
    target = sessions.sync_target(caller)
    connection = sessions.joined_before(target) if isinstance(target, Session) else target
    if connection is None or connection.closed or connection.invalidated:
        return None
    if connection.dialect.name != "postgresql":
        return None
    has_begun = _status(connection.connection.driver_connection) == IN_TRANSACTION
    return connection if has_begun else None


def _require_sqlite(connection: Connection) -> None:
    driver: Any = connection.connection.driver_connection
    if connection in sessions.savepoint_connections and driver.in_transaction:
        return
    autocommit = _autocommit(connection)
    if autocommit is False:
        return
    nested = connection.in_nested_transaction()
    if autocommit is not True and driver.isolation_level is not None:
        # The driver begins before the first write, so a savepoint may have come first.
        if nested:
            raise NoTransaction(_SAVEPOINT)
        return
    if not driver.in_transaction:
        raise NoTransaction(_AUTOCOMMIT)
    if nested and not connection.dispatch.begin:
        raise NoTransaction(_SAVEPOINT)


def _require_steps(connection: Connection) -> None:
    if not sqlalchemy_steps.in_transaction(connection):
        raise NoTransaction(_AUTOCOMMIT)


def _require_postgresql(connection: Connection) -> None:
    pooled = connection.connection
    adapted: Any = pooled.dbapi_connection
    status = _status(pooled.driver_connection)
    if status == IN_TRANSACTION:
        return
    # Without autocommit, the driver sends BEGIN before the first statement.
    if adapted.autocommit:
        raise NoTransaction(_AUTOCOMMIT)
    if status == IN_ERROR:
        raise FailedTransaction(FAILED)
    if _has_begun(connection, adapted):
        # Ended by raw SQL: the driver will not send BEGIN again, so later writes would autocommit.
        raise NoTransaction(_ENDED)


def _has_begun(connection: Connection, adapted: Any) -> bool:
    """Return whether the driver considers a transaction open, as far as that can be checked."""
    driver: Any = connection.connection.driver_connection
    if hasattr(driver, "get_transaction_status"):
        return bool(driver.status == _PSYCOPG2_BEGUN)
    return hasattr(driver, "is_in_transaction") and adapted._transaction is not None  # noqa: SLF001


def _status(driver: Any) -> int | None:
    """Return the transaction status from libpq or asyncpg; None if neither reports one."""
    if hasattr(driver, "pgconn"):
        return int(driver.pgconn.transaction_status)
    if hasattr(driver, "get_transaction_status"):
        return int(driver.get_transaction_status())
    if hasattr(driver, "is_in_transaction"):
        return IN_TRANSACTION if driver.is_in_transaction() else None
    return None


def _in_transaction(connection: Connection) -> bool:
    driver: Any = connection.connection.driver_connection
    return bool(driver.in_transaction)


def _autocommit(connection: Connection) -> bool | None:
    """Return the driver's `autocommit`, or None in its legacy mode."""
    driver: Any = connection.connection.driver_connection
    if isinstance(driver, sqlite3.Connection):
        mode: object = driver.autocommit
    else:
        adapted: Any = connection.connection.dbapi_connection
        try:
            # aiosqlite does not expose it, and may allow only its own thread to read it.
            mode = adapted.run_async(_read_autocommit)
        except MissingGreenlet:  # a put on an AsyncSession cannot wait for that thread
            mode = _peek_autocommit(driver)
    return mode if isinstance(mode, bool) else None


def _peek_autocommit(driver: Any) -> object:
    """Read the mode from this thread, as SQLAlchemy's default for files allows; else None."""
    try:
        return driver._conn.autocommit  # noqa: SLF001
    except sqlite3.ProgrammingError:
        return None  # the write at the commit repeats the check


async def _read_autocommit(driver: Any) -> object:
    return await driver._execute(lambda: driver._conn.autocommit)  # noqa: SLF001
