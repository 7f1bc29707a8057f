"""Open and validate the broker's file, run transactions, and translate SQLite errors."""

import sqlite3
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.resources import files
from pathlib import Path

from postroom.brokers.client import check_version
from postroom.errors import BrokerUnavailable, OutcomeUnknown
from postroom.process.forks import FileId, Forkable, InheritedTransaction, check, file_id_of

APPLICATION_ID = 0x506F7374
"""Identifies the file in its header, so that no other database is mistaken for a broker."""
SCHEMA_VERSION = 1

_MINIMUM = (3, 9)
"""For `json_each`."""
_PRIMARY = 0xFF  # extended codes carry the primary one in their low byte
_REASONS = {
    sqlite3.SQLITE_BUSY: "another connection has it locked",
    sqlite3.SQLITE_LOCKED: "another connection has it locked",
    sqlite3.SQLITE_PROTOCOL: "another process has it locked",
    sqlite3.SQLITE_READONLY: "it is read-only",
    sqlite3.SQLITE_PERM: "access is not permitted",
    sqlite3.SQLITE_AUTH: "access is not permitted",
    sqlite3.SQLITE_CANTOPEN: "it cannot be opened; check that its directory exists and is writable",
    sqlite3.SQLITE_FULL: "the disk is full",
    sqlite3.SQLITE_IOERR: "the disk reports an error",
    sqlite3.SQLITE_NOTADB: "it is not a SQLite database",
    sqlite3.SQLITE_CORRUPT: "it is corrupt",
}
_BUSY = frozenset({sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_PROTOCOL})
_UNDONE_AT_COMMIT = _BUSY | {sqlite3.SQLITE_FULL, sqlite3.SQLITE_READONLY}
_FIRST_PAUSE = 0.000_2
_LONGEST_PAUSE = 0.004


class LockTimeout(BrokerUnavailable):
    """Another connection held the write lock until the deadline."""


class BrokerFile(Forkable):
    """One thread's connection to the file; opened on demand, and reopened after a failure."""

    def __init__(self, path: Path) -> None:
        """Store the path without accessing the file."""
        super().__init__(path)
        self.path = path
        self._connection: sqlite3.Connection | None = None
        self._file_id: FileId = None
        self._durable: bool | None = None

    @contextmanager
    def transaction(self, *, durable: bool, deadline: float) -> Iterator[sqlite3.Connection]:
        """Run the block in a write transaction; with `durable`, sync the commit to disk.

        Raises BrokerUnavailable if nothing was changed (LockTimeout after `deadline`, a
        `time.monotonic` value), and OutcomeUnknown if a failed commit may have taken effect.
        """
        with self._translated(), self.using():
            connection = self._opened(deadline)
            self._set_durable(connection, durable=durable)
            self._begin(connection, deadline)
            try:
                yield connection
            except BaseException:
                _roll_back(connection)
                raise
            self._commit(connection)

    @contextmanager
    def reading(self, *, deadline: float) -> Iterator[sqlite3.Connection]:
        """Run the block outside of a transaction, so each statement sees the latest state."""
        with self._translated(), self.using():
            yield self._opened(deadline)

    def close(self) -> None:
        """Close the connection; the next use opens a new one."""
        connection, self._connection = self._connection, None
        if connection is not None:
            with suppress(sqlite3.Error):
                connection.close()

    def close_before_fork(self) -> None:
        """Close the connection before a fork."""
        self.close()

    def _opened(self, deadline: float) -> sqlite3.Connection:
        if self._connection is not None and self._file_id == file_id_of(self.path):
            return self._connection
        self.close()
        check(self.path)
        check_library(self.path)
        connection = sqlite3.connect(
            self.path,
            timeout=0,
            isolation_level=None,
            check_same_thread=False,  # a fork closes it from the forking thread
        )
        try:
            timeout = max(int((deadline - time.monotonic()) * 1000), 0)
            connection.execute(f"PRAGMA busy_timeout = {timeout}")
            _prepare(connection, self.path)
            # Otherwise finished deliveries and pruned messages stay readable after an `erase`.
            connection.execute("PRAGMA secure_delete = ON")
            connection.execute("PRAGMA busy_timeout = 0")
        except BaseException:
            connection.close()
            raise
        self._connection, self._file_id = connection, file_id_of(self.path)
        self._durable = None
        return connection

    def _set_durable(self, connection: sqlite3.Connection, *, durable: bool) -> None:
        # A commit lost in a power failure only causes a redelivery, unless it is a publish or an
        # administrative change; only those wait for fsync. Neither mode can corrupt the file.
        if self._durable is not durable:
            connection.execute(f"PRAGMA synchronous = {'FULL' if durable else 'NORMAL'}")
            self._durable = durable

    def _begin(self, connection: sqlite3.Connection, deadline: float) -> None:
        # SQLite's busy handler sleeps up to 100 ms at a time, which adds too much latency.
        pause = _FIRST_PAUSE
        while True:
            try:
                connection.execute("BEGIN IMMEDIATE")
            except sqlite3.OperationalError as error:
                if primary_code(error) not in _BUSY or time.monotonic() >= deadline:
                    raise
            else:
                return
            time.sleep(pause)
            pause = min(pause * 1.5, _LONGEST_PAUSE)

    def _commit(self, connection: sqlite3.Connection) -> None:
        try:
            connection.execute("COMMIT")
        except sqlite3.Error as error:
            _roll_back(connection)
            if primary_code(error) in _UNDONE_AT_COMMIT:
                raise self._unavailable(error) from error
            self.close()
            raise OutcomeUnknown(f"{self.path}: {explain(error)}, during the commit") from error

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except InheritedTransaction as error:
            raise BrokerUnavailable(str(error)) from error
        except sqlite3.Error as error:
            if primary_code(error) is None:
                raise  # misuse of the sqlite3 module, not a problem with the file
            raise self._unavailable(error) from error

    def _unavailable(self, error: sqlite3.Error) -> BrokerUnavailable:
        reason = f"{self.path}: {explain(error)}"
        if primary_code(error) in _BUSY:
            return LockTimeout(reason)
        self.close()  # a connection opened on a read-only file stays read-only
        return BrokerUnavailable(reason)


