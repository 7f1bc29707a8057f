"""Run statements and open transactions on Django's database connections.

Django is imported on first use, so that this module can be imported without it.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Any

from postroom._internal.logs import get_logger
from postroom._internal.sensitive_errors import hide_text
from postroom.connections import mysql, psycopg, psycopg2
from postroom.connections.at_once import at_once
from postroom.connections.detect import trusted, unwrapped
from postroom.connections.django.databases import other_databases_joined
from postroom.connections.django.scope import (
    NothingUncommitted,
    call_sessions,
    django_db,
    recycle_connections,
    used_connections,
)
from postroom.connections.failures import mysql_errors
from postroom.connections.failures.outages import ROLLED_BACK, FailedTransaction, wrong_server
from postroom.connections.failures.redaction import redact_error
from postroom.connections.handlers.call_scope import with_call_scope
from postroom.connections.paramstyle import bind, execute_arguments
from postroom.connections.sqlite import CLOSED, WriterQueue, releasing
from postroom.connections.steps import Result, Steps
from postroom.errors import NoTransaction, PutRefused, SettingsError, StoreUnavailable
from postroom.message.chain import handles_sensitive
from postroom.store.statement import Row, Statement

VENDORS = ("sqlite", "postgresql", "mysql")
"""The supported values of a connection's `vendor`, which are also the names of their stores."""

_log = get_logger("postroom.consumer")
_NOT_BEGUN = (
    "the Django connection {alias!r} is not in an atomic block, so the message would be committed "
    "alone; use `{opening}` around the business writes and the put (in async code, move the block "
    "into a function and call that with sync_to_async)"
)
_ONLY_TEST_CASE = (
    "the Django connection {alias!r} is only in the transaction of a TestCase, which does not "
    "exist in production; use `{opening}` around the business writes and the put. If only tests "
    "call this code outside a transaction, set POSTROOM_ALLOW_TEST_TRANSACTION = True"
)
_FAILED = (
    "the atomic block will be rolled back, because a statement in it failed or set_rollback() was "
    "called; wrap statements that may fail in their own transaction.atomic(), and catch the error "
    "outside of that"
)
_ENDED = (
    "the transaction of the atomic block was ended without Django, so the message would be "
    "committed alone; do not run COMMIT or ROLLBACK inside transaction.atomic()"
)
_GREEN_THREADS = (
    "{library} has replaced threads with greenlets, so handlers would run in the thread of the "
    "event loop, where Django refuses queries: do not monkey-patch the process of `postroom "
    "consume`; patch in wsgi.py instead of manage.py"
)
_PSYCOPG2_BEGUN = 2
"""`psycopg2.extensions.STATUS_BEGIN`."""
_PSYCOPG2_LOST = 2
"""psycopg2's `closed` for a connection that was lost rather than closed."""


def run(connection: Any, statement: Statement) -> int:
    """Run the statement on a Django cursor, where query logs and execute wrappers see it."""
    open_cursor = (
        partial(_unlogged_cursor, connection) if statement.sensitive else connection.cursor
    )
    if connection.vendor == "mysql":
        return at_once(Steps(partial(_execute, open_cursor), mysql.SAVEPOINTS).run(statement))
    if not statement.rows:
        return 0
    sql, rows = bind(statement, "pyformat")
    with open_cursor() as cursor:
        if len(rows) == 1:
            cursor.execute(sql, rows[0])
        else:
            with savepoint(connection):
                cursor.executemany(sql, rows)
        return int(cursor.rowcount)


def _unlogged_cursor(connection: Any) -> Any:
    """Return a cursor that the query log of `DEBUG = True` does not see."""
    cursor = connection.cursor()
    return connection.make_cursor(cursor.cursor) if connection.queries_logged else cursor


async def _execute(open_cursor: Callable[[], Any], sql: str, values: Row) -> Result:
    with open_cursor() as cursor:
        cursor.execute(*execute_arguments(sql, values, "pyformat"))
        if not cursor.description:
            return Result(cursor.rowcount)
        rows = cursor.fetchall()
        return Result(len(rows), rows)


