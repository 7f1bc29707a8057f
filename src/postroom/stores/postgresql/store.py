"""The store on PostgreSQL."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from asyncpg import QueryCanceledError

from postroom._clock import Clock, SystemClock, from_micros, to_micros
from postroom.diagnostics import Problem
from postroom.errors import StoreUnavailable
from postroom.lane import Lane
from postroom.message import Entry
from postroom.outcome import Settled
from postroom.statement import Statement
from postroom.store import Addressed, AuditRecord, InboxStatus, Query, Stats, StoreFeatures, Swept
from postroom.stores.postgresql import desk, leases, pruning, reading, settling, sweeping, writing
from postroom.stores.postgresql.connector import Password
from postroom.stores.postgresql.database import Database, Patience
from postroom.stores.postgresql.drift import find_drift
from postroom.stores.postgresql.marks import LOOKBACK, Marks
from postroom.stores.postgresql.names import Names, migrations, queries
from postroom.stores.postgresql.reader import Reader
from postroom.stores.postgresql.schema import migrate, printed, require_utf8, version_of
from postroom.stores.postgresql.searches import Progress
from postroom.stores.postgresql.waiting import Listener
from postroom.stores.postgresql.work import Work
from postroom.stores.queries import check_prefix
from postroom.stores.rows import used_lanes
from postroom.stores.selection import RELEASE, Action, Plan, discard_of, replay_of
from postroom.stores.version import check_version
from postroom.stores.writing import Values, Writing

_REPLAYED_AT_ONCE = 1_000
"""Rows of one transaction of a replay."""


class PostgresqlStore(Writing):
    """An outbox and inbox in a PostgreSQL database, beside the application's own tables.

    Any number of processes and machines may use it. The database's clock decides. Nothing is
    kept in a session, so a transaction pooler may stand between; there are no wake-ups then.
    """

    name = "postgresql"
    features = StoreFeatures(wakes=True, durable=True, many_processes=True)

    def __init__(
        self,
        dsn: str,
        *,
        schema: str | None = None,
        prefix: str = "postroom_",
        clock: Clock | None = None,
        connections: int = 4,
        patience: Patience | None = None,
        password: Password | None = None,
    ) -> None:
        """Name the database, and schema and prefix of the tables; nothing is opened.

        Without `schema` the tables are where the search path of the connections says. A `clock`
        is for tests: it takes the place of the database's own. Raises ValueError for a name that
        cannot be one, or without a connection to work with.

        `password` overrides the URL's. It may be a function, sync or async, which is called for
        each new connection: use that for tokens that expire.
        """
        if connections < 1:
            raise ValueError(f"connections={connections}: the store works on at least 1")
        self.dsn = dsn
        self._names = Names(schema, check_prefix(prefix))
        self._clock = clock
        self._sql = queries(self._names)
        self._migrations = migrations(self._names)
        self._marks = Marks(lookback=LOOKBACK)
        self._progress = Progress()
        self._database = Database(
            dsn,
            self._sql,
            size=connections,
            patience=patience or Patience(),
            now=self._now,
            password=password,
        )
        self._database.check = self._check
        self._database.on_lost = self._forget
        self._listener: Listener | None = None
        self._reader: Reader | None = None

    # In the caller's transaction

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        return writing.insert(self._sql, messages, self._now())

    def _statement(self, name: str, rows: Sequence[Values]) -> Statement:
        return writing.statement(self._sql, name, rows, self._now())

    async def located(self) -> Statement:
        """Return the statement that affects 1 row in a transaction in this database, else 0."""
        ((number, started),) = await self._database.read(lambda work: work.rows("place"))
        return Statement(self._sql["here"], [{"number": number, "started": started}], "here")

    # The connections and the tables

    async def open(self) -> None:
        """Connect; idempotent."""
        await self._database.open()
        if self._listener is None:
            self._listener = Listener(self._database, self._wrap)
            self._reader = Reader(self._database, self._wrap_prepared)

    async def close(self) -> None:
        """Let running work end, and disconnect; idempotent."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None
        reader, self._reader = self._reader, None
        try:
            if reader is not None:
                await reader.close()
        finally:
            await self._database.close()
        self._marks.forget()

    async def migrate(self) -> Sequence[str]:
        """Bring the tables up to date in one transaction; return the migrations applied now.

        Makes the schema if there is none. Safe when several processes start at once.
        """
        return await self._database.write(
            lambda work: migrate(work, self._names, self._migrations, self._database.place),
            slow=True,
            checked=False,
        )

    def schema(self) -> str:
        """Return the SQL of all migrations, for a person who runs it by hand."""
        return printed(self._names, self._migrations, self._sql["migrated"])

    async def diagnose(self) -> Sequence[Problem]:
        """Return how the tables differ from what the migrations create."""
        return await self._database.read(lambda work: find_drift(work, self._names), slow=True)

    # The relay's side

    async def lease(
        self,
        relay: str,
        *,
        routes: Mapping[str, bool],
        lease: timedelta,
        renewal: timedelta,
        busy: Collection[Lane] = (),
    ) -> Sequence[Lane]:
        """Renew, take and share lanes; return all that the relay owns now.

        A lane in which the statement of a stopped owner still runs is taken when that has ended.
        """
        await self._keep_marks()
        lanes = await self._database.write(
            lambda work: leases.lease(work, relay, routes, (lease, renewal), busy)
        )
        self._marks.keep_only(lanes)
        if lanes and self._reader is not None:
            self._reader.open()
        return lanes

    async def give(self, lanes: Sequence[Lane]) -> None:
        """Give these lanes back; those that are not ours any more are left alone."""
        await self._keep_marks(lanes)
        await self._database.write(lambda work: leases.give(work, lanes))

    async def leave(self, relay: str) -> None:
        """Give back everything that the relay owns and forget it."""
        await self._keep_marks(self._marks.lanes)
        await self._database.write(lambda work: leases.leave(work, relay))

    async def read(
        self,
        lanes: Sequence[Lane],
        *,
        limit: int,
        per_lane: int,
        max_bytes: int,
        skip: Collection[int] = (),
    ) -> Sequence[Entry]:
        """Return ready rows of these lanes, the oldest first; locks nothing.

        Every lane that has rows gets its share of `limit`. A row that cannot be decoded does
        not stop the others: it comes with what can be read, without headers, and with the
        reason in `unreadable`.
        """
        if not lanes:
            return []
        read = partial(
            reading.read,
            marks=self._marks,
            lanes=lanes,
            limit=limit,
            per_lane=per_lane,
            max_bytes=max_bytes,
            skip=skip,
        )
        await self._verify_marks(lanes)
        entries = await (self._reader or self._database).read(read)
        if entries is None:
            await self._reset_marks()
            entries = await self._database.read(read) or []
        if self._marks.wants_candidate:
            self._marks.propose(await self._database.write(reading.position))
        if self._listener is not None:
            self._listener.looked(found=bool(entries))
        return entries

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Write down what became of these entries; return the seqs that were still ours."""
        used = used_lanes(lanes, (one.entry for one in settled))
        if not used:
            return frozenset()
        return await self._database.write(
            lambda work: settling.settle(work, self._marks, used, settled, keep=keep)
        )

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Put these ready rows behind the head of their key; return how many were still ours."""
        used = used_lanes(lanes, entries)
        if not used:
            return 0
        return await self._database.write(lambda work: settling.hold(work, used, entries))

    async def now(self) -> datetime:
        """Return the time of the database server."""
        return from_micros(await self._database.read(lambda work: work.value("clock")))

    async def sweep(self, lanes: Sequence[Lane], *, limit: int, orphans: bool) -> Swept:
        """Make ready what is due in these lanes; writes nothing when nothing is due."""
        if not lanes:
            return Swept()
        try:
            return await self._sweep(lanes, limit=limit, orphans=orphans)
        except BaseException:
            for lane in lanes:
                self._progress.of(lane.route).keys.repeat()
            raise

    async def _sweep(self, lanes: Sequence[Lane], *, limit: int, orphans: bool) -> Swept:
        found = await self._look(lanes, orphans=orphans)
        if found.incomplete:
            await self._database.read(
                lambda work: sweeping.search(
                    work, self._marks, lanes, self._progress, found, limit=limit
                )
            )
        if not found.anything:
            return Swept(next_due=found.next_due)
        swept = await self._database.write(
            lambda work: sweeping.sweep(work, self._marks, lanes, found, limit=limit)
        )
        return replace(swept, next_due=(await self._look(lanes, orphans=False)).next_due)

    async def _look(self, lanes: Sequence[Lane], *, orphans: bool) -> sweeping.Found:
        return await (self._reader or self._database).read(
            lambda work: sweeping.look(work, lanes, self._progress, orphans=orphans)
        )

    async def wait(self, timeout: timedelta) -> None:
        """Wait for the time-out, or until another connection commits messages.

        A commit between two calls ends the second at once. Meant for one caller at a time. A
        transaction that was begun before the wait may not be heard: polling is the truth.
        """
        listener = self._listener
        if listener is None:
            self._database.require_open()
            return
        clock = self._clock or SystemClock()
        await listener.wait(lambda: clock.sleep(timeout.total_seconds()))

    # The operator's side

    async def stats(self) -> Stats:
        """Return counts and ages."""

        async def count(work: Work) -> Stats:
            return await desk.stats(work, await version_of(work, self._names))

        return await self._database.read(count, slow=True)

    async def find(self, query: Query, *, limit: int) -> Sequence[Entry]:
        """Return matching rows in `seq` order."""
        return await self._database.read(lambda work: desk.find(work, query, limit), slow=True)

    async def replay(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Make matching dead (or, if the query names them, sent) rows ready; return how many.

        Many of them in several transactions: nobody has to wait long for their locks.
        """
        action = replay_of(query)
        if dry_run or limit <= _REPLAYED_AT_ONCE:
            return await self._act(action, query, limit=limit, actor=actor, dry_run=dry_run)
        count = await self._database.write(
            lambda work: desk.set_versions_back(work, query, action, limit), slow=True
        )
        # What is done again meanwhile is at the end of the order, behind all that is counted here.
        done, changed = 0, 1
        while changed and done < count:
            room = min(_REPLAYED_AT_ONCE, count - done)
            changed = await self._act(action, query, limit=room, actor=actor, dry_run=False)
            done += changed
        return done

    async def discard(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Delete matching rows that are dead, waiting, held or scheduled; return how many."""
        return await self._act(discard_of(query), query, limit=limit, actor=actor, dry_run=dry_run)

    async def release(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Let keys go on past their dead heads: matching dead rows stop blocking."""
        return await self._act(RELEASE, query, limit=limit, actor=actor, dry_run=dry_run)

    async def inboxes(self, *, window: timedelta) -> Sequence[InboxStatus]:
        """Return the consumers with inbox rows, by name; quick, however many rows there are."""
        return await self._database.read(lambda work: desk.inboxes(work, window), slow=True)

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

        Works in short transactions of at most `limit` rows; rows that somebody has locked are
        left for the next time.
        """
        plan = Plan(sent_before=sent_before, inbox_before=inbox_before, actor=actor)
        if dry_run:
            return await self._database.read(lambda work: pruning.count(work, plan), slow=True)
        progress = pruning.Progress()
        while not progress.done:
            step = partial(pruning.step, plan=plan, progress=progress, limit=limit)
            progress = await self._database.write(step, slow=True)
        return progress.sent, progress.inbox

    async def audit(self, *, limit: int) -> Sequence[AuditRecord]:
        """Return what people changed, the newest first."""
        return await self._database.read(lambda work: desk.audit(work, limit))

    async def _act(
        self, action: Action, query: Query, *, limit: int, actor: str, dry_run: bool
    ) -> int:
        if dry_run:
            matches = await self._database.read(
                lambda work: desk.matching(work, query, action, limit), slow=True
            )
            return len(matches)
        return await self._database.write(
            lambda work: desk.act(work, action, query, limit=limit, actor=actor), slow=True
        )

    async def _verify_marks(self, lanes: Sequence[Lane]) -> None:
        """Check stored marks before their first use: the sequence may have restarted since."""
        if new := [lane for lane in lanes if lane not in self._marks.verified]:
            search = partial(reading.any_hidden, lanes=new)
            try:
                hidden = await self._database.read(search)
            except StoreUnavailable as error:
                if not isinstance(error.__cause__, QueryCanceledError):
                    raise
                # A bloated index needs the long timeout; a locked table must fail as usual.
                await self._database.read(lambda work: work.value("touch-outbox"))
                hidden = await self._database.read(search, slow=True)
            if hidden:
                await self._reset_marks()
            self._marks.verified.update(new)

    async def _reset_marks(self) -> None:
        await self._database.write(lambda work: work.change("reset-marks"))
        self._marks.forget()

    async def _keep_marks(self, lanes: Collection[Lane] | None = None) -> None:
        """Write marks down for the next owner: those of lanes that are given, or now and then."""
        worth = self._marks.worth_keeping(lanes)
        if worth:
            await self._database.write(lambda work: reading.keep(work, worth))
            self._marks.kept(worth)

    def _forget(self) -> None:
        self._marks.forget()
        if self._reader is not None:
            # It may be connected to a server that is not ours any more.
            self._reader.drop()

    def _now(self) -> int | None:
        return None if self._clock is None else to_micros(self._clock.now())

    def _wrap(self, connection: Any, patience: float) -> Work:
        return Work(connection, self._sql, None, patience)

    def _wrap_prepared(self, connection: Any, patience: float, prepared: Mapping[str, Any]) -> Work:
        return Work(connection, self._sql, self._now(), patience, prepared)

    async def _check(self, work: Work) -> None:
        await require_utf8(work, self._database.place)
        found = await version_of(work, self._names)
        check_version(found, self._migrations, self._database.place)
