"""The connection types of the client libraries; annotations need no client's module."""

from collections.abc import Awaitable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Protocol

BEGIN_HINT = (
    "`begin` must be a function that opens one in the database of `store`; pass it without "
    "calling it, for example engine.begin, sessionmaker(engine).begin or "
    "sqlite3_transactions(path)"
)
"""Describes a valid `begin`, for error messages."""


class Cursor(Protocol):
    """The result of executing a statement."""

    @property
    def rowcount(self) -> int:
        """How many rows were affected."""
        ...


class SqliteConnection(Protocol):
    """An open `sqlite3.Connection`."""

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        ...

    def execute(self, sql: str, parameters: Any = ..., /) -> Cursor:
        """Run a statement."""
        ...

    def executemany(self, sql: str, parameters: Any, /) -> Cursor:
        """Run a statement once for each set of parameters."""
        ...


class AsyncSqliteConnection(Protocol):
    """An open `aiosqlite.Connection`."""

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        ...

    def execute(self, sql: str, parameters: Any = ...) -> Awaitable[Cursor]:
        """Run a statement."""
        ...

    def executemany(self, sql: str, parameters: Any) -> Awaitable[Cursor]:
        """Run a statement once for each set of parameters."""
        ...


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


class PsycopgConnection(Protocol):
    """An open `psycopg.Connection`, with any row factory."""

    @property
    def pgconn(self) -> Any:
        """The underlying libpq connection."""
        ...

    def pipeline(self) -> AbstractContextManager[Any]:
        """Enter pipeline mode, which sends statements without waiting for results."""
        ...

    def commit(self) -> None:
        """Commit. The return type distinguishes this protocol from the async one."""
        ...


class AsyncPsycopgConnection(Protocol):
    """An open `psycopg.AsyncConnection`, with any row factory."""

    @property
    def pgconn(self) -> Any:
        """The underlying libpq connection."""
        ...

    def pipeline(self) -> AbstractAsyncContextManager[Any]:
        """Enter pipeline mode, which sends statements without waiting for results."""
        ...

    def commit(self) -> Awaitable[None]:
        """Commit. The return type distinguishes this protocol from the sync one."""
        ...


class Psycopg2Connection(Protocol):
    """An open `psycopg2.extensions.connection`."""

    @property
    def closed(self) -> int:
        """0 while it is open."""
        ...

    def get_transaction_status(self) -> int:
        """Return libpq's transaction status."""
        ...

    def commit(self) -> None:
        """Commit."""
        ...


class MysqlConnection(Protocol):
    """An open connection of PyMySQL or mysqlclient, with any cursor class."""

    def get_autocommit(self) -> bool:
        """Return whether autocommit is on."""
        ...

    def commit(self) -> None:
        """Commit. The return type distinguishes this protocol from the async one."""
        ...


class AsyncMysqlConnection(Protocol):
    """An open connection of asyncmy or aiomysql, with any cursor class."""

    def get_autocommit(self) -> bool:
        """Return whether autocommit is on."""
        ...

    def commit(self) -> Awaitable[None]:
        """Commit. The return type distinguishes this protocol from the sync one."""
        ...


class PymssqlConnection(Protocol):
    """An open `pymssql.Connection`."""

    @property
    def autocommit_state(self) -> bool:
        """Whether autocommit is on."""
        ...


class PyodbcConnection(Protocol):
    """An open `pyodbc.Connection` to SQL Server."""

    def getinfo(self, infotype: int, /) -> Any:
        """Return information about the driver or the data source."""
        ...


class DjangoConnection(Protocol):
    """`django.db.connection`, or an item of `django.db.connections`."""

    @property
    def alias(self) -> str:
        """Its name in DATABASES."""
        ...

    @property
    def in_atomic_block(self) -> bool:
        """Whether it is inside `transaction.atomic()`."""
        ...
