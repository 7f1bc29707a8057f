"""Run statements on a SQLAlchemy connection to MySQL, MariaDB or SQL Server."""

import threading
from functools import partial
from typing import Any, cast
from weakref import WeakSet

from sqlalchemy import Connection, event
from sqlalchemy.engine import Dialect, ExceptionContext, RootTransaction
from sqlalchemy.exc import DBAPIError

from postroom.connections import mssql, mysql
from postroom.connections.at_once import at_once
from postroom.connections.detect import unwrapped
from postroom.connections.failures.outages import ROLLED_BACK, FailedTransaction, rolled_back
from postroom.connections.paramstyle import execute_arguments
from postroom.connections.sqlalchemy.sessions import INTERNAL
from postroom.connections.steps import Result, Steps
from postroom.errors import PutRefused
from postroom.store.statement import Row, Statement

_MYSQL = ("pymysql", "mysqldb", "asyncmy", "aiomysql")
DRIVERS = {"mysql": _MYSQL, "mariadb": _MYSQL, "mssql": ("pymssql", "pyodbc")}
"""The supported drivers of each dialect; others report errors in ways that are not recognized."""

_OPTIONS = {
    "preserve_rowcount": True,
    "stream_results": False,
    "yield_per": None,
    INTERNAL: True,
}
_watched: WeakSet[Dialect] = WeakSet()
_watching = threading.Lock()
_rolled_back: WeakSet[RootTransaction] = WeakSet()
"""Transactions that the server has rolled back, while SQLAlchemy considers them open."""


def run(connection: Connection, statement: Statement) -> int:
    """Run the statement; return its count."""
    return at_once(_steps(connection).run(statement))


def in_transaction(connection: Connection) -> bool:
    """Return False in autocommit mode; raises NoTransaction if the server has rolled back."""
    dialect = connection.dialect
    if dialect not in _watched:
        _watch(dialect)
    transaction = connection.get_transaction()
    if transaction in _rolled_back:
        raise FailedTransaction(ROLLED_BACK)
    execute = _steps(connection).execute
    try:
        if dialect.name == "mssql":
            return at_once(mssql.in_transaction(execute))
        return at_once(mysql.in_transaction(_driver(connection), execute))
    except FailedTransaction:
        if transaction is not None and dialect.name != "mssql":
            _rolled_back.add(transaction)
        raise


def _watch(dialect: Dialect) -> None:
    if dialect.driver not in DRIVERS[dialect.name]:
        raise PutRefused(
            f"the SQLAlchemy driver {dialect.name}+{dialect.driver} is not supported; use one of "
            + ", ".join(f"{dialect.name}+{driver}" for driver in DRIVERS[dialect.name])
        )
    with _watching:
        if dialect not in _watched:
            event.listen(dialect, "handle_error", _note_rollback)
            # Call it first: SQLAlchemy skips the listeners after one that raises its own error.
            cast("Any", dialect.dispatch.handle_error).listeners.rotate(1)
            _watched.add(dialect)


def _note_rollback(context: ExceptionContext) -> None:
    if context.connection is not None and rolled_back(context.original_exception):
        transaction = context.connection.get_transaction()
        if transaction is not None:
            _rolled_back.add(transaction)


def _steps(connection: Connection) -> Steps:
    if connection.dialect.name == "mssql":
        return Steps(partial(_execute_mssql, connection), mssql.SAVEPOINTS)
    return Steps(partial(_execute_mysql, connection), mysql.SAVEPOINTS)


def _driver(connection: Connection) -> Any:
    return unwrapped(connection.connection.driver_connection)


async def _execute_mysql(connection: Connection, sql: str, values: Row) -> Result:
    sql, parameters = execute_arguments(sql, values, "pyformat") if values else (sql, None)
    options = {**_OPTIONS, "no_parameters": not values}
    with mysql.without_warnings(_driver(connection)):
        result = connection.exec_driver_sql(sql, parameters, execution_options=options)
    if not result.returns_rows:
        return Result(result.rowcount)
    rows = result.all()
    return Result(len(rows), rows)


async def _execute_mssql(connection: Connection, sql: str, values: Row) -> Result:
    # On the driver's own cursor, because SQLAlchemy reads only the first result of a batch.
    base = connection.dialect.loaded_dbapi.Error
    try:
        return await mssql.execute(_driver(connection), sql, values)
    except base as error:
        if rolled_back(error) and (transaction := connection.get_transaction()) is not None:
            _rolled_back.add(transaction)
        raise DBAPIError.instance(sql, None, error, base) from error
