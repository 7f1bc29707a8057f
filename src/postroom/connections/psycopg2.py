"""Run statements and open transactions on psycopg2 connections."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Protocol

from postroom.connections.detect import trusted
from postroom.connections.failures.outages import FAILED, FailedTransaction, wrong_server
from postroom.connections.paramstyle import bind
from postroom.connections.psycopg import IDLE, IN_ERROR, IN_TRANSACTION, UNKNOWN
from postroom.connections.sqlite import CLOSED
from postroom.errors import NoTransaction
from postroom.store.statement import Statement

_NOT_BEGUN = (
    "the psycopg2 connection is not in a transaction; write the business data first, so that the "
    "message joins its transaction"
)
_OPENING = 'connection.cursor().execute("select 1"), or psycopg2_transactions(pool)'
_AUTOCOMMIT = (
    "the psycopg2 connection is in autocommit mode, so the message would be committed alone; set "
    "connection.autocommit = False"
)


class Psycopg2Pool(Protocol):
    """A `psycopg2.pool.ThreadedConnectionPool`."""

    def getconn(self) -> Any:
        """Return a free connection."""
        ...

    def putconn(self, conn: Any) -> None:
        """Return a connection to the pool."""
        ...


def run(connection: Any, statement: Statement) -> int:
    """Run the statement once for each row; return the number of affected rows."""
    import psycopg2.extensions

    sql, rows = bind(statement, "pyformat")
    affected = 0
    # Not `connection.cursor()`: a custom cursor factory may add other behavior.
    with psycopg2.extensions.cursor(connection) as cursor:
        for row in rows:
            cursor.execute(sql, row)
            affected += cursor.rowcount
    return affected


def require(connection: Any) -> None:
    """Raise `NoTransaction` unless a transaction is open and has not failed."""
    status = UNKNOWN if connection.closed else connection.get_transaction_status()
    if status == UNKNOWN:
        raise NoTransaction(CLOSED)
    if status == IN_ERROR:
        raise FailedTransaction(FAILED)
    if status != IN_TRANSACTION:
        if connection.autocommit:
            raise NoTransaction(_AUTOCOMMIT)
        raise NoTransaction(_NOT_BEGUN, opening=_OPENING)


def reported_setting(connection: Any, setting: str) -> str | None:
    """Return a setting as last reported by the server; None in a failed transaction."""
    if connection.closed or connection.get_transaction_status() not in (IDLE, IN_TRANSACTION):
        return None
    value: str | None = connection.get_parameter_status(setting)
    return value


def psycopg2_transactions(pool: Psycopg2Pool) -> Callable[[], AbstractContextManager[Any]]:
    """Return a function that opens a transaction on a pooled connection, for `with`.

    Each `with begin() as connection:` commits at the end, rolls back on an error, and returns the
    connection to the pool. An exhausted pool raises immediately, so give it at least as many
    connections as the consumer's `concurrency`.
    """
    from psycopg2.extensions import cursor as cursor_class

    from postroom.connections.handlers.session_state import take_change, watching_cursors

    @contextmanager
    def begin() -> Iterator[Any]:
        connection = pool.getconn()
        try:
            with connection, watching_cursors(connection, cursor_class):
                # Begin now; psycopg2 would wait for the first statement.
                with connection.cursor() as cursor:
                    cursor.execute("select 1")
                yield connection
                require(connection)
        except Exception as error:
            if wrong_server(error):
                connection.close()  # it would stay on the old primary
            raise
        finally:
            if take_change(connection):
                connection.close()  # the pool replaces it
            pool.putconn(connection)

    return trusted(begin)
