"""Select the functions that run statements on a connection.

A client library is imported only when one of its connections is first used.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import cache
from operator import methodcaller
from typing import Any, NamedTuple, Protocol

from postroom.connections.at_once import AtOnce, Awaited
from postroom.connections.detect import client_name
from postroom.connections.savepoints import savepoint
from postroom.errors import NoTransaction, PutRefused
from postroom.store.statement import Statement


class OwnTransaction(Protocol):
    """A transaction of a non-SQL store (the memory store), which runs statements itself."""

    @property
    def in_transaction(self) -> bool:
        """Whether it is neither committed nor rolled back yet."""
        ...

    def execute(self, statement: Statement, /) -> int:
        """Run the statement and return how many rows it affected."""
        ...

    def savepoint(self) -> AbstractContextManager[object]:
        """Return a context manager that rolls back only the block's changes if it raises."""
        ...


SettingReader = Callable[[Any, str], str | None]
"""Returns the last value of a setting reported by the server, without a round trip."""


def _unknown(_connection: object) -> str:
    return ""


def _sqlite(_connection: object) -> str:
    return "sqlite"


def _postgresql(_connection: object) -> str:
    return "postgresql"


def _mysql(_connection: object) -> str:
    return "mysql"


def _mssql(_connection: object) -> str:
    return "mssql"


def _itself(connection: object) -> list[Any]:
    return [connection]


def no_reported_setting(_connection: object, _setting: str) -> str | None:
    """Return None, for clients that do not receive or expose the server's settings."""
    return None


class SyncClient(NamedTuple):
    """The functions that run statements on the connections of one synchronous client."""

    run: Callable[[Any, Statement], int]
    require: Callable[[Any], None]
    own_savepoint: Callable[[Any], AbstractContextManager[object]] | None = None
    reported_setting: SettingReader = no_reported_setting
    """Returns a setting's last reported value; it or `flush` notices a failed transaction."""
    database: Callable[[Any], str] = _unknown
    """Returns the kind of database, as the name of a store driver; empty if unknown."""
    driver_connections: Callable[[Any], list[Any]] = _itself
    """Returns the open DB-API connections behind a connection."""
    flush: Callable[[Any], bool] | None = None
    """Writes a session's pending changes; False if the transaction may have failed unnoticed."""

    def awaited(self) -> AsyncClient:
        """Return this client with an async interface that never suspends."""
        own = self.own_savepoint

        async def run(connection: Any, statement: Statement) -> int:
            return self.run(connection, statement)

        async def require(connection: Any) -> None:
            self.require(connection)

        async def flush(connection: Any) -> bool:
            return self.flush is None or self.flush(connection)

        return AsyncClient(
            run,
            require,
            None if own is None else lambda connection: Awaited(own(connection)),
            self.reported_setting,
            self.database,
            self.driver_connections,
            flush,
        )


class AsyncClient(NamedTuple):
    """The functions that run statements on the connections of one asynchronous client."""

    run: Callable[[Any, Statement], Awaitable[int]]
    require: Callable[[Any], Awaitable[None]]
    own_savepoint: Callable[[Any], AbstractAsyncContextManager[object]] | None = None
    reported_setting: SettingReader = no_reported_setting
    """Returns a setting's last reported value; it or `flush` notices a failed transaction."""
    database: Callable[[Any], str] = _unknown
    """Returns the kind of database, as the name of a store driver; empty if unknown."""
    driver_connections: Callable[[Any], list[Any]] = _itself
    """Returns the open connections of the driver behind a connection."""
    flush: Callable[[Any], Awaitable[bool]] | None = None
    """Writes a session's pending changes; False if the transaction may have failed unnoticed."""

    def savepoint(self, connection: Any) -> AbstractAsyncContextManager[object]:
        """Return a context manager that rolls back only the block's changes if it raises."""
        if self.own_savepoint is not None:
            return self.own_savepoint(connection)
        return savepoint(connection, self.run)


