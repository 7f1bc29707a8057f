"""Run statements on the connections of PyMySQL, mysqlclient, asyncmy and aiomysql.

Any cursor class and connection charset work. A put detects a swallowed deadlock after BEGIN with
autocommit on, and on a SQLAlchemy engine that has been used for an earlier put. Any other put may
miss the deadlock once another statement has run or the cursor is closed. A consumer, `Inbox.apply`
and `Inbox.once` always detect it.

A lock timeout (1205) undoes only its statement, so a put after it is accepted. With
`innodb_rollback_on_timeout` it undoes the transaction, which is detected only on PyMySQL, asyncmy
and aiomysql.
"""

import sys
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any

from postroom.connections.at_once import at_once
from postroom.connections.failures import mysql_errors
from postroom.connections.failures.outages import ROLLED_BACK, FailedTransaction, mysql_number
from postroom.connections.paramstyle import execute_arguments
from postroom.connections.sqlite import CLOSED
from postroom.connections.steps import Execute, Result, SavepointSql, Steps
from postroom.errors import NoTransaction, PutRefused
from postroom.store.statement import Row, Statement

SAVEPOINTS = SavepointSql("SAVEPOINT {}", "ROLLBACK TO SAVEPOINT {}", "RELEASE SAVEPOINT {}")

_PACKAGES = ("pymysql", "MySQLdb", "asyncmy", "aiomysql")
_IN_TRANSACTION = 1
"""A bit of the status that the server sends with each result, but not with an error."""
_NOT_BEGUN = (
    "the connection is in autocommit mode and not in a transaction, so the message would be "
    "committed alone; call `{}` before the first write, or connect with autocommit=False"
)
_UNREAD = (
    "an unbuffered cursor of the connection has unread rows, which another statement would "
    "discard; read them or close the cursor first"
)


def run(connection: Any, statement: Statement) -> int:
    """Run the statement; return its count."""
    return at_once(steps(connection).run(statement))


def run_async(connection: Any, statement: Statement) -> Awaitable[int]:
    """Run the statement; return its count."""
    return steps(connection).run(statement)


def require(connection: Any) -> None:
    """Raise `NoTransaction` unless the next statement will be part of a transaction."""
    at_once(require_async(connection))


async def require_async(connection: Any) -> None:
    """Raise `NoTransaction` unless the next statement will be part of a transaction."""
    if not await in_transaction(connection, steps(connection).execute):
        opening = "await connection.begin()" if is_async(connection) else "connection.begin()"
        raise NoTransaction(_NOT_BEGUN.format(opening), opening=opening)


def steps(connection: Any) -> Steps:
    """Return the executor on a connection of any of the four clients."""
    execute = _execute_async if is_async(connection) else _execute
    return Steps(partial(execute, connection), SAVEPOINTS)


async def in_transaction(driver: Any, execute: Execute) -> bool:
    """Return whether autocommit is off or BEGIN has run; usually without a round trip.

    Raises NoTransaction if the connection is closed, or if its last statement failed and the server
    rolled back the transaction.
    """
    if not is_open(driver):
        raise NoTransaction(CLOSED)
    autocommit = driver.get_autocommit()
    if _package(driver) == "MySQLdb":  # it does not expose the status
        if driver.errno() in mysql_errors.ROLLED_BACK:
            raise FailedTransaction(ROLLED_BACK)
        return not autocommit or await _keeps_savepoints(execute)
    if has_unread_rows(driver):
        raise PutRefused(_UNREAD)
    if not driver.server_status & _IN_TRANSACTION:
        return not autocommit
    # An error leaves no result and a stale status. PyMySQL also ignores the status of a SELECT.
    last = driver._result  # noqa: SLF001
    if last is None or (autocommit and last.server_status is None):
        await execute("DO 0", {})
        if not driver.server_status & _IN_TRANSACTION:
            raise FailedTransaction(ROLLED_BACK)
    return True


def has_unread_rows(driver: Any) -> bool:
    """Return whether the client would drop the rest of a streamed result at its next statement."""
    last = None if _package(driver) in ("", "MySQLdb") else driver._result  # noqa: SLF001
    return last is not None and last.unbuffered_active


async def _keeps_savepoints(execute: Execute) -> bool:
    await execute("SAVEPOINT postroom_probe", {})
    try:
        await execute("RELEASE SAVEPOINT postroom_probe", {})
    except Exception as error:
        if mysql_number(error) == mysql_errors.NO_SAVEPOINT:
            return False
        raise
    return True


def is_driver(connection: object) -> bool:
    """Return whether this is a connection of one of the four clients."""
    return bool(_package(connection))


def is_async(driver: object) -> bool:
    """Return whether this is a connection of asyncmy or aiomysql."""
    return _package(driver) in ("asyncmy", "aiomysql")


def is_open(driver: Any) -> bool:
    """Return False if the client has closed the connection, or knows that it is lost."""
    match _package(driver):
        case "asyncmy":
            return bool(driver.connected)
        case "aiomysql":
            return not driver.closed
    return bool(driver.open)


def socket_of(driver: Any) -> int:
    """Return the file descriptor of a synchronous connection."""
    owner = driver._sock if _package(driver) == "pymysql" else driver  # noqa: SLF001
    return int(owner.fileno())


@contextmanager
def without_warnings(driver: Any) -> Iterator[None]:
    """Keep asyncmy and aiomysql from fetching the server's warnings, which may quote values."""
    if not is_async(driver):
        yield
        return
    driver.show_warnings = no_warnings
    try:
        yield
    finally:
        vars(driver).pop("show_warnings", None)


async def no_warnings() -> None:
    """Replace a connection's `show_warnings`."""


async def _execute(connection: Any, sql: str, values: Row) -> Result:
    with connection.cursor(_plain_cursor(connection)) as cursor:
        cursor.execute(*execute_arguments(sql, values, "pyformat"))
        return Result(cursor.rowcount, cursor.fetchall() if cursor.description else ())


async def _execute_async(connection: Any, sql: str, values: Row) -> Result:
    with without_warnings(connection):
        async with connection.cursor(_plain_cursor(connection)) as cursor:
            await cursor.execute(*execute_arguments(sql, values, "pyformat"))
            return Result(cursor.rowcount, await cursor.fetchall() if cursor.description else ())


def _plain_cursor(connection: object) -> Any:
    """Return the client's buffered cursor class, whose rows are tuples."""
    package = sys.modules[_package(connection)]
    return package.cursors.Cursor


def _package(connection: object) -> str:
    cls: type = type(connection)
    return _package_of(cls)


@cache
def _package_of(cls: type) -> str:
    packages = (base.__module__.partition(".")[0] for base in cls.__mro__)
    return next((package for package in packages if package in _PACKAGES), "")
