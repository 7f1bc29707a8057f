"""Interrupt, roll back or discard a connection that the consumer got from `begin`.

All of it is best effort: the connection may be closed or lost at any moment.
"""

import inspect
import socket
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from postroom.connections import mysql
from postroom.connections.at_once import at_once
from postroom.connections.clients import sync_client
from postroom.connections.detect import client_name, unwrapped
from postroom.connections.failures.outages import wrong_server
from postroom.connections.handlers.call_scope import opened_by
from postroom.connections.sqlite import release_writer_lock
from postroom.connections.transaction import JoinedTransaction
from postroom.store.statement import Statement

_BLOCKED = 0.1
"""Seconds after which a SQLite connection counts as busy with a long statement."""
_ACTIVE = 1
"""libpq's status while a statement runs."""
_resizing = threading.Lock()


async def discard_if_wrong_server(connection: Any, error: BaseException) -> None:
    """Remove a connection from its pool if it has stayed on the old primary after a failover.

    A connection without a pool stays open, because nothing would replace it.
    """
    if not wrong_server(error):
        return
    connection = resolved(connection)
    client, closing = _client_of(connection), None
    with suppress(Exception):
        if client.startswith("sqlalchemy"):
            closing = connection.invalidate()
        elif client == "asyncpg" and hasattr(connection, "_con"):
            connection.terminate()
        elif client.startswith("psycopg") and getattr(connection, "_pool", None) is not None:
            connection.pgconn.finish()
        if inspect.isawaitable(closing):
            await closing


def note_pool(connection: Any) -> None:
    """Let an idle worker find the SQLAlchemy pool of a connection that has run a statement."""
    if _client_of(connection).startswith("sqlalchemy"):
        from postroom.connections.sqlalchemy.client import joined_connection, release_when_idle

        if (joined := joined_connection(connection)) is not None:
            release_when_idle(joined.engine)


def _opened_by(thread: int) -> list[Any]:
    connections = (reference() for reference in opened_by.keyrefs())
    return [opened for opened in connections if opened and opened_by.get(opened) == thread]


def _psycopg_status(driver: object) -> int | None:
    """Return libpq's transaction status; no other client tells whether a statement is running."""
    return getattr(getattr(driver, "info", None), "transaction_status", None)


def cancel_django_statements(thread: int) -> None:
    """Cancel the PostgreSQL statement for which the thread waits, or it could autocommit."""
    for connection in _opened_by(thread):
        if _client_of(connection) == "django" and _psycopg_status(connection.connection) == _ACTIVE:
            cancel = Interruption(connection).cancel_statement  # it may block on the network
            threading.Thread(target=cancel, daemon=True).start()


def roll_back_own_transactions(thread: int) -> None:
    """Release the locks of a thread that has been stopped, but waits in C code; it may block."""
    for connection in _opened_by(thread):
        # A closed connection of SQLAlchemy has no driver any more.
        if getattr(connection, "in_atomic_block", True) and opened_by.pop(connection, None):
            roll_back_from_outside(connection)


def roll_back_from_outside(connection: Any) -> None:
    """Roll back the transaction of a thread that will raise at its next step; it may block."""
    interruption = Interruption(connection, on_mysql=True)
    interruption.roll_back()
    interruption.restore()
    interruption.close()


class Interruption:
    """Stops the transaction of a synchronous connection from another thread."""

    def __init__(self, connection: Any, *, on_mysql: bool = False) -> None:
        """Call it in the connection's own thread, where a scoped session can be resolved."""
        self._connection = resolved(connection)
        self._write_protected: list[sqlite3.Connection] = []
        self._enlarged: list[Any] = []
        self._sockets: dict[int, socket.socket] = {}
        """By MySQL session; mysqlclient does not tell another thread while a statement runs."""
        self.disconnected: list[int] = []
        """The MySQL sessions that `roll_back` has disconnected; see `kill_query`."""
        for driver in filter(mysql.is_driver, self._drivers() if on_mysql else ()):
            with suppress(Exception):
                session = driver.thread_id()
                self._sockets[session] = socket.socket(fileno=socket.dup(mysql.socket_of(driver)))

    def close(self) -> None:
        """Release what the constructor has acquired."""
        for duplicate in self._sockets.values():
            duplicate.close()

    def cancel_statement(self) -> None:
        """Make the running statement fail, if there is one."""
        for driver in self._drivers():
            with suppress(Exception):
                if isinstance(driver, sqlite3.Connection):
                    self._write_protect(driver)
                elif hasattr(driver, "cancel_safe"):
                    driver.cancel_safe(timeout=2)
                else:
                    driver.cancel()

    def roll_back(self) -> None:
        """Release the locks and make later writes fail, while the other thread keeps running."""
        self.cancel_statement()
        for session, duplicate in self._sockets.items():
            with suppress(OSError):
                self.disconnected.append(session)
                duplicate.shutdown(socket.SHUT_RDWR)
        for driver in self._drivers():
            with suppress(Exception):
                if isinstance(driver, sqlite3.Connection):
                    # Do this first: after the rollback, each write would autocommit.
                    self._write_protect(driver)
                    if driver.in_transaction:
                        driver.execute("ROLLBACK")
                    release_writer_lock(driver)
                elif not mysql.is_driver(driver):
                    # Closing the connection would free memory that the other thread uses.
                    with socket.socket(fileno=socket.dup(driver.fileno())) as duplicate:
                        duplicate.shutdown(socket.SHUT_RDWR)

    def leave_pool(self) -> None:
        """Free the pool's slot after `roll_back`: the other thread may never return it."""
        if _client_of(self._connection).startswith("sqlalchemy"):
            from postroom.connections.sqlalchemy.client import detach

            with suppress(Exception):
                detach(self._connection)
            return
        for driver in self._drivers():
            pool = getattr(driver, "_pool", None)  # psycopg's, also under Django
            if pool is not None:
                _resize(pool, 1)
                self._enlarged.append(pool)

    def restore(self) -> None:
        """Make the connection reusable; call it after the handler has returned."""
        while self._enlarged:
            _resize(self._enlarged.pop(), -1)
        for driver in self._write_protected:
            with suppress(sqlite3.Error):
                driver.execute("PRAGMA query_only = off")

    def _write_protect(self, driver: sqlite3.Connection) -> None:
        try:
            self._write_protected.append(driver)
            _execute_when_idle(driver, "PRAGMA query_only = on")
        except sqlite3.ProgrammingError:  # check_same_thread allows nothing else
            driver.interrupt()
            raise

    def _drivers(self) -> list[Any]:
        cls: type = type(self._connection)
        with suppress(Exception):
            drivers = sync_client(cls).driver_connections(self._connection)
            return [unwrapped(driver) for driver in drivers]
        return []