@cache
def _client(cls: type) -> SyncClient | AsyncClient:  # noqa: C901, PLR0911, PLR0912 - one case per client
    match client_name(cls):
        case "sqlite3":
            from postroom.connections import sqlite

            return SyncClient(sqlite.run, sqlite.require, database=_sqlite)
        case "aiosqlite":
            from postroom.connections import aiosqlite

            return AsyncClient(aiosqlite.run, aiosqlite.require, database=_sqlite)
        case "asyncpg":
            from postroom.connections import asyncpg

            return AsyncClient(
                asyncpg.run, asyncpg.require, None, asyncpg.reported_setting, _postgresql
            )
        case "psycopg":
            from postroom.connections import psycopg

            return SyncClient(
                psycopg.run, psycopg.require, None, psycopg.reported_setting, _postgresql
            )
        case "psycopg, awaited":
            from postroom.connections import psycopg

            return AsyncClient(
                psycopg.run_async,
                psycopg.require_async,
                None,
                psycopg.reported_setting,
                _postgresql,
            )
        case "psycopg2":
            from postroom.connections import psycopg2

            return SyncClient(
                psycopg2.run, psycopg2.require, None, psycopg2.reported_setting, _postgresql
            )
        case "pymysql" | "mysqlclient":
            from postroom.connections import mysql

            return SyncClient(
                mysql.run,
                mysql.require,
                lambda connection: AtOnce(mysql.steps(connection).savepoint()),
                database=_mysql,
            )
        case "asyncmy" | "aiomysql":
            from postroom.connections import mysql

            return AsyncClient(
                mysql.run_async,
                mysql.require_async,
                lambda connection: mysql.steps(connection).savepoint(),
                database=_mysql,
            )
        case "pymssql" | "pyodbc":
            from postroom.connections import mssql

            return SyncClient(mssql.run, mssql.require, mssql.savepoint, database=_mssql)
        case "sqlalchemy":
            from postroom.connections.sqlalchemy import client as sqlalchemy

            return SyncClient(
                sqlalchemy.run,
                sqlalchemy.require,
                sqlalchemy.savepoint,
                sqlalchemy.reported_setting,
                sqlalchemy.database(cls),
                sqlalchemy.driver_connections,
                sqlalchemy.flush_for_check,
            )
        case "sqlalchemy.ext.asyncio":
            from postroom.connections.sqlalchemy import client as sqlalchemy

            return AsyncClient(
                sqlalchemy.run_async,
                sqlalchemy.require_async,
                sqlalchemy.savepoint_async,
                sqlalchemy.reported_setting_async,
                sqlalchemy.database(cls),
                sqlalchemy.driver_connections,
                sqlalchemy.flush_for_check_async,
            )
        case "django":
            from postroom.connections.django import client as django

            return SyncClient(
                django.run,
                django.require,
                django.savepoint,
                django.reported_setting,
                django.database,
                django.driver_connections,
            )
        case "own":
            return SyncClient(_run_own, _require_own, methodcaller("savepoint"))
    raise PutRefused(
        f"cannot join a transaction of {cls.__module__}.{cls.__qualname__}; as the first argument, "
        "pass a connection of sqlite3, aiosqlite, asyncpg, psycopg, psycopg2, PyMySQL, "
        "mysqlclient, asyncmy, aiomysql, pymssql, pyodbc or Django, or a SQLAlchemy Connection, "
        "Session, AsyncConnection or AsyncSession"
    )


def is_awaited(cls: type) -> bool:
    """Return whether a connection's class is async; raises PutRefused if it has no client."""
    return isinstance(_client(cls), AsyncClient)


@cache
def sync_client(cls: type) -> SyncClient:
    """Return the client of a connection's class; raises PutRefused if there is none."""
    if isinstance(client := _client(cls), SyncClient):
        return client
    raise PutRefused(
        f"{cls.__name__} is asynchronous: use Outbox and await its put, or pass its synchronous "
        "counterpart"
    )


@cache
def async_client(cls: type) -> AsyncClient:
    """Return the client of a connection's class; raises PutRefused if there is none."""
    if isinstance(client := _client(cls), AsyncClient):
        return client
    if client_name(cls) == "own":
        return client.awaited()
    raise PutRefused(
        f"{cls.__name__} is synchronous and would block the event loop: use SyncOutbox, in a "
        "separate thread"
    )


_DATABASES = {
    "sqlite": "SQLite",
    "postgresql": "PostgreSQL",
    "mysql": "MySQL",
    "mssql": "SQL Server",
}


def require_database(client: SyncClient | AsyncClient, connection: object, store: str) -> None:
    """Raise PutRefused if the store and the connection use different kinds of database.

    `store` is the name of the store's driver. Only the built-in SQL stores are checked.
    """
    found = client.database(connection)
    if found != store and found in _DATABASES and store in _DATABASES:
        raise PutRefused(
            f"this is a connection to {_DATABASES[found]}, but the store is on "
            f"{_DATABASES[store]}: connect to the database of the store, or point the store "
            "(`store` in postroom.toml, or POSTROOM_STORE) at the connection's database"
        )


def _run_own(connection: OwnTransaction, statement: Statement) -> int:
    return connection.execute(statement)


def _require_own(connection: OwnTransaction) -> None:
    if not connection.in_transaction:
        raise NoTransaction(
            "this transaction has ended or has not begun; use `with store.begin() as connection:`"
        )
