"""Implement the store contract on one SQLite file.

aiosqlite would add a dependency and a thread hop per statement, and a cancelled await leaves its
statement running. So each operation runs as one function on the store's thread, from `BEGIN
IMMEDIATE` to `COMMIT`. Row ids are `AUTOINCREMENT`, because with reused ones a late settle could
hit another message.

The path is resolved when the store is created. On SQLite 3.24 the store opens, but `replay`,
`reprocess` and `reconcile` are refused. On 3.25, each batch of a prune reads all inbox rows of its
consumer.

A file that is not in WAL mode, such as a `VACUUM INTO` copy, is switched as soon as it has no
readers. After the file is replaced, a relay's old leases and unsettled batches do not apply.
"""

import asyncio
import os
import sqlite3
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from urllib.parse import quote

from postroom._internal.clock import LONGEST_TIMEOUT, Clock, SystemClock, check_span, to_micros
from postroom.diagnostics import Problem
from postroom.errors import SettingsError
from postroom.message import Entry
from postroom.store import Addressed, StoreFeatures, Swept
from postroom.store.lane import Lane
from postroom.store.outcome import Settled
from postroom.store.reserved_ids import all_workers
from postroom.store.statement import Statement
from postroom.store.workers import Worker
from postroom.stores.polling import settling, sweeping
from postroom.stores.rows import new_row, used_lanes
from postroom.stores.sql import leases, migrations
from postroom.stores.sql.dialect import Procedure, Transaction
from postroom.stores.sql.overdue import place_overdue
from postroom.stores.sql.queries import check_prefix, load_migrations, load_queries
from postroom.stores.sql.statements import Values
from postroom.stores.sql.store import SqlStore
from postroom.stores.sqlite import reading
from postroom.stores.sqlite.dialect import SqliteDialect, SqliteTransaction, run
from postroom.stores.sqlite.file import File
from postroom.stores.sqlite.session import Session
from postroom.stores.sqlite.setup import keep_wal, require_library, use_wal
from postroom.stores.sqlite.worker_files import WorkerFiles
from postroom.stores.sqlite_paths import CANNOT_OPEN, IN_MEMORY_PATH

_PACKAGE = "postroom.stores.sqlite"
_NOW = "cast(strftime('%s', 'now') as integer) * 1000000"


