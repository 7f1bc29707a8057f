"""Watch an SQLite file for commits, on a dedicated thread.

The thread polls `PRAGMA data_version`, because file events alone are unreliable. On Linux, inotify
decides when to poll. It is called through `ctypes`, because packages for it add threads or compiled
code.
"""

import asyncio
import sqlite3
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from postroom._internal.commit_poller import VERSION, CommitPoller
from postroom.errors import StoreError
from postroom.stores.sqlite.thread import ConnectionThread

_REPLACED_CHECK_INTERVAL = 0.2
"""Seconds between checks of whether the file was replaced."""


class Watcher:
    """Detects commits by any process, including this one."""

    def __init__(
        self,
        path: Path,
        connect: Callable[[], sqlite3.Connection],
        translate_error: Callable[[sqlite3.Error], StoreError],
    ) -> None:
        """Set up the thread; `translate_error` translates SQLite errors."""
        self._path = path
        self._connect = connect
        self._translate = translate_error
        self._thread = ConnectionThread("postroom-sqlite-watch", path, self._connected)
        self._poller = CommitPoller()
        self._closing = False
        self._seen: int | None = None
        self._watching: asyncio.Future[None] | None = None

    async def begin(self) -> None:
        """Record the current data version as the baseline, unless there already is one."""
        if self._seen is None:
            await self._thread.run(self._poll)

    async def commit_or(self, *others: asyncio.Future[Any]) -> None:
        """Return after the next commit, or when one of the futures is done.

        The thread watches for one caller at a time; a second caller returns when that watch ends.
        """
        if self._watching is not None and not self._watching.done():
            await asyncio.wait({self._watching, *others}, return_when=asyncio.FIRST_COMPLETED)
            return
        stop = threading.Event()
        self._watching = watching = asyncio.ensure_future(
            self._thread.run(lambda connection: self._follow(connection, stop))
        )
        try:
            await asyncio.wait({watching, *others}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            stop.set()
            self._poller.interrupt()
            (failure,) = await asyncio.gather(watching, return_exceptions=True)
        if isinstance(failure, BaseException):
            raise failure

    def abandon(self) -> None:
        """Discard the connection without closing it, in a forked child: the parent owns it."""
        self._thread.abandon()
        self._poller.close()

    async def close(self) -> None:
        """Stop watching, disconnect and stop the thread."""
        self._closing = True
        self._poller.interrupt()
        await self._thread.close()
        self._poller.close()

    def _connected(self) -> sqlite3.Connection:
        connection = self._connect()
        try:
            connection.execute(VERSION).fetchone()  # creates the WAL file that is watched
        except sqlite3.Error as error:
            connection.close()
            raise self._translate(error) from error
        self._poller.follow(self._path)
        return connection

    def _follow(self, connection: sqlite3.Connection, stop: threading.Event) -> None:
        check_at = time.monotonic() + _REPLACED_CHECK_INTERVAL
        while not (self._closing or self._poll(connection) or stop.is_set()):
            with self._thread.idle():
                self._poller.wait()
            if not self._thread.connected:
                return
            if time.monotonic() >= check_at:
                if self._thread.replaced:
                    return
                check_at = time.monotonic() + _REPLACED_CHECK_INTERVAL

    def _poll(self, connection: sqlite3.Connection) -> bool:
        """Return whether there was a commit since the last check."""
        try:
            (version,) = connection.execute(VERSION).fetchone()
        except sqlite3.Error as error:
            self._thread.drop()
            raise self._translate(error) from error
        if version == self._seen:
            return False
        self._seen = version
        self._poller.committed()
        return True