def _in_block(connection: Any) -> bool:
    # Django makes the same exception for the blocks of a TestCase in atomic(durable=True).
    for block in connection.atomic_blocks:  # noqa: SIM110 - a generator triples the cost
        if not block._from_testcase:  # noqa: SLF001
            return True
    return False


def _in_allowed_test_case(connection: Any) -> bool:
    from django.conf import settings

    allowed = getattr(settings, "POSTROOM_ALLOW_TEST_TRANSACTION", False)
    return bool(allowed and connection.atomic_blocks)


def _other_block() -> str:
    """Return a hint if the caller's block is on another database."""
    from django.db import connections

    for one in connections.all(initialized_only=True):
        if _in_block(one):
            return f". The open block is on {one.alias!r}: to join it, pass using={one.alias!r}"
    return ""


def require(connection: Any) -> None:
    """Raise `NoTransaction` unless the connection is in an atomic block that can still commit."""
    if connection.vendor not in VENDORS:
        raise PutRefused(
            f"the Django database {connection.alias!r} is on {connection.display_name}; with "
            "Django, Postroom supports SQLite, PostgreSQL, MySQL and MariaDB"
        )
    if not (_in_block(connection) or _in_allowed_test_case(connection)):
        using = "" if connection.alias == "default" else f"using={connection.alias!r}"
        opening = f"with transaction.atomic({using}):"
        reason = _ONLY_TEST_CASE if connection.atomic_blocks else _NOT_BEGUN
        reason = reason.format(alias=connection.alias, opening=opening)
        raise NoTransaction(reason + _other_block(), opening=opening)
    if connection.closed_in_transaction or connection.connection is None:
        raise NoTransaction(CLOSED)
    if connection.needs_rollback:
        raise FailedTransaction(_FAILED)
    driver = unwrapped(connection.connection)
    if connection.vendor == "postgresql":
        _require_postgresql(driver)
    elif connection.vendor == "mysql":
        at_once(_require_mysql(connection, driver))
    elif not driver.in_transaction and driver.isolation_level is None:
        raise NoTransaction(_ENDED)


async def _require_mysql(connection: Any, driver: Any) -> None:
    execute = partial(_execute, connection.cursor)
    try:
        # mysqlclient forgets the last error when Django closes the cursor, but the server has it.
        if connection.errors_occurred and mysql.is_open(driver):
            errors = (await execute("SHOW ERRORS", {})).rows
            if any(number in mysql_errors.ROLLED_BACK for _, number, _ in errors):
                raise FailedTransaction(ROLLED_BACK)  # noqa: TRY301
        begun = await mysql.in_transaction(driver, execute)
    except FailedTransaction:
        connection.needs_rollback = True
        raise
    if not begun:
        raise NoTransaction(_ENDED)


def _require_postgresql(driver: Any) -> None:
    if hasattr(driver, "pgconn"):
        status = driver.pgconn.transaction_status  # `info` builds an object and an enum
    else:
        status = psycopg.UNKNOWN if driver.closed else driver.info.transaction_status
    if status == psycopg.IN_TRANSACTION:
        return
    if status == psycopg.UNKNOWN:
        raise NoTransaction(CLOSED)
    if status == psycopg.IN_ERROR:
        raise FailedTransaction(_FAILED)
    # An idle connection is fine if the driver will send BEGIN before the next statement.
    begins = not driver.autocommit and getattr(driver, "status", None) != _PSYCOPG2_BEGUN
    if not begins:
        raise NoTransaction(_ENDED)


@contextmanager
def savepoint(connection: Any) -> Iterator[None]:
    """Roll back only the block's changes and `on_commit` hooks if it raises."""
    from django.db import transaction

    with transaction.atomic(using=connection.alias):
        yield
        require(connection)  # Django would roll back silently


