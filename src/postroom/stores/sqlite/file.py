"""Manage an open SQLite file: run statements, detect commits and translate errors."""

import os
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from postroom._internal.commit_poller import VERSION
from postroom.errors import SchemaMismatch, StoreError, StoreUnavailable
from postroom.process.forks import check
from postroom.stores.sqlite.errors import code_of, needs_reconnect, translate
from postroom.stores.sqlite.session import Session
from postroom.stores.sqlite.thread import ConnectionThread
from postroom.stores.sqlite.watcher import Watcher
from postroom.stores.wakeups import Wakeups


class File:
    """Owns one thread for statements, and one that watches for commits."""

    def __init__(
        self,
        path: Path,
        busy: timedelta,
        wrap: Callable[[sqlite3.Connection], Session],
        check: Callable[[Session], None],
    ) -> None:
        """Open nothing yet; `wrap` wraps a connection, and `check` raises on a schema mismatch."""
        self._path = path
        self._busy = busy
        self._wrap = wrap
        self._check = check
        self._checked = False
        self._worker: ConnectionThread | None = None
        self._watcher: Watcher | None = None
        self._seen: int | None = None
        self._wakeups = Wakeups()
        self._pid = os.getpid()
        self._known = False

    async def open(self) -> None:
        """Start the threads and connect; a file that does not exist yet is not an error."""
        self._abandon_if_forked()
        if self._worker is not None:
            return
        self._known = False
        self._worker = ConnectionThread("postroom-sqlite", self._path, self._reconnect)
        self._watcher = Watcher(
            self._path, self._connect, lambda error: translate(error, self._path, self._busy)
        )
        try:
            with suppress(SchemaMismatch):
                self._seen = await self._version()
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        """Wait for running work, disconnect and stop the threads; idempotent."""
        self._abandon_if_forked()
        threads = [thread for thread in (self._worker, self._watcher) if thread is not None]
        self._worker = self._watcher = None
        for thread in threads:
            await thread.close()

    @property
    def number(self) -> int:
        """A counter that increases when the file is replaced; read it on the worker thread."""
        return 0 if self._worker is None else self._worker.files

    def create(self) -> None:
        """Create an empty file if there is none. Blocks."""
        if self._path.exists():
            return
        try:
            os.close(os.open(self._path, os.O_CREAT | os.O_RDWR, 0o666))
        except OSError as error:
            raise StoreUnavailable(
                f"cannot create {self._path}: {error.strerror}; "
                "create the directory and check its permissions"
            ) from error

    async def run[T](self, job: Callable[[Session], T], *, checked: bool = True) -> T:
        """Run `job` on the worker thread and return its result; translates SQLite errors."""
        thread = self._opened(self._worker)

        def guarded(connection: sqlite3.Connection) -> T:
            session = self._wrap(connection)
            try:
                if checked and not self._checked:
                    self._check(session)
                    self._checked = True
                return job(session)
            except sqlite3.Error as error:
                if needs_reconnect(error):
                    thread.drop()
                    self._seen = None
                if code_of(error) == sqlite3.SQLITE_BUSY:
                    self._checked = False  # it may be locked because it is not in WAL mode
                raise self._translate(error, session if checked else None) from error

        return await thread.run(guarded)

    async def changed(self, sleep: Callable[[], Awaitable[None]]) -> None:
        """Return when another connection committed since this task's last call, or `sleep` ends.

        The watcher also detects the store's own commits. The worker connection's data version
        ignores those, so it decides.
        """
        watcher = self._opened(self._watcher)
        with self._wakeups.waiting(sleep) as waiter:
            await watcher.begin()
            while self._watcher is watcher:
                version = await self._version()
                if version != self._seen:
                    self._seen = version
                    self._wakeups.wake_all()
                if waiter.is_done:
                    return
                await watcher.commit_or(waiter.ended)

    async def _version(self) -> int:
        return await self.run(
            lambda session: int(session.connection.execute(VERSION).fetchone()[0]), checked=False
        )

    def _opened[T](self, thread: T | None) -> T:
        if thread is None:
            raise StoreError(
                "the store is not open: `async with postroom:` opens it, or await store.open()"
            )
        if self._pid != os.getpid():
            raise StoreError("the store was opened before the fork: open it in the child, too")
        return thread

    def _abandon_if_forked(self) -> None:
        """Discard state inherited from the parent process, whose threads do not survive a fork."""
        if self._pid == os.getpid():
            return
        for thread in (self._worker, self._watcher):
            if thread is not None:
                thread.abandon()
        self._worker = self._watcher = None
        self._seen = None
        self._pid = os.getpid()

    def _reconnect(self) -> sqlite3.Connection:
        self._checked = False
        self._seen = None
        return self._connect()

    def _connect(self) -> sqlite3.Connection:
        if not self._path.parent.is_dir():
            raise StoreUnavailable(f"the directory {self._path.parent} does not exist: create it")
        if not self._path.exists():
            if self._known:
                raise StoreUnavailable(
                    f"the database {self._path} was deleted or moved while it was open"
                )
            raise SchemaMismatch(f"there is no database at {self._path} yet: run `postroom init`")
        try:
            check(self._path)
            connection = sqlite3.connect(
                f"{self._path.as_uri()}?mode=rw",
                uri=True,
                timeout=self._busy.total_seconds(),
                isolation_level=None,
                check_same_thread=False,  # the forking thread closes it before a fork
            )
            try:
                connection.execute("pragma synchronous = full")
            except sqlite3.Error:
                connection.close()
                raise
            self._known = True
        except sqlite3.Error as error:
            raise translate(error, self._path, self._busy) from error
        return connection

    def _translate(self, error: sqlite3.Error, session: Session | None) -> StoreError:
        """Return the error to raise; a generic SQL error usually means that a table is missing."""
        if session is not None and code_of(error) == sqlite3.SQLITE_ERROR:
            self._checked = False
            try:
                with suppress(sqlite3.Error):
                    self._check(session)
            except SchemaMismatch as mismatch:
                return mismatch
        return translate(error, self._path, self._busy)