class SqliteStore(SqlStore):
    """An outbox and inbox in an SQLite file, shared by the processes of one machine.

    Keep the tables in the application's own file, so that one transaction covers both. The file
    uses write-ahead logging (WAL). A write waits up to `busy_timeout` for the lock, and then raises
    StoreUnavailable.
    """

    name = "sqlite"
    path: Path
    _dialect: SqliteDialect
    _how_to_free_space = (
        "enlarge the disk, or move other files off it, but never the -wal file; then prune "
        "again, and new rows reuse the space"
    )
    features = StoreFeatures(wakes=True, durable=True, many_processes=True)

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        prefix: str = "postroom_",
        clock: Clock | None = None,
        busy_timeout: timedelta = timedelta(seconds=5),
    ) -> None:
        """Set the file's path (`~` is expanded) and the table prefix; opens nothing."""
        if os.fspath(path) in {"", ":memory:"}:
            raise ValueError("connections cannot share an in-memory database: use MemoryStore")
        check_span("busy_timeout", busy_timeout, most=LONGEST_TIMEOUT)
        try:
            self.path = Path(path).expanduser().absolute()
        except RuntimeError:
            raise ValueError("the home directory is unknown: write the path without ~") from None
        self._location = str(self.path)
        self.prefix = check_prefix(prefix)
        self._clock = clock or SystemClock()
        self._busy_timeout = busy_timeout
        self._sql = load_queries(_PACKAGE, prefix)
        self._migrations = load_migrations(_PACKAGE, prefix)
        self._file = File(self.path, busy_timeout, self._session, self._check)
        self._dialect = SqliteDialect(self._file, self._location)
        self._progress = sweeping.Progress()
        self._leased_in: int | None = None
        self._worker_files = WorkerFiles(self.path, self.prefix)
        self._workers_with_files: set[str] = set()

    @property
    def url(self) -> str:
        """The URL of this store, as the setting `store` takes it."""
        options = "" if self.prefix == "postroom_" else f"?prefix={self.prefix}"
        drive = self.path.drive
        return f"sqlite:///{drive}{quote(self.path.as_posix()[len(drive) :])}{options}"

    # In the caller's transaction

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        now = to_micros(self._clock.now())
        rows = [new_row(message, now) for message in messages]
        return Statement(self._sql["insert"], rows, "insert", self._location)

    def here(self) -> Statement:
        """Return the statement that affects 1 row in a transaction on this file, else 0."""
        row = {"path": self._location, "resolved": str(self.path.resolve())}
        return Statement(self._sql["here"], [row], "here")

    def _statement(self, name: str, rows: Sequence[Values]) -> Statement:
        now = to_micros(self._clock.now())
        # SQLite runs a statement once per row, so a batch uses the single-row query.
        sql = self._sql[name.replace("-many", "")]
        return Statement(sql, [{"now": now, **row} for row in rows], name, self._location)

    # The file and its tables

    async def open(self) -> None:
        """Start the threads, and connect if the file exists; idempotent."""
        if self.path.as_posix().endswith(IN_MEMORY_PATH):
            raise SettingsError(CANNOT_OPEN)
        require_library()
        await self._file.open()

    async def close(self) -> None:
        """Wait for running work, disconnect and stop the threads; idempotent."""
        await self._file.close()

    async def migrate(self) -> Sequence[str]:
        """Create the file or bring its tables up to date; return the migrations applied now."""
        await asyncio.to_thread(self._file.create)
        # Leave a file of a newer release untouched.
        await self.pending_migrations()
        await self._file.run(use_wal, checked=False)
        return await super().migrate()

    def schema(self) -> str:
        """Return the SQL of all migrations, to be run manually."""
        return "pragma journal_mode = wal;\n\n" + migrations.script(
            self._migrations, self._sql["migrated"], begin="begin immediate", now=_NOW
        )

    async def diagnose(self) -> Sequence[Problem]:
        """Return how the tables differ from what the applied migrations create."""
        applied = await self._applied()
        from postroom.stores.sqlite.drift import find_drift  # noqa: PLC0415 - not for a put

        return await self._file.run(lambda session: find_drift(session, applied))

    # Methods for the relay

    async def _renew[T](self, renew: Procedure[T]) -> T:
        async def in_this_file(tx: Transaction) -> T:
            self._leased_in = self._file.number
            return await renew(tx)

        return await super()._renew(in_this_file)

    async def give(self, lanes: Sequence[Lane]) -> None:
        """Give up these lanes; any that the relay no longer owns are left unchanged."""
        await self._dialect.write(lambda tx: leases.give(tx, self._current(lanes)))

    async def read(
        self,
        lanes: Sequence[Lane],
        *,
        limit: int,
        per_lane: int,
        max_bytes: int,
        skip: Collection[int] = (),
    ) -> Sequence[Entry]:
        """Return ready rows, oldest first; each lane that has any gets a share of `limit`."""
        in_flight = frozenset(skip)
        return await self._file.run(
            lambda session: reading.read(
                session,
                self._current(lanes),
                limit=limit,
                per_lane=per_lane,
                max_bytes=max_bytes,
                skip=in_flight,
            )
        )

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Record the outcomes of these entries; return the seqs that the relay still owned."""
        if not settled:
            return frozenset()
        used = used_lanes(lanes, (one.entry for one in settled))

        async def settle(tx: SqliteTransaction) -> frozenset[int]:
            current = self._current(used)
            done = await settling.settle(tx, current, settled, keep=keep, optimistic=False)
            await self._keep_hooks(tx, settled, done)
            return done

        return await self._dialect.write(settle)

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Hold these ready rows behind their key's head; return how many the relay still owned."""
        if not entries:
            return 0
        used = used_lanes(lanes, entries)
        return await self._dialect.write(lambda tx: settling.hold(tx, self._current(used), entries))

    async def now(self) -> datetime:
        """Return the time of the store's clock, by default this machine's."""
        return self._clock.now()

    async def sweep(
        self, lanes: Sequence[Lane], *, limit: int, orphans: bool, resumed: Sequence[Lane] = ()
    ) -> Swept:
        """Make the due rows of these lanes ready; writes nothing when nothing is due."""

        def sweep(session: Session) -> Swept:
            current = self._current(lanes)
            look = partial(sweeping.look, lanes=current, progress=self._progress, limit=limit)
            found = run(session, partial(look, orphans=orphans))
            if not found.anything:
                return Swept(next_due=found.next_due)
            with session.writing(durable=False):
                swept = run(session, lambda tx: sweeping.sweep(tx, current, found, limit=limit))
            return replace(swept, next_due=run(session, partial(look, orphans=False)).next_due)

        await place_overdue(self._dialect, resumed)
        return await self._file.run(sweep)

    async def wait(self, timeout: timedelta) -> None:
        """Wait for the timeout, by the store's clock, or until another connection commits.

        A commit between two calls makes the second return immediately. Several tasks may wait, as
        a relay and a consumer do, and a commit ends the wait of each.
        """
        await self._file.changed(lambda: self._clock.sleep(timeout.total_seconds()))

    # The workers' records, which must work while a handler holds the write lock

    async def record_worker(self, worker: Worker, *, forget: Collection[str]) -> None:
        """Write a heartbeat, and delete the named workers."""
        files = self._worker_files
        may_be_locked = bool(worker.running or worker.pause_reason)
        if may_be_locked or worker.name in self._workers_with_files:
            self._workers_with_files.add(worker.name)
            await asyncio.to_thread(files.record, worker, self._clock.now())
            if may_be_locked:
                return
        await super().record_worker(worker, forget=forget)
        if forget or worker.name in self._workers_with_files:
            await asyncio.to_thread(files.delete, [worker.name, *forget])
            self._workers_with_files.discard(worker.name)

    async def _worker_records(self) -> tuple[list[tuple[str, datetime]], datetime]:
        # Files first, because a worker deletes its file after it has written its row.
        in_files = await asyncio.to_thread(self._worker_files.read)
        in_table, now = await super()._worker_records()
        return in_table + in_files, now  # a row that waited for the lock is older than its time

    async def _delete_workers(self, names: Collection[str]) -> None:
        await asyncio.to_thread(self._worker_files.delete, names)
        await super()._delete_workers(names)

    async def request_cancel(self, worker: str, message_id: str, *, actor: str) -> None:
        """Record a cancellation for the workers that `all_workers` names."""
        await asyncio.to_thread(self._worker_files.request_cancel, worker, message_id, actor)

    async def cancellations(self, consumer: str) -> Mapping[str, str]:
        """Return who has cancelled the consumer's messages, by fingerprint."""
        # Not in a thread: attempts wait for this, and handlers may fill the default executor.
        return self._worker_files.requests(all_workers(consumer))

    async def clear_cancellations(self, consumer: str, fingerprints: Collection[str]) -> None:
        """Let these messages run again."""
        await asyncio.to_thread(self._worker_files.clear, all_workers(consumer), fingerprints)

    def _current(self, lanes: Iterable[Lane]) -> Sequence[Lane]:
        """Return the lanes, or none if the file was replaced since they were leased.

        Epochs from different files are not comparable.
        """
        return list(lanes) if self._leased_in in {None, self._file.number} else []

    def _session(self, connection: sqlite3.Connection) -> Session:
        return Session(connection, self._sql, self._clock, self._busy_timeout.total_seconds())

    def _check(self, session: Session) -> None:
        run(session, lambda tx: migrations.check(tx, self._migrations, self._location))
        keep_wal(session)
