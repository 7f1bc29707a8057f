"""Implement the store contract on one SQLite file."""

import asyncio
import os
import sqlite3
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import TypeVar

from postroom._clock import LONGEST_PATIENCE, Clock, SystemClock, check_span, to_micros
from postroom.diagnostics import Problem
from postroom.lane import Lane
from postroom.message import Entry
from postroom.outcome import Settled
from postroom.statement import Statement
from postroom.store import Addressed, AuditRecord, InboxStatus, Query, Stats, StoreFeatures, Swept
from postroom.stores.actions import RELEASE, Action, Plan, discard_of, replay_of
from postroom.stores.balancing import LaneId
from postroom.stores.rows import new_row, used_lanes
from postroom.stores.sql.migrations import check_version
from postroom.stores.sql.queries import check_prefix, load_migrations, load_queries
from postroom.stores.sql.statements import Values, Writing
from postroom.stores.sqlite import desk, leases, pruning, reading, settling, sweeping
from postroom.stores.sqlite.drift import find_drift
from postroom.stores.sqlite.file import File
from postroom.stores.sqlite.schema import keep_wal, migrate, printed, require_library, version_of
from postroom.stores.sqlite.session import Session

_PACKAGE = "postroom.stores.sqlite"

T = TypeVar("T")


class SqliteStore(Writing):
    """An outbox and inbox in an SQLite file, shared by the processes of one machine.

    Keep the tables in the application's own file, so that one transaction covers both. The file
    uses write-ahead logging (WAL). A write waits up to `busy_timeout` for the lock, and then raises
    StoreUnavailable.
    """

    name = "sqlite"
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
            raise ValueError("each connection would get a database of its own: use MemoryStore")
        check_span("busy_timeout", busy_timeout, most=LONGEST_PATIENCE)
        try:
            self.path = Path(path).expanduser().absolute()
        except RuntimeError:
            raise ValueError("the home directory is unknown: write the path without ~") from None
        self._place = str(self.path)
        self.prefix = check_prefix(prefix)
        self._clock = clock or SystemClock()
        self._busy = busy_timeout
        self._sql = load_queries(_PACKAGE, prefix)
        self._migrations = load_migrations(_PACKAGE, prefix)
        self._file = File(self.path, busy_timeout, self._session, self._check)
        self._progress = sweeping.Progress()
        self._leased_in: int | None = None

    # In the caller's transaction

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        now = to_micros(self._clock.now())
        rows = [new_row(message, now) for message in messages]
        return Statement(self._sql["insert"], rows, "insert", self._place)

    def here(self) -> Statement:
        """Return the statement that affects 1 row in a transaction on this file, else 0."""
        row = {"path": self._place, "resolved": str(self.path.resolve())}
        return Statement(self._sql["here"], [row], "here")

    def _statement(self, name: str, rows: Sequence[Values]) -> Statement:
        now = to_micros(self._clock.now())
        # SQLite runs a statement once per row, so a batch uses the single-row query.
        sql = self._sql[name.replace("-many", "")]
        return Statement(sql, [{"now": now, **row} for row in rows], name, self._place)

    # The file and its tables

    async def open(self) -> None:
        """Start the threads, and connect if the file exists; idempotent."""
        require_library()
        await self._file.open()

    async def close(self) -> None:
        """Wait for running work, disconnect and stop the threads; idempotent."""
        await self._file.close()

    async def migrate(self) -> Sequence[str]:
        """Create the file or bring its tables up to date; return the migrations applied now."""
        await asyncio.to_thread(self._file.create)
        return await self._file.run(
            lambda session: migrate(session, self._migrations, self._busy, self.path), checked=False
        )

    def schema(self) -> str:
        """Return the SQL of all migrations, to be run manually."""
        return printed(self._migrations, self._sql["migrated"])

    async def diagnose(self) -> Sequence[Problem]:
        """Return how the tables differ from what the migrations create."""
        return await self._file.run(lambda session: find_drift(session, self._migrations))

    # Methods for the relay

    async def lease(
        self,
        relay: str,
        *,
        routes: Mapping[str, bool],
        lease: timedelta,
        renewal: timedelta,
        busy: Collection[Lane] = (),
    ) -> Sequence[Lane]:
        """Renew the lease, acquire and rebalance lanes, and return all that the relay now owns."""

        def renew(session: Session) -> Sequence[Lane]:
            self._leased_in = self._file.number
            return leases.lease(session, relay, routes, (lease, renewal), busy)

        return await self._write(renew)

    async def give(self, lanes: Sequence[Lane]) -> None:
        """Give up these lanes; any that the relay no longer owns are left unchanged."""
        await self._write(lambda session: leases.give(session, self._current(lanes)))

    async def leave(self, relay: str) -> None:
        """Give up all of the relay's lanes and deregister the relay."""
        await self._write(lambda session: leases.leave(session, relay))

    async def read(
        self,
        lanes: Sequence[Lane],
        *,
        limit: int,
        per_lane: int,
        max_bytes: int,
        skip: Collection[int] = (),
    ) -> Sequence[Entry]:
        """Return ready rows of these lanes, oldest first. Locks nothing.

        Every lane with ready rows gets a share of `limit`. A row that cannot be decoded does not
        block the others: it is returned with its readable fields, no headers, and the reason in
        `unreadable`.
        """
        flying = frozenset(skip)
        return await self._file.run(
            lambda session: reading.read(
                session,
                self._current(lanes),
                limit=limit,
                per_lane=per_lane,
                max_bytes=max_bytes,
                skip=flying,
            )
        )

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Record the outcomes of these entries; return the seqs that the relay still owned."""
        if not settled:
            return frozenset()
        used = used_lanes(lanes, (one.entry for one in settled))
        return await self._write(
            lambda session: settling.settle(session, self._owned(session, used), settled, keep=keep)
        )

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Hold these ready rows behind their key's head; return how many the relay still owned."""
        if not entries:
            return 0
        used = used_lanes(lanes, entries)
        return await self._write(
            lambda session: settling.hold(session, self._owned(session, used), entries)
        )

    async def now(self) -> datetime:
        """Return the time of the store's clock, by default this machine's."""
        return self._clock.now()

    async def sweep(self, lanes: Sequence[Lane], *, limit: int, orphans: bool) -> Swept:
        """Make the due rows of these lanes ready; writes nothing when nothing is due."""
        return await self._file.run(
            lambda session: sweeping.sweep(
                session,
                self._current(lanes),
                lambda: self._owned(session, lanes),
                self._progress,
                limit=limit,
                orphans=orphans,
            )
        )

    async def wait(self, timeout: timedelta) -> None:
        """Wait for the timeout, by the store's clock, or until another connection commits.

        A commit between two calls makes the second return immediately. Intended for one caller at a
        time.
        """
        await self._file.changed(lambda: self._clock.sleep(timeout.total_seconds()))

    # Methods for operators

    async def stats(self) -> Stats:
        """Return counts and ages."""
        return await self._file.run(desk.stats)

    async def find(self, query: Query, *, limit: int) -> Sequence[Entry]:
        """Return matching rows in `seq` order."""
        return await self._file.run(lambda session: desk.find(session, query, limit))

    async def replay(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Make matching dead rows ready, and sent or waiting ones if named; return how many."""
        return await self._act(replay_of(query), query, limit=limit, actor=actor, dry_run=dry_run)

    async def discard(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Delete matching rows that are dead, waiting, held or scheduled; return how many.

        Ready rows are deleted too if the query names that state and an inbox route.
        """
        return await self._act(discard_of(query), query, limit=limit, actor=actor, dry_run=dry_run)

    async def release(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Unblock keys: matching dead rows stop blocking the later messages of their key."""
        return await self._act(RELEASE, query, limit=limit, actor=actor, dry_run=dry_run)

    async def inboxes(self, *, window: timedelta) -> Sequence[InboxStatus]:
        """Return the consumers that have inbox rows, by name; fast for any table size."""
        return await self._file.run(lambda session: desk.inboxes(session, window))

    async def prune(
        self,
        *,
        sent_before: datetime | None,
        inbox_before: datetime | Mapping[str, datetime] | None,
        limit: int,
        actor: str,
        dry_run: bool,
    ) -> tuple[int, int]:
        """Delete sent rows and inbox rows older than these; return how many of each.

        Uses short transactions of at most `limit` rows, so that other writers can run in between.
        """
        plan = Plan(sent_before=sent_before, inbox_before=inbox_before, actor=actor)
        if dry_run:
            return await self._file.run(lambda session: pruning.count(session, plan))
        progress = pruning.Progress()
        while not progress.done:
            await self._write(
                lambda session: pruning.step(session, plan, progress, limit), durable=True
            )
        return progress.sent, progress.inbox

    async def audit(self, *, limit: int) -> Sequence[AuditRecord]:
        """Return the audit log, newest first."""
        return await self._file.run(lambda session: desk.audit(session, limit))

    def _owned(self, session: Session, lanes: Iterable[Lane]) -> set[LaneId]:
        """Return the lanes that the relay still owns. This fencing check needs the write lock."""
        return leases.owned(session, self._current(lanes))

    def _current(self, lanes: Iterable[Lane]) -> Sequence[Lane]:
        """Return the lanes, or none if the file was replaced since they were leased.

        Epochs from different files are not comparable.
        """
        return list(lanes) if self._leased_in in {None, self._file.number} else []

    async def _write(self, change: Callable[[Session], T], *, durable: bool = False) -> T:
        """Change rows in one transaction; with `durable`, the commit survives a power failure.

        A relay's changes need not be durable: after a power failure it owns no lanes, and resends
        whatever is not recorded as sent. An operator's changes must be.
        """

        def locked(session: Session) -> T:
            with session.writing(durable=durable):
                return change(session)

        return await self._file.run(locked)

    async def _act(
        self, action: Action, query: Query, *, limit: int, actor: str, dry_run: bool
    ) -> int:
        return await self._file.run(
            lambda session: desk.act(
                session, action, query, limit=limit, actor=actor, dry_run=dry_run
            )
        )

    def _session(self, connection: sqlite3.Connection) -> Session:
        return Session(connection, self._sql, self._clock, self._busy.total_seconds())

    def _check(self, session: Session) -> None:
        check_version(version_of(session), self._migrations, self.path)
        keep_wal(session)
