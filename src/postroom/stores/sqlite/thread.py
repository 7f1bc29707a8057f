"""Run SQLite calls on a dedicated thread and connection, so they do not block the event loop."""

import asyncio
import sqlite3
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from postroom.process.forks import FileId, Forkable, file_id_of, notice_fork

_ABANDONED: list[sqlite3.Connection] = []


class ConnectionThread(Forkable):
    """Runs jobs on one connection, one at a time, in the order of submission.

    A job that has started runs to completion even if its caller is cancelled, so no transaction is
    left half done. The next job waits for it.
    """

    def __init__(self, name: str, path: Path, connect: Callable[[], sqlite3.Connection]) -> None:
        """`connect` runs on the thread when a job finds no connection, or a replaced file."""
        super().__init__(path)
        self._path = path
        self._file_id: FileId = None
        self.files = 0
        """How many different files were opened at this path; read it on the thread."""
        self._connect = connect
        self._connection: sqlite3.Connection | None = None
        self._finished = False
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=name)

    async def run[T](self, session: Callable[[sqlite3.Connection], T]) -> T:
        """Run `session` with the connection and return its result; connects first if needed."""
        return await asyncio.wrap_future(self._executor.submit(self._with_connection, session))

    def drop(self) -> None:
        """Close the connection; the next job opens a new one. Call it from a job."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def close_before_fork(self) -> None:
        """Close the connection before a fork."""
        self.drop()

    @property
    def connected(self) -> bool:
        """Whether the connection is still open; a fork may close it while a job is waiting."""
        return self._connection is not None

    @property
    def replaced(self) -> bool:
        """Whether the open file has been replaced or deleted."""
        return self._connection is not None and file_id_of(self._path) != self._file_id

    def abandon(self) -> None:
        """Discard the connection without closing it, in a forked child: the parent owns it."""
        notice_fork()
        if self._connection is not None:
            _ABANDONED.append(self._connection)
            self._connection = None

    async def close(self) -> None:
        """Wait for submitted jobs, close the connection and stop the thread."""
        try:
            await asyncio.wrap_future(self._executor.submit(self._finish))
        finally:
            self._executor.shutdown(wait=False)

    def _finish(self) -> None:
        self._finished = True
        with self.using():
            self.drop()

    def _with_connection[T](self, session: Callable[[sqlite3.Connection], T]) -> T:
        with self.using():
            try:
                return session(self._opened())
            finally:
                if self._finished:  # queued during `close`: nothing else would close it
                    self.drop()

    def _opened(self) -> sqlite3.Connection:
        if self.replaced:
            self.drop()
        if self._connection is None:
            self._connection = self._connect()
            file_id = file_id_of(self._path)
            self.files += file_id != self._file_id
            self._file_id = file_id
        return self._connection
