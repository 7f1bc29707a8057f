"""Run statements and open transactions on the standard library's sqlite3 connections."""

import os
import sqlite3
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from os import PathLike
from typing import Any, Literal, Self

from postroom.connections.await_check import is_in_handler
from postroom.connections.detect import trusted, unwrapped
from postroom.connections.protocols import SqliteConnection
from postroom.errors import NoTransaction
from postroom.process.forks import FileId, Forkable, InheritedTransaction, check, file_id_of
from postroom.store.statement import Statement

BATCH = "postroom_batch"
"""The savepoint that makes a multi-row statement atomic."""

BEGIN = 'connection.execute("BEGIN IMMEDIATE")'
NOT_BEGUN = (
    "the sqlite3 connection is not in a transaction, so the message would be committed alone; "
    'begin one with connection.execute("BEGIN IMMEDIATE") before the first write, or connect '
    "with autocommit=False"
)
DEFAULT_TIMEOUT = 5.0
"""The default lock timeout of `sqlite3.connect`, in seconds."""
_PAUSE = 0.001
CLOSED = "the connection is closed; put the message before closing it"


def run(connection: SqliteConnection, statement: Statement) -> int:
    """Run the statement; sqlite3 supports `:name` parameters natively."""
    rows = statement.rows
    if len(rows) == 1:
        return connection.execute(statement.sql, rows[0]).rowcount
    if not rows:
        return 0
    connection.execute(f"SAVEPOINT {BATCH}")
    try:
        affected = connection.executemany(statement.sql, rows).rowcount
    except BaseException:
        # Some errors, such as a full disk, have already rolled back the whole transaction.
        if connection.in_transaction:
            connection.execute(f"ROLLBACK TO {BATCH}")
            connection.execute(f"RELEASE {BATCH}")
        raise
    connection.execute(f"RELEASE {BATCH}")
    return affected


def begin_writing(connection: sqlite3.Connection, *, timeout: float, waited: float = 0.0) -> None:
    """Run BEGIN IMMEDIATE, waiting up to `timeout - waited` seconds for the write lock.

    SQLite's busy handler sleeps up to 100 ms between tries, so against a writer that rarely pauses
    it takes seconds to get the lock. This function retries about every millisecond.
    """
    deadline = time.monotonic() + timeout - waited
    connection.execute("PRAGMA busy_timeout = 0")
    try:
        while True:
            try:
                connection.execute("BEGIN IMMEDIATE")
            except sqlite3.OperationalError as error:
                if not _is_busy(error) or time.monotonic() >= deadline:
                    raise
            else:
                return
            time.sleep(_PAUSE)
    finally:
        connection.execute(f"PRAGMA busy_timeout = {int(timeout * 1000)}")


def _is_busy(error: sqlite3.Error) -> bool:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_BUSY


def require(connection: SqliteConnection) -> None:
    """Raise `NoTransaction` unless a transaction is open.

    A transaction opened by a bare SAVEPOINT is accepted. Its RELEASE commits the message and the
    business data together.
    """
    try:
        begun = connection.in_transaction
    except sqlite3.ProgrammingError as error:
        raise NoTransaction(CLOSED) from error
    if not begun:
        raise NoTransaction(NOT_BEGUN, opening=BEGIN)


_RELEASES: dict[int, Callable[[], None]] = {}
"""Callbacks that let the next thread begin a transaction, by `id` of the connection in use."""


def release_writer_lock(connection: sqlite3.Connection) -> None:
    """Let other threads begin, after this transaction was rolled back from outside its thread."""
    if (release := _RELEASES.get(id(connection))) is not None:
        release()


@contextmanager
def releasing(connection: object, release: Callable[[], None]) -> Iterator[None]:
    """Have `release_writer_lock` call `release` for this connection, during the block."""
    key = id(unwrapped(connection))
    _RELEASES[key] = release
    try:
        yield
    finally:
        del _RELEASES[key]