def reported_setting(connection: Any, setting: str) -> str | None:
    """Return a setting as last reported by the server; None in a failed transaction."""
    if connection.vendor != "postgresql" or connection.needs_rollback or not connection.connection:
        return None
    driver = unwrapped(connection.connection)
    client = psycopg if hasattr(driver, "pgconn") else psycopg2
    value: str | None = client.reported_setting(driver, setting)
    return value


def database(connection: Any) -> str:
    """Return the kind of database."""
    return str(connection.vendor)


def driver_connections(connection: Any) -> list[Any]:
    """Return the open DB-API connection behind a Django connection, if there is one."""
    return [] if connection.connection is None else [connection.connection]


def django_transactions(using: str = "default") -> Callable[[], AbstractContextManager[Any]]:
    """Return a function that opens `transaction.atomic(using)` and yields Django's connection.

    Each transaction is treated like a request: before and after it, this thread's connections are
    closed if they are broken or older than CONN_MAX_AGE, and their query logs are cleared. A block
    that Django would roll back silently raises NoTransaction. An error of an `on_commit` hook is
    logged, not raised, because the transaction has committed.
    """
    writers = WriterQueue()

    @contextmanager
    def begin() -> Iterator[Any]:
        _require_native_thread()
        connection = django_db().connections[using]
        if connection.in_atomic_block:
            with savepoint(connection), NothingUncommitted(used_connections()), _others(connection):
                yield connection
            return
        used = recycle_connections()
        try:
            with (
                _writer_turn(connection, writers)
                if connection.vendor == "sqlite"
                else nullcontext(),
                _transaction(connection),
                NothingUncommitted(used),
                _others(connection),
            ):
                yield connection
        finally:
            recycle_connections(after_handler=True)

    return with_call_scope(trusted(begin), call_sessions)


def _others(connection: Any) -> AbstractContextManager[None]:
    has_others = len(django_db().connections.settings) > 1
    return other_databases_joined(connection, require) if has_others else nullcontext()


@contextmanager
def _writer_turn(connection: Any, writers: WriterQueue) -> Iterator[None]:
    with writers.turn() as release:
        connection.ensure_connection()
        with releasing(connection.connection, release):
            yield


def _require_native_thread() -> None:
    """Raise SettingsError if Django would refuse queries here because of monkey-patching."""
    if (gevent := sys.modules.get("gevent.monkey")) and gevent.is_module_patched("threading"):
        library = "gevent"
    elif (eventlet := sys.modules.get("eventlet.patcher")) and eventlet.is_monkey_patched("thread"):
        library = "eventlet"
    else:
        return
    from django.core.exceptions import SynchronousOnlyOperation
    from django.utils.asyncio import async_unsafe

    try:
        async_unsafe(lambda: None)()
    except SynchronousOnlyOperation:
        raise SettingsError(_GREEN_THREADS.format(library=library)) from None


@contextmanager
def _transaction(connection: Any) -> Iterator[None]:
    committed: list[None] = []
    driver: Any = None
    try:
        with django_db().transaction.atomic(using=connection.alias):
            driver = connection.connection
            connection.on_commit(lambda: committed.append(None))  # before the hooks of the block
            yield
            require(connection)
    except Exception as error:
        if committed:
            if handles_sensitive():
                hide_text(error)
            _log.error("an on_commit hook failed after the commit", exc_info=redact_error(error))
            return
        if isinstance(error, NoTransaction) and _is_lost(driver):
            raise StoreUnavailable("the connection to the database was lost") from error
        if wrong_server(error) and connection.connection is not None:
            # It would stay on the old primary; a pool discards a closed connection.
            connection.connection.close()
            connection.close()
        raise


def _is_lost(driver: object) -> bool:
    if mysql.is_driver(driver):
        return not mysql.is_open(driver)
    return getattr(driver, "broken", False) or getattr(driver, "closed", 0) == _PSYCOPG2_LOST
