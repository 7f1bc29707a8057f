"""Run statements on the connections of pymssql and pyodbc. All T-SQL of the callers is here.

A put after a swallowed deadlock is refused on pymssql, and by a SQLAlchemy engine that has been
used for a put. In other setups, pyodbc begins a new transaction, and the put is accepted.
"""

from contextlib import AbstractContextManager, closing
from functools import partial
from typing import Any

from postroom.connections.at_once import AtOnce, at_once
from postroom.connections.failures.outages import FAILED, FailedTransaction
from postroom.connections.paramstyle import execute_arguments, translate
from postroom.connections.steps import Execute, Result, SavepointSql, Steps
from postroom.errors import NoTransaction
from postroom.store.statement import Row, Statement

STATE = """\
declare @begun int;
if @@trancount = 0 and @@options & 2 = 2 select top (1) @begun = 1 from sys.objects;
select @@trancount as depth, xact_state() as state"""
"""Reading a table begins an implicit transaction, which SAVE TRANSACTION needs and does not begin.

BEGIN TRANSACTION would begin two, and the caller's commit would end only one.
"""
TRANSACTION_ID = "select current_transaction_id() as id"
SAVEPOINTS = SavepointSql(
    "save transaction {}",
    "rollback transaction {}",
    # There is no release. This fails like one if the transaction has ended or cannot commit.
    "if @@trancount = 0 or xact_state() <> 1 raiserror('the transaction of {} has failed', 16, 1)",
)

_NOT_BEGUN = (
    "the connection is not in a transaction, so the message would be committed alone; connect with "
    "autocommit=False, and call rollback() after an error that ended the transaction"
)
_OPENING = "connect with autocommit=False"


def run(connection: Any, statement: Statement) -> int:
    """Run the statement; return its count."""
    return at_once(_steps(connection).run(statement))


def require(connection: Any) -> None:
    """Raise `NoTransaction` unless a transaction is open and can commit; one round trip."""
    if not at_once(in_transaction(partial(execute, connection))):
        raise NoTransaction(_NOT_BEGUN, opening=_OPENING)


def savepoint(connection: Any) -> AbstractContextManager[None]:
    """Return a context manager that rolls back only the block's changes if it raises."""
    return AtOnce(_steps(connection).savepoint())


async def in_transaction(execute: Execute) -> bool:
    """Return whether a transaction is open; raises NoTransaction if it can only roll back."""
    ((depth, state),) = (await execute(STATE, {})).rows
    if state == -1:
        raise FailedTransaction(FAILED)
    return bool(depth)


async def execute(connection: Any, sql: str, values: Row) -> Result:
    """Run a batch; return its first result set, after reading all results for their errors."""
    if hasattr(connection, "autocommit_state"):
        cursor, arguments = connection.cursor(as_dict=False), _for_pymssql(sql, values)
    else:
        cursor, arguments = connection.cursor(), execute_arguments(sql, values, "qmark")
    with closing(cursor):  # pyodbc's own `with` commits
        cursor.execute(*arguments)
        affected, rows, more = cursor.rowcount, None, True
        while more:
            if rows is None and cursor.description:
                rows = cursor.fetchall()
            more = cursor.nextset()
        return Result(affected) if rows is None else Result(len(rows), rows)


def _for_pymssql(sql: str, values: Row) -> tuple[Any, ...]:
    if not values:
        return (sql,)
    # pymssql does not unescape `%%`, and writes `bytes` as text if they are ASCII.
    bound = {name: bytearray(v) if isinstance(v, bytes) else v for name, v in values.items()}
    return translate(sql, "pyformat")[0].replace("%%", "%"), bound


def _steps(connection: Any) -> Steps:
    return Steps(partial(execute, connection), SAVEPOINTS)
