"""Run statements on the caller's own connection, without committing or connecting."""

from collections.abc import Awaitable
from typing import Protocol

from postroom.connections.clients import OwnTransaction, async_client, require_database, sync_client
from postroom.connections.detect import unwrapped
from postroom.connections.protocols import (
    AsyncMysqlConnection,
    AsyncpgConnection,
    AsyncPsycopgConnection,
    AsyncSqliteConnection,
    DjangoConnection,
    MysqlConnection,
    Psycopg2Connection,
    PsycopgConnection,
    PymssqlConnection,
    PyodbcConnection,
    SqliteConnection,
)
from postroom.store.statement import Statement


class SqlalchemyConnection(Protocol):
    """A SQLAlchemy `Connection`, `Session` or `scoped_session`."""

    def begin_nested(self) -> object:
        """Open a savepoint."""
        ...

    def commit(self) -> None:
        """Commit. The return type distinguishes this protocol from the async one."""
        ...


class AsyncSqlalchemyConnection(Protocol):
    """A SQLAlchemy `AsyncConnection`, `AsyncSession` or `async_scoped_session`."""

    def begin_nested(self) -> object:
        """Open a savepoint."""
        ...

    def commit(self) -> Awaitable[None]:
        """Commit. The return type distinguishes this protocol from the sync one."""
        ...


class SqlalchemySession(Protocol):
    """A SQLAlchemy session: sync or async, scoped or not."""

    def expunge_all(self) -> None:
        """Remove all objects. This method distinguishes a session from a connection."""
        ...


class AsyncSqlalchemySession(SqlalchemySession, Protocol):
    """A SQLAlchemy `AsyncSession` or `async_scoped_session`."""

    def commit(self) -> Awaitable[None]:
        """Commit. The return type distinguishes this protocol from a sync session."""
        ...


SyncConnection = (
    SqliteConnection
    | PsycopgConnection
    | Psycopg2Connection
    | MysqlConnection
    | PymssqlConnection
    | PyodbcConnection
    | SqlalchemyConnection
    | DjangoConnection
    | OwnTransaction
)
"""Accepted by `SyncOutbox.put`: a synchronous client's connection, or a `Session`."""

AwaitedConnection = (
    AsyncSqliteConnection
    | AsyncpgConnection
    | AsyncPsycopgConnection
    | AsyncMysqlConnection
    | AsyncSqlalchemyConnection
)
AsyncConnection = AwaitedConnection | OwnTransaction
"""Accepted by `Outbox.put`: an asynchronous client's connection, or an `AsyncSession`."""


def run(connection: SyncConnection, statement: Statement) -> int:
    """Run the statement in the connection's transaction; return the total of affected rows.

    Either all rows of a statement are written or none. If the transaction has already failed,
    nothing is written and NoTransaction is raised.
    """
    connection = unwrapped(connection)
    client = sync_client(type(connection))
    try:
        return client.run(connection, statement)
    except BaseException as error:
        explain(error, statement)
        raise


async def run_async(connection: AsyncConnection, statement: Statement) -> int:
    """Run the statement in the connection's transaction; return the total of affected rows.

    Either all rows of a statement are written or none. If the transaction has already failed,
    nothing is written and NoTransaction is raised.
    """
    connection = unwrapped(connection)
    client = async_client(type(connection))
    try:
        return await client.run(connection, statement)
    except BaseException as error:
        explain(error, statement)
        raise


def require_transaction(connection: SyncConnection, store: str = "") -> None:
    """Raise `NoTransaction`, with a suggested fix, unless a usable transaction is open.

    `store` is the name of the store's driver. Raises `PutRefused` if the connection is to another
    kind of database.
    """
    connection = unwrapped(connection)
    client = sync_client(type(connection))
    require_database(client, connection, store)
    client.require(connection)


def require_transaction_async(connection: AsyncConnection, store: str = "") -> Awaitable[None]:
    """The async form of `require_transaction`; it raises the same errors."""
    connection = unwrapped(connection)
    client = async_client(type(connection))
    require_database(client, connection, store)
    return client.require(connection)


def explain(error: BaseException, statement: Statement) -> None:
    """Call `outages.explain`, and remove a sensitive payload; only a failure needs their code."""
    from postroom.connections.failures.outages import explain as explain_error
    from postroom.connections.failures.redaction import remove_values

    if statement.sensitive:
        remove_values(error)
    if isinstance(error, Exception):
        explain_error(error, statement)