class WriterQueue:
    """Lets the threads of a process write to one database in turn.

    SQLite allows one writer, and its busy handler sleeps up to 100 ms between tries. Threads queue
    here instead, without a timeout, because a slow handler is not an outage. A nested call in one
    thread skips the queue, so it gets SQLite's error instead of a deadlock.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._owner = os.getpid(), 0
        """The process and thread that hold the lock."""

    @contextmanager
    def turn(self) -> Iterator[Callable[[], None]]:
        """Wait for this thread's turn; yield a function that ends it early."""
        me = os.getpid(), threading.get_ident()
        if self._owner[0] != me[0]:
            self._lock, self._owner = threading.Lock(), (me[0], 0)
        queued = self._owner != me
        if queued:
            self._lock.acquire()
            self._owner = me

        def release() -> None:
            nonlocal queued
            if queued:
                queued, self._owner = False, (me[0], 0)
                self._lock.release()

        try:
            yield release
        finally:
            release()


class WatchedConnection(sqlite3.Connection):
    """Notices statements that change the session, such as a pragma or a temporary table.

    It reads their text. An authorizer would need the GIL while SQLite holds the connection's mutex,
    which freezes the process when a second thread interrupts a handler on that connection.
    """

    has_changed = False

    def note(self, sql: str) -> None:
        """Set `has_changed` if the statement may leave state behind."""
        if not self.has_changed:
            # A process that only puts reuses no connection, and does not need the module.
            from postroom.connections.handlers import session_state

            self.has_changed = session_state.may_change_session(sql)

    def cursor(self, factory: Any = None) -> Any:
        """Return a watched cursor; a caller's own class may run anything."""
        if factory is not None:
            self.has_changed = True
        return super().cursor(factory or _WatchedCursor)

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        """Run the statement on a watched cursor."""
        return super().cursor(_WatchedCursor).execute(sql, parameters)

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        """Run the statements on a watched cursor."""
        return super().cursor(_WatchedCursor).executescript(script)


class _WatchedCursor(sqlite3.Cursor):
    connection: WatchedConnection

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        self.connection.note(sql)
        return super().execute(sql, parameters)

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        self.connection.note(script)
        return super().executescript(script)


class _Connection(WatchedConnection):
    """Lets a consumer replace `commit` and `rollback`, also for `with connection:`."""

    def note(self, sql: str) -> None:
        if is_in_handler():
            super().note(sql)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> Literal[False]:
        if kind is None:
            self.commit()
        else:
            self.rollback()
        return False