def check_library(path: Path) -> None:
    """Raise BrokerUnavailable if Python's SQLite library is too old."""
    check_version(str(path), "SQLite", sqlite3.sqlite_version, _MINIMUM)


def primary_code(error: sqlite3.Error) -> int | None:
    """Return SQLite's primary result code, None for errors of the Python module."""
    code: int | None = getattr(error, "sqlite_errorcode", None)
    return None if code is None else code & _PRIMARY


def explain(error: sqlite3.Error) -> str:
    """Return a readable description of the error's result code."""
    name = getattr(error, "sqlite_errorname", type(error).__name__)
    return f"{_REASONS.get(primary_code(error) or 0, 'SQLite reports an error')} ({name})"


def _roll_back(connection: sqlite3.Connection) -> None:
    with suppress(sqlite3.Error):
        if connection.in_transaction:
            connection.execute("ROLLBACK")


def _prepare(connection: sqlite3.Connection, path: Path) -> None:
    """Create the tables in a new file; refuse a file of another program or a newer version."""
    if _check_schema(connection, path):
        connection.execute("PRAGMA journal_mode = WAL")
        return
    mode = connection.execute("PRAGMA journal_mode = WAL").fetchone()[0]
    if mode != "wal":
        raise BrokerUnavailable(f"{path}: WAL mode is not available; use a local, writable disk")
    connection.execute("BEGIN IMMEDIATE")
    try:
        if not _is_current(connection, path):  # another process may have been faster
            _create(connection)
        connection.execute("COMMIT")
    except BaseException:
        _roll_back(connection)
        raise


def _check_schema(connection: sqlite3.Connection, path: Path) -> bool:
    """Check in one read transaction, because another process may be creating the tables."""
    connection.execute("BEGIN")
    try:
        return _is_current(connection, path)
    finally:
        _roll_back(connection)


def _is_current(connection: sqlite3.Connection, path: Path) -> bool:
    application = connection.execute("PRAGMA application_id").fetchone()[0]
    version = connection.execute("PRAGMA user_version").fetchone()[0]
    if application == APPLICATION_ID:
        if version > SCHEMA_VERSION:
            raise BrokerUnavailable(
                f"{path}: written by a newer Postroom (broker file version {version}, this one "
                f"knows {SCHEMA_VERSION}); upgrade this installation"
            )
        return True
    tables = connection.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
    if application or version or tables:
        raise BrokerUnavailable(
            f"{path}: belongs to another program; the embedded broker needs its own file"
        )
    return False


def _create(connection: sqlite3.Connection) -> None:
    statement = ""
    text = (files("postroom.brokers.sqlite") / "schema.sql").read_text("utf-8")
    for line in text.splitlines(keepends=True):
        statement += line
        if sqlite3.complete_statement(statement):
            connection.execute(statement)
            statement = ""
    connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")
    connection.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")
