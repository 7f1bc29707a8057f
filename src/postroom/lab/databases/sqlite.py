"""A shop database in an SQLite file."""

import sqlite3
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from postroom.connections import sqlite3_transactions
from postroom.lab.databases.base import HandlerClient, Rows, ShopConnection, Write
from postroom.lab.errors import ConstraintViolation, Unavailable
from postroom.lab.shop import TOPIC, routes
from postroom.message import Message
from postroom.outbox import SyncOutbox
from postroom.stores.sqlite import SqliteStore

TIMEOUT = timedelta(seconds=1)


@dataclass(frozen=True, slots=True)
class SqliteDatabase:
    """One SQLite file, whose folder must exist."""

    path: Path

    numbered = "INTEGER PRIMARY KEY AUTOINCREMENT"

    @property
    def name(self) -> str:
        """The database's name in the shop."""
        return self.path.stem

    def create(self, tables: str, rows: Sequence[Write] = ()) -> None:
        """Create tables and insert rows."""
        with closing(connect(self.path)) as connection:
            connection.execute("PRAGMA journal_mode = WAL")
            connection.executescript(tables)
            for sql, values in rows:
                connection.execute(sql, values)

    def connect(self, number: int = 0, *, topic: str = TOPIC) -> SqliteConnection:
        """Return a connection for writing orders, whose messages go to `topic`."""
        del number
        return SqliteConnection(self.path, topic)

    @asynccontextmanager
    async def handler_client(self) -> AsyncIterator[HandlerClient]:
        """Provide a consumer's database access."""
        begin = sqlite3_transactions(self.path, timeout=TIMEOUT.total_seconds())
        yield HandlerClient("sqlite3", begin, _run)

    def store(self, *, timeout: timedelta | None = TIMEOUT) -> SqliteStore:
        """Return Postroom's store for this file, not opened."""
        if timeout is None:
            return SqliteStore(self.path)
        return SqliteStore(self.path, busy_timeout=timeout)

    def execute(self, sql: str, *values: object) -> int:
        """Run a statement in a transaction of its own; return how many rows it affected."""
        with closing(connect(self.path)) as connection:
            return connection.execute(sql, values).rowcount

    def secondary(self) -> SqliteDatabase:
        """Return a second file, because SQLite allows one writer at a time."""
        return SqliteDatabase(self.path.with_suffix(".aside.db"))

    def read(self, sql: str, *values: object) -> Rows:
        """Return the rows of a query, for verification."""
        file = f"file:{self.path}?mode=rw"
        try:
            with closing(sqlite3.connect(file, uri=True, timeout=10)) as connection:
                connection.execute("PRAGMA query_only = ON")
                return connection.execute(sql, values).fetchall()
        except sqlite3.OperationalError as error:
            raise Unavailable(f"{self.name}: {error}") from error

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Block all writers for the duration of the `with` block."""
        with closing(connect(self.path)) as connection:
            connection.execute("BEGIN EXCLUSIVE")
            yield
            connection.execute("ROLLBACK")

    def remove(self) -> None:
        """Do nothing: the file is removed with its folder."""

    def close(self) -> None:
        """Do nothing: nothing is kept open."""


class SqliteConnection(ShopConnection):
    """Writes orders on a sqlite3 connection. The file allows one transaction at a time."""

    client = "sqlite3"

    def __init__(self, path: Path, topic: str) -> None:
        """Open the file."""
        self._connection = connect(path)
        self._outbox = SyncOutbox(SqliteStore(path), routes=routes(topic))

    def begin(self) -> None:
        """Begin a transaction, taking the write lock immediately."""
        self.rows("BEGIN IMMEDIATE")

    def rollback(self) -> None:
        """Roll back any open transaction."""
        if self._connection.in_transaction:
            self._connection.execute("ROLLBACK")

    def rows(self, sql: str, *values: object) -> Rows:
        """Run a statement; return its rows, if it has any."""
        with _translated():
            return self._connection.execute(sql, values).fetchall()

    def put(self, event: object) -> Message:
        """Put an event into the outbox, in the transaction."""
        with _translated():
            (message,) = self._outbox.put(self._connection, event)
            return message

    def close(self) -> None:
        """Disconnect."""
        self._connection.close()


def connect(path: Path) -> sqlite3.Connection:
    """Open a database in autocommit mode, with foreign keys enforced."""
    connection = sqlite3.connect(path, timeout=10, isolation_level=None)
    connection.execute("PRAGMA foreign_keys = ON")
    return connection


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as error:
        raise Unavailable(str(error)) from error
    except sqlite3.IntegrityError as error:
        raise ConstraintViolation(str(error)) from error


def _run(connection: sqlite3.Connection, sql: str, values: Sequence[object]) -> None:
    connection.execute(sql, values)