class SqliteTransactions(Forkable):
    """Opens transactions on one database file, and reuses the connections."""

    def __init__(self, path: str | PathLike[str], **arguments: Any) -> None:
        super().__init__(path)
        self._arguments: dict[str, Any] = {"factory": _Connection, **arguments}
        self._idle: list[_Pooled] = []
        self._file_id: FileId = None
        self._timeout = max(float(arguments.get("timeout", DEFAULT_TIMEOUT)), 0.0)
        self._locked_since: float | None = None
        """When the current series of failed lock waits began; None after a successful one."""
        self._writers = WriterQueue()
        # This also runs at exit: Python warns about every unclosed connection.
        weakref.finalize(self, _close_all, self._idle)

    @contextmanager
    def __call__(self) -> Iterator[sqlite3.Connection]:
        """Begin with BEGIN IMMEDIATE; commit at the end of the block, roll back on an error."""
        asked = time.monotonic()
        with (
            self._writers.turn() as release,
            self.using(),
            self._transaction(asked) as connection,
            releasing(connection, release),
        ):
            yield connection

    @contextmanager
    def _transaction(self, asked: float) -> Iterator[sqlite3.Connection]:
        pooled = self._take()
        connection = pooled.connection
        healthy = False
        try:
            self._begin(connection, asked)
            try:
                yield connection
                self._commit(pooled)
                healthy = True
            except BaseException as error:
                failed = isinstance(error, sqlite3.Error)
                healthy = pooled.ours and _rolled_back(connection) and not failed
                raise
        finally:
            if healthy and not (getattr(connection, "has_changed", False) and pooled.has_file()):
                self._idle.append(pooled)
            else:
                pooled.close()

    def _begin(self, connection: sqlite3.Connection, asked: float) -> None:
        """Wait for SQLite's write lock, counting time queued behind failed waits as waited.

        Otherwise the last of ten queued handlers would fail only after ten timeouts.
        """
        now = time.monotonic()
        since = now if self._locked_since is None else max(self._locked_since, asked)
        try:
            begin_writing(connection, timeout=self._timeout, waited=now - since)
        except sqlite3.OperationalError:
            self._locked_since = self._locked_since or now
            raise
        self._locked_since = None

    def _commit(self, pooled: _Pooled) -> None:
        if not pooled.ours:  # a forked child is leaving a block that its parent entered
            raise InheritedTransaction(self.database)
        pooled.connection.execute("COMMIT")

    def close(self) -> None:
        """Close the idle connections; new ones are opened on demand."""
        _close_all(self._idle)

    def close_before_fork(self) -> None:
        """Close the idle connections to files, before a fork."""
        for pooled in tuple(self._idle):
            if pooled.has_file():
                self._idle.remove(pooled)
                pooled.connection.close()

    def _take(self) -> _Pooled:
        """Return an idle connection to the file currently at the path, or open a new one."""
        file_id = file_id_of(self.database)
        if file_id is None and self._file_id is not None:
            raise _gone(self.database)
        while self._idle:
            pooled = self._idle.pop()
            if pooled.ours and pooled.file_id == file_id:
                return pooled
            pooled.close()
        check(self.database)
        # One thread at a time uses a connection, not always the one that opened it.
        connection = sqlite3.connect(
            self.database, isolation_level=None, check_same_thread=False, **self._arguments
        )
        self._file_id = file_id_of(self.database)
        return _Pooled(connection, os.getpid(), self._file_id)


_INHERITED: list[sqlite3.Connection] = []


@dataclass(frozen=True, slots=True)
class _Pooled:
    connection: sqlite3.Connection
    pid: int
    file_id: FileId

    @property
    def ours(self) -> bool:
        return self.pid == os.getpid()

    def has_file(self) -> bool:
        """Return False for an in-memory database, whose data would be lost on close."""
        return bool(self.connection.execute("PRAGMA database_list").fetchone()[2])

    def close(self) -> None:
        if self.ours:
            self.connection.close()
        else:
            # Opened before a fork: closing it here could harm the parent's connection.
            _INHERITED.append(self.connection)


def _gone(path: str | PathLike[str]) -> sqlite3.OperationalError:
    error = sqlite3.OperationalError(f"the database file {path} no longer exists")
    error.sqlite_errorcode = sqlite3.SQLITE_CANTOPEN
    error.sqlite_errorname = "SQLITE_CANTOPEN"
    return error


def _rolled_back(connection: sqlite3.Connection) -> bool:
    """Roll back any open transaction; return whether the connection is reusable."""
    try:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
    except sqlite3.Error:
        return False
    return True


def _close_all(pooled: list[_Pooled]) -> None:
    while pooled:
        pooled.pop().close()


def sqlite3_transactions(path: str | PathLike[str], **arguments: Any) -> SqliteTransactions:
    """Return a function that opens a transaction on the database file, for use with `with`.

    Each `with begin() as connection:` commits at the end and rolls back on an error. It uses BEGIN
    IMMEDIATE, so that writers wait for the lock at the start instead of midway. Connections are
    reused by later transactions in any thread; `close()` closes them. `arguments` are passed to
    `sqlite3.connect`.
    """
    return trusted(SqliteTransactions(path, **arguments))