def _resize(pool: Any, change: int) -> None:
    with _resizing, suppress(Exception):  # it may be closed
        max_size = pool.max_size + change
        min_size = min(pool.min_size, max_size)
        if change > 0 and min_size:  # only a higher minimum connects for a client that waits
            pool.resize(min(pool.get_stats()["pool_size"] + 1, max_size), max_size)
        if pool.max_size:  # otherwise it has no limit
            pool.resize(min_size, max_size)


def _execute_when_idle(driver: sqlite3.Connection, sql: str) -> None:
    """Interrupt the other thread's statements until none is running, then execute ours.

    With recent SQLite versions, `execute` waits for the connection's mutex while holding the GIL,
    which freezes the process. `serialize` releases the GIL, and does nothing for an unknown name.
    """
    while True:
        with _interrupting_if_blocked(driver) as interrupted:
            with suppress(sqlite3.OperationalError, AttributeError):  # missing before SQLite 3.36
                driver.serialize(name="postroom_no_such_database")
            if not interrupted.is_set():
                driver.execute(sql)
                return
        time.sleep(_BLOCKED)  # the handler may catch the error and start another statement


@contextmanager
def _interrupting_if_blocked(driver: sqlite3.Connection) -> Iterator[threading.Event]:
    # Wait first: while the handler has an open cursor, an interrupt fails our statements too.
    interrupted, done = threading.Event(), threading.Event()

    def interrupt() -> None:
        while not done.wait(_BLOCKED):
            interrupted.set()
            driver.interrupt()

    thread = threading.Thread(target=interrupt, daemon=True)
    thread.start()
    try:
        yield interrupted
    finally:
        done.set()
        thread.join()


def resolved(connection: Any) -> Any:
    """Return the connection behind proxies, or the current session of a scoped session."""
    connection = unwrapped(connection)
    scoped = callable(connection) and _client_of(connection).startswith("sqlalchemy")
    return connection() if scoped else connection


def _client_of(connection: object) -> str:
    cls: type = type(connection)
    return client_name(cls)


def connection_ids(joined: JoinedTransaction) -> tuple[int, ...]:
    """Return what identifies the open connections behind a transaction."""
    drivers = map(unwrapped, joined.client.driver_connections(joined.connection))
    # asyncpg's pool wraps the connection anew for each use.
    return tuple([id(getattr(driver, "_con", driver)) for driver in drivers])


def driver_connections(joined: JoinedTransaction) -> list[Any]:
    """Return the client's connections behind a transaction; call it in that one's own task."""
    with suppress(Exception):
        return list(map(unwrapped, joined.client.driver_connections(joined.connection)))
    return []


def closed_sessions(drivers: list[Any]) -> list[int]:
    """Return the sessions of those async MySQL connections that a cancellation has closed."""
    connections = filter(mysql.is_driver, drivers)
    return [driver.thread_id() for driver in connections if not mysql.is_open(driver)]


def kill_query(session: int) -> Statement:
    """Return the statement that stops the statement of a MySQL session whose client is gone.

    The server notices a closed connection, and releases its locks, only after the statement ends.
    """
    return Statement(f"KILL QUERY {session:d}", [{}])


def interrupt_aiosqlite(drivers: list[Any]) -> None:
    """Stop the statements of aiosqlite, which keep running after their task is cancelled."""
    for driver in drivers:
        if _client_of(driver) == "aiosqlite":
            with suppress(Exception):
                at_once(driver.interrupt())  # it only calls sqlite3's
