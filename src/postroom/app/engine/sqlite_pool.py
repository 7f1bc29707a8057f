"""Reuse the connections of `from_url`'s SQLite engine, while Postroom has the file open anyway.

A new connection parses the whole schema, which takes longer than a commit. But an idle connection
keeps the WAL in use and must not cross a fork, so none stays open at other times.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakSet

from sqlalchemy import Engine, event
from sqlalchemy.exc import DisconnectionError
from sqlalchemy.pool import ConnectionPoolEntry

from postroom.connections.sqlite import WatchedConnection
from postroom.process.forks import Forkable, file_id_of, notice_fork

_CONNECTION = "postroom_connection"


class ReusableConnection(WatchedConnection):
    """Knows what would make it differ from a new connection."""

    def __init__(self, database: str, *arguments: Any, **options: Any) -> None:
        super().__init__(database, *arguments, **options)
        self.path = database
        self.file_id = file_id_of(database)
        self.cursors = WeakSet[sqlite3.Cursor]()
        self.has_changed = True  # not watched yet, so the pragmas of connect hooks may stay

    def cursor(self, factory: Any = None) -> Any:
        """Remember the cursor, whose unread rows would keep an old snapshot open."""
        cursor = super().cursor(factory)
        self.cursors.add(cursor)
        return cursor


class SqliteReuse(Forkable):
    """Closes each connection that returns to the engine's pool, unless it may be reused."""

    def __init__(self, engine: Engine) -> None:
        """The engine must connect with the factory `ReusableConnection`."""
        super().__init__(engine.url.database or "")
        self._blocks: list[None] = []
        self._idle: dict[Any, bool] = {}
        """Whoever removes one owns it; no lock, which a forked child could inherit."""
        event.listen(engine, "checkout", self._check_out)
        event.listen(engine, "checkin", self._check_in)
        event.listen(engine, "close", self._forget)

    @contextmanager
    def enabled(self) -> Iterator[None]:
        """Reuse connections until the last such block ends."""
        self._blocks.append(None)
        try:
            yield
        finally:
            self._blocks.pop()
            if not self._blocks:
                self.close_before_fork()

    def close_before_fork(self) -> None:
        """Close the idle connections; the pool replaces each when it is next needed."""
        for connection in tuple(self._idle):
            if self._idle.pop(connection, False):
                connection.close()

    def _check_out(self, _connection: object, entry: ConnectionPoolEntry, _proxy: object) -> None:
        notice_fork()
        connection: Any = entry.info.get(_CONNECTION)
        if connection is None:
            driver: Any = entry.driver_connection
            connection = entry.info[_CONNECTION] = getattr(driver, "_conn", driver)  # of aiosqlite
            connection.has_changed = not self._blocks
        elif not self._idle.pop(connection, False):
            raise DisconnectionError("the connection was closed")
        elif connection.file_id != file_id_of(connection.path):
            raise DisconnectionError("the file was replaced")

    def _check_in(self, usable: object, entry: ConnectionPoolEntry) -> None:
        connection = usable and entry.info.get(_CONNECTION)
        if self._blocks and connection and connection.file_id and not connection.has_changed:
            for cursor in tuple(connection.cursors):
                cursor.close()
            self._idle[connection] = True
        else:
            entry.close()

    def _forget(self, _connection: object, entry: ConnectionPoolEntry) -> None:
        self._idle.pop(entry.info.get(_CONNECTION), None)
