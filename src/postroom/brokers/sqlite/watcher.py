"""Detect commits by other processes, in a background thread."""

import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from postroom._internal.commit_poller import VERSION, CommitPoller
from postroom.process.forks import Forkable, check, file_id_of

_CHECK = 0.5
"""Seconds between checks whether the file was replaced."""
_REOPEN = 0.1


class Watcher(Forkable):
    """Calls `changed` within milliseconds of each commit to the file, by any connection.

    This is only a hint; subscriptions also poll periodically.
    """

    def __init__(self, path: Path, changed: Callable[[], None]) -> None:
        """Start the thread."""
        super().__init__(path)
        self._path = path
        self._changed = changed
        self._stop = threading.Event()
        self._poller = CommitPoller()
        self._connection: sqlite3.Connection | None = None
        self._thread = threading.Thread(target=self._run, name="postroom-watch", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread and wait for it."""
        self._stop.set()
        self._poller.interrupt()
        self._thread.join()
        self._poller.close()

    def _run(self) -> None:
        while not self._stop.is_set():
            with suppress(sqlite3.Error), self.using():
                try:
                    self._follow(self._open())
                finally:
                    self.close_before_fork()
            self._stop.wait(_REOPEN)

    def close_before_fork(self) -> None:
        """Close the connection; also called before a fork."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _open(self) -> sqlite3.Connection:
        check(self._path)
        self._connection = sqlite3.connect(
            f"{self._path.as_uri()}?mode=rw",  # never create it
            uri=True,
            isolation_level=None,
            timeout=0,
            check_same_thread=False,  # a fork closes it from the forking thread
        )
        return self._connection

    def _follow(self, connection: sqlite3.Connection) -> None:
        """Poll until the file fails or is replaced, or a fork closes the connection."""
        followed = file_id_of(self._path)
        version = connection.execute(VERSION).fetchone()
        self._poller.follow(self._path)
        self._changed()
        while file_id_of(self._path) == followed:
            check_at = time.monotonic() + _CHECK
            while time.monotonic() < check_at:
                if self._stop.is_set():
                    return
                newest = connection.execute(VERSION).fetchone()
                if newest != version:
                    version = newest
                    self._poller.committed()
                    self._changed()
                with self.idle():
                    self._poller.wait()
                if self._connection is None:
                    return
