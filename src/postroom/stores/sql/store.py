"""Implement the parts of the store contract that are the same on every SQL database."""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from datetime import datetime, timedelta
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, cast

from postroom._internal.clock import nearest_moment, span_micros, to_micros
from postroom._internal.logs import get_logger
from postroom.connections.failures.outages import caused_by_setup, disk_full
from postroom.diagnostics import Problem
from postroom.errors import SchemaMismatch, StoreError, StoreUnavailable
from postroom.message import Entry, Message, State
from postroom.store import (
    IDLE_INTERVALS,
    Activity,
    Addressed,
    AuditRecord,
    Failure,
    GapRecord,
    InboxStatus,
    Kept,
    Pruned,
    Query,
    Stats,
    Store,
    consumer_of,
    inbox_route,
)
from postroom.store.browsing import Checksum, DeadRows, Participants, Place
from postroom.store.cancellations import clear_before_replay
from postroom.store.debouncing import QueuedRow
from postroom.store.erasing import KeyRow, Subject, Trace
from postroom.store.finding_work import NewRow
from postroom.store.lane import Lane, Lease, Load, Pause, PauseCause, lane_of
from postroom.store.outcome import Settled
from postroom.store.reconciling import LossCheck, SentRow
from postroom.store.reserved_ids import all_workers
from postroom.store.statement import Row
from postroom.store.tasks import ScheduleRecord, hooks_of, skip_detail
from postroom.store.waits import IDENTIFIED_AGAIN
from postroom.store.workers import HandOver, Worker
from postroom.stores import worker_records
from postroom.stores.actions import (
    RELEASE,
    Action,
    Cutoffs,
    audit_detail,
    discard_of,
    pause_detail,
    replay_of,
)
from postroom.stores.intervals import Intervals
from postroom.stores.rows import digest, error_columns, new_row, queued_row, record_of
from postroom.stores.sql import (
    admin,
    browsing,
    history,
    leases,
    losses,
    migrations,
    pauses,
    positions,
    reconciling,
    retention,
    schedules,
    search,
    sequences,
    workers,
)
from postroom.stores.sql.dialect import Dialect, Procedure, Transaction
from postroom.stores.sql.group_commit import GroupCommit
from postroom.stores.sql.queries import Migration
from postroom.stores.sql.scheduled_counts import ScheduledCounts
from postroom.stores.sql.statements import SqlWriter
from postroom.stores.token_bucket import reserve

if TYPE_CHECKING:
    from postroom.store.consumers import ConsumerRecord
    from postroom.store.moving import ConsumerTables


_log = get_logger(__name__)
_END_OF_TIME = 2**63 - 1
_REPLAY_BATCH = 1_000
"""The most rows that a replay changes in one transaction."""


class SqlStore(SqlWriter):
    """Leases, operator actions, retention and migrations over a `Dialect`.

    A subclass sets `name`, `features`, `_dialect` and `_migrations`, and adds:

    - `open`, `close`, `schema` and `now`;
    - `insert` and `_statement`, which bind the statements for a caller's transaction;
    - `read` and `wait`; and `settle`, `hold` and `sweep`, which can use `stores/polling/`;
    - `url`, and `here` or `located`, or a consumer's wrong database goes undetected;
    - `diagnose`, so that `doctor` reports schema drift.
    """

    _sql: Mapping[str, str]
    _dialect: Dialect
    _migrations: Sequence[Migration]
    _how_to_free_space = "enlarge the disk"
    _waits_on_full_disk = False
    _sequences: sequences.Sequences | None = None
    """None if the database never generates a number below a table's highest."""

    async def migrate(self) -> Sequence[str]:
        """Create the tables or bring them up to date; return the migrations applied now.

        Safe when several processes start at once, and beside producers of an older release. It also
        repairs sequences that are below their rows.
        """
        applied = await migrations.migrate(self._dialect, self._migrations, self.name)
        await self._repair_sequences()
        return applied

    async def server_problems(self) -> Sequence[Problem]:
        """Return the part of `diagnose` that is quick enough for each start and status."""
        return [lag.problem for lag in await self._sequence_lags()]

    async def _sequence_lags(self) -> Sequence[sequences.Lag]:
        if self._sequences is None:
            return []
        find = partial(sequences.find, sequences=self._sequences)
        return await self._dialect.read(find, admin=True)

    async def _repair_sequences(self) -> None:
        if self._sequences is None:
            return
        for lag in await self._sequence_lags():
            repair = partial(sequences.repair, sequences=self._sequences, table=lag.table)
            try:
                moved = await self._dialect.alter(repair)
            except StoreError as error:
                if error.__cause__ is not None and caused_by_setup(error.__cause__):
                    raise lag.error(self._dialect.location) from error
                raise
            detail = f", and renumbered {moved} unsent rows in the order of their puts"
            _log.warning(
                "repaired the sequence of the %s table%s", lag.table, detail if moved else ""
            )

    async def pending_migrations(self) -> Sequence[str]:
        """Return the names of the migrations that `migrate` would apply."""
        find = partial(
            migrations.pending, migrations=self._migrations, location=self._dialect.location
        )
        return [one.name for one in await self._dialect.read(find, checked=False)]

    async def older_processes(self) -> Sequence[str] | None:
        """Return the live relays and workers; None unless `migrate` would shut them out."""
        known, location = self._migrations, self._dialect.location
        return await self._dialect.read(
            lambda tx: migrations.older_processes(tx, known, location, self.name), checked=False
        )

    def downgrade_script(self) -> str:
        """Return the SQL that undoes the migration of records."""
        if self.name == "mssql":  # its columns have unnamed constraints
            return super().downgrade_script()
        from postroom.stores.upgrade import going_back  # noqa: PLC0415 - not for a put

        (migration,) = (one for one in self._migrations if one.stops_older_processes)
        return going_back.script(migration, self._sql["schema-table"], self.name)

    async def _also_before_upgrade[T](self, read: Callable[..., Awaitable[T]]) -> T:
        """Run a read that a start's checks need; the tables of every release can answer it."""
        try:
            return await read()
        except SchemaMismatch:
            if await self.older_processes() is None:
                raise
            return await read(checked=False)

    async def uses_alembic(self) -> bool:
        """Return whether the database has Alembic's version table."""
        return await self._dialect.read(migrations.uses_alembic, checked=False)

    async def _applied(self) -> Sequence[Migration]:
        pending = await self.pending_migrations()
        return [one for one in self._migrations if one.name not in pending]

    # Methods for the relay

    async def lease(
        self,
        relay: str,
        *,
        routes: Mapping[str, bool],
        lease: timedelta,
        renewal: timedelta,
        busy: Collection[Lane] = (),
        load: Load = Load.AVAILABLE,
    ) -> Lease:
        """Renew the lease, acquire and rebalance lanes, and return all that the relay now owns.

        If a frozen owner's statement still locks a lane, a later call acquires it.
        """
        request = leases.Renewal(relay, routes, lease, renewal, busy, load)
        return await self._renewals.submit(request, self._renew_leases)

    async def _renew_leases(self, requests: Sequence[leases.Renewal]) -> Sequence[Lease]:
        relays = {request.relay for request in requests}
        results = None
        if relays <= self._registered_relays:
            results = await self._extend(partial(leases.extend, requests=requests))
        if results is None:
            results = await self._renew(partial(leases.renew, requests=requests))
            self._registered_relays.update(relays)
        return results

    @cached_property
    def _registered_relays(self) -> set[str]:
        return set()

    @cached_property
    def _renewals(self) -> GroupCommit[leases.Renewal, Lease]:
        return GroupCommit()

    async def new_rows(
        self, *, after: int, count: int, seqs: Collection[int]
    ) -> tuple[Sequence[NewRow], int]:
        """Return the rows of the next `count` seqs and of `seqs`, and the highest seq in use."""
        values = {"after": after, "last": after + count, "seqs": list(seqs) or [0]}
        rows = await self._query_once(lambda tx: self._list_new_rows(tx, values))
        (highest,) = [seq for seq, route, *_ in rows if route is None]
        return [NewRow(*row) for row in rows if row[1] is not None], int(highest)

    async def _list_new_rows(self, tx: Transaction, values: Mapping[str, object]) -> Sequence[Any]:
        return await tx.rows("new-rows", **values)

    async def _rows(self, query: str, *, admin: bool = False, **values: object) -> Sequence[Any]:
        """Run the named query in a read transaction of its own."""
        return await self._dialect.read(lambda tx: tx.rows(query, **values), admin=admin)

    async def _query_once[T](self, query: Procedure[T]) -> T:
        """Run a single query; a subclass may do without a transaction."""
        return await self._dialect.read(query)

    async def give(self, lanes: Sequence[Lane]) -> None:
        """Give up these lanes; any that the relay no longer owns are left unchanged."""
        await self._dialect.write(lambda tx: leases.give(tx, lanes))

    async def leave(self, relay: str) -> None:
        """Give up all of the relay's lanes and deregister the relay."""
        self._registered_relays.discard(relay)
        await self._dialect.write(lambda tx: leases.leave(tx, relay))

    async def take_tokens(
        self, consumer: str, *, interval: timedelta, burst: int, wanted: int
    ) -> tuple[int, timedelta]:
        """Reserve tokens of the consumer's rate limit; return their number and the first delay."""
        row = {"consumer": consumer}

        async def take(tx: Transaction) -> tuple[int, timedelta]:
            await tx.change("lock-bucket", **row)
            ((last, now),) = await tx.rows("bucket", **row)
            tokens, delay, last = reserve(
                last, now, interval=span_micros(interval), burst=burst, wanted=wanted
            )
            await tx.change("set-bucket", until=last, **row)
            return tokens, timedelta(microseconds=delay)

        return await self._dialect.write(take)

    async def _renew[T](self, renew: Procedure[T]) -> T:
        """Run a lease renewal; a subclass that keeps state about its lanes overrides this."""
        return await self._dialect.write(renew)

    async def _extend[T](self, extend: Procedure[T]) -> T:
        """Run a renewal that changes no lane; a subclass may do without a transaction."""
        return await self._renew(extend)

    # Methods for operators. Queries and dry runs take no write lock.

    async def stats(self) -> Stats:
        """Return counts and ages."""
        return await self._dialect.read(admin.stats, admin=True)

    async def quick_stats(self) -> Stats:
        """Return `stats` without counts of sent rows, and with 0 for each consumer's inbox."""
        read = partial(admin.stats, quick=True, scheduled=self._scheduled_counts)
        return await self._dialect.read(read, admin=True)

    @cached_property
    def _scheduled_counts(self) -> ScheduledCounts:
        return ScheduledCounts()

    async def find(self, query: Query, *, limit: int) -> Sequence[Entry]:
        """Return matching rows in `seq` order."""
        return await self._dialect.read(lambda tx: admin.find(tx, query, limit), admin=True)

    def route_query(self, route: str) -> str:
        """Return SQL for a route's rows, in `seq` order."""
        find = self._sql["find"].replace("top (:limit) ", "")
        return f"{find} where entry.route = '{route}' order by entry.seq"

    async def search(
        self, query: Query, *, limit: int, before_seq: int | None = None, header_text: str = ""
    ) -> Sequence[Entry]:
        """Return the matching rows with the highest seqs below `before_seq`, newest first."""
        find = partial(
            search.search, query=query, before_seq=before_seq, header_text=header_text, limit=limit
        )
        return await self._dialect.read(find, admin=True)

    async def handled(self, message_id: str) -> Mapping[str, datetime]:
        """Return when each consumer marked the message."""
        rows = await self._rows("handled-by", message_key=digest(message_id))
        return {consumer: nearest_moment(at) for consumer, at in rows if at is not None}

    async def queued_after(self, entry: Entry, *, limit: int) -> Sequence[QueuedRow]:
        """Return the next rows of a stored message's key, in order."""
        values = {"route": entry.route, "key": entry.message.key, "seq": entry.seq, "limit": limit}
        rows = await self._dialect.read(lambda tx: tx.rows("queued-after", **values))
        return [queued_row(row) for row in rows]

    async def count_marked(self, consumer: str, message_ids: Sequence[str]) -> int:
        """Return how many of the distinct ids the consumer's inbox has."""
        read = partial(reconciling.unmarked, consumer=consumer, message_ids=message_ids)
        return len(set(message_ids) - await self._dialect.read(read))

    async def started(self, consumer: str, message_id: str) -> bool:
        """Return whether a `start` of this message is committed."""
        return bool(await self._rows("started", consumer=consumer, message_key=digest(message_id)))

    async def failures(self, message_id: str) -> Sequence[Failure]:
        """Return the message's failed attempts, oldest first."""
        return await self._dialect.read(lambda tx: history.failures(tx, message_id))

    async def record_failures(self, failures: Sequence[Failure]) -> None:
        """Add failed attempts."""
        await self._dialect.write(lambda tx: history.record(tx, failures))

    async def activity(
        self, *, since: datetime, until: datetime, step: timedelta
    ) -> Sequence[Activity]:
        """Count the sent rows, inbox rows and failed attempts of each `step` from `since`."""
        intervals = Intervals.of(since, until, step)
        return await self._dialect.read(lambda tx: history.activity(tx, intervals), admin=True)

    async def inboxes(
        self, *, window: timedelta, at: datetime | None = None
    ) -> Sequence[InboxStatus]:
        """Return the consumers that have inbox rows, by name; fast for any table size."""
        until = _END_OF_TIME if at is None else to_micros(at)
        read = partial(admin.inboxes, window=window, until=until, old_before=self._old_before)
        return await self._also_before_upgrade(partial(self._dialect.read, read, admin=True))

    @staticmethod
    async def _old_before(tx: Transaction, consumer: str, until: int, step: int) -> int | None:
        moment: int | None = await tx.value(
            "old-before", consumer=consumer, until=until, step=step, steps=IDLE_INTERVALS
        )
        return moment

    async def consumers_with_state(self, *, before: datetime) -> Collection[str]:
        """Return the consumers that have key versions or start counts from before then."""
        rows = await self._rows("consumers-with-state", admin=True, before=to_micros(before))
        return {consumer for (consumer,) in rows}

    async def last_version_change(self, consumer: str, *, before: datetime) -> datetime | None:
        """Return the time of the consumer's newest key version from before then."""
        values = {"consumer": consumer, "before": to_micros(before)}
        at = await self._dialect.read(
            lambda tx: tx.value("last-version-change", **values), admin=True
        )
        return None if at is None else nearest_moment(at)

    async def retention_of(self, consumer: str) -> timedelta | None:
        """Return the consumer's recorded inbox retention."""
        length = await self._dialect.read(lambda tx: tx.value("retention", consumer=consumer))
        return None if length is None else timedelta(microseconds=length)

    async def audit(self, *, limit: int) -> Sequence[AuditRecord]:
        """Return the audit log, newest first."""
        return [record_of(row) for row in await self._rows("records", limit=limit)]

    async def replay(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Make matching dead rows ready, and sent or waiting ones if named; return how many.

        A large replay uses several transactions, so that locks are held only briefly.
        """
        action, dialect = replay_of(query), self._dialect
        if not dry_run:
            await clear_before_replay(cast("Store", self), query, limit)
        if dry_run or limit <= _REPLAY_BATCH:
            return await self._apply(action, query, limit=limit, actor=actor, dry_run=dry_run)
        find = partial(admin.matching, action=action, query=query, limit=limit)
        seqs = [one.seq for one in await dialect.read(find, admin=True)]
        return await self.replay_rows(query, seqs, actor=actor)

    async def replay_rows(self, query: Query, seqs: Sequence[int], *, actor: str) -> int:
        """Replay those of the rows that match the query, in the given order; return how many."""
        action, dialect = replay_of(query), self._dialect
        if len(seqs) > _REPLAY_BATCH:
            # A batch that lacks a key's newest version could not reset it.
            await dialect.write(lambda tx: dialect.reset_versions(tx, seqs), admin=True)
        return await self._apply_to(seqs, action, query, actor=actor, size=_REPLAY_BATCH)

    async def discard(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Delete matching rows that are dead, waiting, held or scheduled; return how many.

        Ready rows are deleted too if the query names that state and an inbox route.
        """
        action = discard_of(query)
        return await self._apply(action, query, limit=limit, actor=actor, dry_run=dry_run)

    async def release(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Unblock keys: matching dead rows stop blocking the later messages of their key."""
        return await self._apply(RELEASE, query, limit=limit, actor=actor, dry_run=dry_run)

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

        Uses short transactions of at most `limit` rows. Locked sent rows are left for the next
        prune.
        """
        horizon = None
        if sent_before is not None:
            horizon = await self._confirmed_horizon(actor=actor, dry_run=dry_run)
        cutoffs = Cutoffs(
            sent_before=sent_before, inbox_before=inbox_before, actor=actor, horizon=horizon
        )
        if dry_run:
            return await self._dialect.read(lambda tx: retention.count(tx, cutoffs), admin=True)
        progress = await self._prune_in_steps(cutoffs, retention.Progress(), limit)
        if sent_before is not None:
            await self._prune_positions()
            await self._after_pruning_sent(sent_before)
        return progress.sent, progress.inbox

    async def pruned(self) -> Pruned:
        """Return the latest cutoffs of the prunes that have deleted something."""
        return await self._dialect.read(retention.pruned)

    async def _prune_in_steps(
        self, cutoffs: Cutoffs, progress: retention.Progress, limit: int
    ) -> retention.Progress:
        step = partial(retention.step, dialect=self._dialect, cutoffs=cutoffs, limit=limit)
        while not progress.done:
            progress = await self._prune_batch(partial(step, previous=progress))
        return progress

    async def _prune_batch[T](self, delete: Procedure[T]) -> T:
        """Commit one step of a prune; on a full disk, say what makes room for it."""
        try:
            return await self._dialect.write(delete, admin=True)
        except StoreUnavailable as error:
            cause = error.__cause__
            if disk_full(error):
                problem = f"{self._dialect.location}: the disk is full"
            elif self._waits_on_full_disk and isinstance(cause, TimeoutError):
                problem = f"{error.reason} It also waits while its disk is full"
            else:
                raise
            raise StoreUnavailable(
                f"{problem}, and a prune needs a few megabytes for the database's log and its "
                f"audit record: {self._how_to_free_space}"
            ) from cause

    async def _after_pruning_sent(self, before: datetime) -> None:
        """Report old rows that were kept; a store with external routes overrides this."""

    async def prune_rows(
        self, seqs: Sequence[int], *, before: datetime, actor: str, archived: bool = True
    ) -> int:
        """Delete these rows if they were sent before then, and the failures of that age."""
        from postroom.stores.sql import archiving  # noqa: PLC0415 - not for a put

        horizon = await self._confirmed_horizon(actor=actor, dry_run=False)
        cutoffs = Cutoffs(sent_before=before, inbox_before=None, actor=actor, horizon=horizon)
        deleted, size = 0, archiving.BATCH
        for start in range(0, len(seqs), size):
            delete = partial(
                archiving.delete_sent,
                seqs=seqs[start : start + size],
                cutoffs=cutoffs,
                archived=archived,
            )
            deleted += await self._prune_batch(delete)
        await self._prune_in_steps(cutoffs, retention.of_failures(before), size)
        await self._prune_positions()
        return deleted

    async def _prune_positions(self) -> None:
        from postroom.stores.sql import archiving  # noqa: PLC0415 - not for a put

        seqs = await self._dialect.read(positions.unused, admin=True)
        for start in range(0, len(seqs), archiving.BATCH):
            delete = partial(positions.delete, seqs=seqs[start : start + archiving.BATCH])
            await self._prune_batch(delete)

    async def restore(self, rows: Sequence[Entry], *, actor: str) -> int:
        """Add the rows as ready replays, except those that the outbox has; return how many."""
        from postroom.stores.sql import archiving  # noqa: PLC0415 - not for a put

        write = partial(archiving.restore, rows=rows, actor=actor)
        return await self._dialect.write(write, admin=True) if rows else 0

    async def _confirmed_horizon(self, *, actor: str, dry_run: bool) -> int | None:
        """Return `Cutoffs.horizon`; a store with external routes overrides this."""
        del actor, dry_run
        return None

    async def record(self, action: str, *, actor: str, detail: str, count: int) -> None:
        """Add a change that was made elsewhere to the audit log."""
        await self._dialect.write(
            lambda tx: admin.record(tx, action, actor, detail, count), admin=True
        )

    # Pauses

    async def pause(
        self, route: str, *, actor: str, reason: str, cause: PauseCause = "operator"
    ) -> bool:
        """Record a pause; return False if the route has one."""
        add = partial(pauses.add, route=route, cause=cause, actor=actor, reason=reason)
        return await self._audited(add, "pause", actor, pause_detail(route, reason))

    async def resume(self, route: str, *, actor: str, reason: str) -> bool:
        """Remove the route's pause; return False if it has none."""

        async def remove(tx: Transaction) -> bool:
            if (route, "pruned_ids") in {(one.route, one.cause) for one in await pauses.read(tx)}:
                now = await tx.value("store-time")
                await retention.record_cutoff(tx, "accepted", consumer_of(route) or "", now)
            return await pauses.remove(tx, route)

        return await self._audited(remove, "resume", actor, pause_detail(route, reason))

    async def pauses(self) -> Sequence[Pause]:
        """Return the current pauses."""
        return await self._dialect.read(pauses.read)

    async def record_gap(self, gap: GapRecord, *, actor: str) -> None:
        """Add the record, and its line in the audit log."""
        await self._dialect.write(lambda tx: reconciling.add_gap(tx, gap, actor), admin=True)

    async def gaps(self) -> Sequence[GapRecord]:
        """Return the records of gaps."""
        return await self._dialect.read(reconciling.gaps)

    async def _audited(self, change: Procedure[bool], action: str, actor: str, detail: str) -> bool:
        async def change_and_record(tx: Transaction) -> bool:
            if changed := await change(tx):
                await admin.record(tx, action, actor, detail, 1)
            return changed

        return await self._dialect.write(change_and_record, admin=True)

    # Searches in a range

    async def seq_at(self, moment: datetime) -> int | None:
        """Return the seq of the first row to be sent of those put since then."""
        since = to_micros(moment)
        seq: int | None = await self._dialect.read(
            lambda tx: tx.value("seq-at", since=since), admin=True
        )
        return seq

    async def seq_before(self, moment: datetime) -> int:
        """Return a seq below all rows put since then, unless the clock was set back."""
        since = to_micros(moment)
        return int(await self._dialect.read(lambda tx: tx.value("seq-before", since=since)))

    async def search_range(
        self,
        query: Query,
        *,
        limit: int,
        before_seq: int | None = None,
        header_text: str = "",
        id_range: tuple[str, str] | None = None,
    ) -> Sequence[Entry]:
        """Like `search`, but read only the rows between the seqs, or those in `id_range`."""
        find = partial(search.search_range, before_seq=before_seq, header_text=header_text)
        return await self._dialect.read(
            lambda tx: find(tx, query, id_range, limit=limit), admin=True
        )

    async def participants(self) -> Participants:
        """Return the relays and consumers, without counting rows."""
        return await self._dialect.read(admin.participants, admin=True)

    # Reconciling

    async def sent_seqs(self, since: datetime | None) -> range:
        """Return a range with the seqs of all rows that were sent since then."""
        return await self._dialect.read(lambda tx: reconciling.sent_seqs(tx, since), admin=True)

    async def sent_rows(self, first_seq: int, *, limit: int) -> Sequence[SentRow]:
        """Return the sent rows from this seq on, in order."""
        rows = await self._rows("sent-rows", admin=True, first_seq=first_seq, limit=limit)
        return list(map(SentRow._make, rows))

    async def sent_during(self, since: int, until: int, *, limit: int) -> Sequence[SentRow]:
        """Return the first rows sent from `since` to before `until`, by that time."""
        rows = await self._rows("sent-during", admin=True, since=since, until=until, limit=limit)
        return list(map(SentRow._make, rows))

    async def loss_checks(self) -> Sequence[LossCheck]:
        """Return the checks by consumer."""
        return await self._dialect.read(losses.read, admin=True)

    async def save_loss_check(
        self, check: LossCheck, *, previous: int | None, lost: Sequence[int] = ()
    ) -> bool:
        """Write the check and its new losses, unless another process has written first."""
        return await self._dialect.write(lambda tx: losses.save(tx, check, previous, lost))

    async def lost_rows(self, consumer: str, *, after_seq: int, limit: int) -> Sequence[SentRow]:
        """Return the next rows that the consumer has lost."""
        rows = await self._rows(
            "lost-rows", admin=True, consumer=consumer, after=after_seq, limit=limit
        )
        return list(map(SentRow._make, rows))

    async def forget_losses(self, consumer: str, seqs: Sequence[int]) -> None:
        """Delete the records of these losses."""
        await self._dialect.write(lambda tx: losses.forget(tx, consumer, seqs), admin=True)

    async def ordered_rows(self, query: Query, *, limit: int) -> Sequence[SentRow]:
        """Return the matching rows that are neither scheduled nor dead, in `seq` order."""
        read = partial(reconciling.ordered_rows, query=query, limit=limit)
        return await self._dialect.read(read, admin=True)

    async def first_seqs(self, seqs: Sequence[int]) -> Mapping[int, int]:
        """Return the first seq of those rows that were moved."""
        return await self._dialect.read(partial(positions.first_seqs, seqs=seqs), admin=True)

    async def unmarked(self, consumer: str, message_ids: Sequence[str]) -> set[str]:
        """Return those of the ids that the consumer's inbox does not have."""
        read = partial(reconciling.unmarked, consumer=consumer, message_ids=message_ids)
        return await self._dialect.read(read, admin=True)

    async def audit_after(self, number: int, *, limit: int) -> Sequence[tuple[int, AuditRecord]]:
        """Return the audit records after this number, oldest first."""
        rows = await self._rows("records-after", number=number, limit=limit)
        return [(row[0], record_of(row[1:])) for row in rows]

    async def redeliver(self, consumer: str, rows: Sequence[Kept], *, actor: str) -> int:
        """Store the messages that the consumer has neither marked nor stored; return how many."""
        ids, route = [row.message.id for row in rows], inbox_route(consumer)

        async def write(tx: Transaction) -> int:
            stored = await admin.find(tx, Query(route=route, ids=ids), len(ids))
            absent = await reconciling.unmarked(tx, consumer, ids)
            absent -= {row.message.id for row in stored if row.state is not State.SENT}
            # These were settled although their commit was lost.
            if seqs := [row.seq for row in stored if row.message.id in absent]:
                await tx.change("prune-rows", seqs=seqs, before=2**62, horizon=None)
            kept = [row for row in rows if row.message.id in absent]
            if count := await self._keep_in(tx, kept):
                detail = audit_detail(Query(route=route, ids=[row.message.id for row in kept]))
                await admin.record(tx, "repair", actor, detail, count)
            return count

        return await self._dialect.write(write, admin=True) if rows else 0

    async def _keep_in(self, tx: Transaction, kept: Sequence[Kept]) -> int:
        """Run `keep` in one of the store's own transactions."""
        rows = map(self._own_values, self.keep(kept).rows)
        return sum([await tx.change("keep", **row) for row in rows])

    def _own_values(self, row: Row) -> Row:
        """Return a `Statement`'s values in the form that the store's own connection needs."""
        return row

    async def reidentify(self, entry: Entry, message: Message) -> bool:
        """Change a stored message's identity."""
        row = new_row(Addressed(entry.route, message), 0)
        values = {name: row[name] for name in ("id", "type", "key", "version", "headers")}
        lane = entry.lane if message.key is None else lane_of(message.key, message.id)
        values |= {"lane": lane, "old_lane": entry.lane}
        values |= {"seq": entry.seq, "old_id": entry.message.id}
        numbers = sorted({entry.lane, lane})

        async def write(tx: Transaction) -> bool:
            lanes = [{"route": entry.route, "number": number} for number in numbers]
            if not tx.single_writer:
                await tx.change_many("lock-lanes", lanes)
            if "note-orphaned" in tx.sql:  # its former key may have held rows
                await tx.change_many("note-orphaned", lanes)
            if entry.state is State.DEAD:
                return bool(await tx.change("reidentify-dead", blocks=entry.blocks, **values))
            return bool(await tx.change("reidentify", **error_columns(IDENTIFIED_AGAIN), **values))

        return await self._dialect.write(write)

    # Tasks

    async def schedules(self) -> Sequence[ScheduleRecord]:
        """Return the records of the periodic tasks."""
        return await self._dialect.read(schedules.read)

    async def advance_schedule(
        self, record: ScheduleRecord, ticks: Sequence[Kept], skipped: Sequence[datetime]
    ) -> bool:
        """Write the record with its ticks, unless it has changed since it was read."""

        async def write(tx: Transaction) -> bool:
            if not await schedules.write(tx, record):
                return False
            if ids := [tick.message.id for tick in ticks]:
                # After a wrong clock, a tick may be stored already, which MySQL would refuse.
                query = Query(route=inbox_route(record.consumer), ids=ids)
                stored = {row.message.id for row in await admin.find(tx, query, len(ids))}
                await self._keep_in(tx, [tick for tick in ticks if tick.message.id not in stored])
            if skipped:
                detail = skip_detail(record.name, skipped)
                await admin.record(tx, "skip", record.consumer, detail, len(skipped))
            return True

        return await self._dialect.write(write)

    async def _keep_hooks(
        self, tx: Transaction, settled: Sequence[Settled], done: Collection[int]
    ) -> None:
        """Store the hooks of failed tasks; a subclass's `settle` calls it in its transaction."""
        hooks = hooks_of(settled, done)
        if hooks:
            await self._keep_in(tx, hooks)

    # Consumers

    async def consumers(self, name: str | None = None) -> Sequence[ConsumerRecord]:
        """Return the records of all consumers by name, or only that of the named one."""
        from postroom.stores.sql import consumers  # noqa: PLC0415 - not for a put

        return await self._dialect.read(partial(consumers.read, name=name))

    async def change_consumer(
        self, name: str, update: Callable[[ConsumerRecord, datetime], ConsumerRecord]
    ) -> None:
        """Replace the consumer's record."""
        from postroom.stores.sql import consumers  # noqa: PLC0415 - not for a put

        await self._dialect.write(partial(consumers.change, name=name, update=update))

    # Workers

    async def record_worker(self, worker: Worker, *, forget: Collection[str]) -> None:
        """Write a heartbeat, and delete the named workers."""
        await self._dialect.write(lambda tx: workers.record(tx, worker, forget))

    async def workers(self) -> Sequence[Worker]:
        """Return the workers by consumer and name."""
        return worker_records.decode_all(*await self._worker_records())

    async def _worker_records(self) -> tuple[list[tuple[str, datetime]], datetime]:
        return await self._dialect.read(workers.read)

    async def request_cancel(self, worker: str, message_id: str, *, actor: str) -> None:
        """Record a cancellation for the workers that `all_workers` names."""
        await self._dialect.write(
            lambda tx: workers.request_cancel(tx, worker, message_id, actor), admin=True
        )

    async def cancellations(self, consumer: str) -> Mapping[str, str]:
        """Return who has cancelled the consumer's messages, by fingerprint."""
        name = all_workers(consumer)
        return dict(await self._dialect.read(lambda tx: tx.rows("cancels", worker=name)))

    async def clear_cancellations(self, consumer: str, fingerprints: Collection[str]) -> None:
        """Let these messages run again."""
        name = all_workers(consumer)
        await self._dialect.write(lambda tx: workers.clear(tx, name, fingerprints), admin=True)

    async def make_due(self, seq: int) -> None:
        """End the delay of a scheduled or waiting row."""
        await self._dialect.write(lambda tx: tx.change("make-due", seq=seq), admin=True)

    async def unschedule(self, seq: int) -> None:
        """Turn a scheduled row into a waiting one with the same due time, which no put joins."""
        await self._dialect.write(lambda tx: tx.change("unschedule", seq=seq), admin=True)

    async def existing_seqs(self, seqs: Sequence[int]) -> Collection[int]:
        """Return those whose rows have not been deleted."""
        return dict(await self._dialect.read(lambda tx: tx.rows("reasons-among", seqs=seqs)))

    async def hand_over(self, rows: Sequence[HandOver], *, lease: timedelta) -> frozenset[int]:
        """Make the rows wait for `lease` from now, blocking their keys; return their seqs."""
        return await self._dialect.write(lambda tx: workers.hand_over(tx, rows, lease))

    async def settle_handed_over(self, row: HandOver, settled: Settled, *, keep: bool) -> bool:
        """Record the outcome; return False if the row is no longer this worker's."""

        async def settle(tx: Transaction) -> bool:
            if not await workers.settle_handed_over(tx, row, settled, keep=keep):
                return False
            await self._require_commits(tx, [settled])
            await self._keep_hooks(tx, [settled], [row.entry.seq])
            return True

        return await self._dialect.write(settle)

    async def _require_commits(self, tx: Transaction, settled: Sequence[Settled]) -> None:
        """A store on a server that can fail over overrides this."""

    # Erasing

    async def key_rows(self, key: str, *, actor: str, dry_run: bool) -> Sequence[KeyRow]:
        """Return the key's rows, newest first."""
        from postroom.stores.sql import erasing  # noqa: PLC0415 - not for a put

        horizon = await self._confirmed_horizon(actor=actor, dry_run=dry_run)
        return await self._dialect.read(lambda tx: erasing.key_rows(tx, key, horizon), admin=True)

    async def erase_rows(self, subject: Subject, query: Query, *, actor: str) -> int:
        """Discard the rows with the query's route and ids; return how many."""
        from postroom.stores.sql import erasing  # noqa: PLC0415 - not for a put

        return await self._dialect.write(
            lambda tx: erasing.erase_rows(tx, self._dialect, subject, query, actor), admin=True
        )

    async def erase_traces(
        self, subject: Subject, *, only_by_id: bool, actor: str, dry_run: bool
    ) -> Counter[Trace]:
        """Erase and count what other records hold about the key."""
        from postroom.stores.sql import erasing  # noqa: PLC0415 - not for a put

        find = partial(erasing.find_edits, subject=subject, only_by_id=only_by_id)
        edits = await self._dialect.read(find, admin=True)
        chosen = [edit for edit in edits if subject.mentions or edit.trace != "mentions"]
        for start in range(0, 0 if dry_run else len(chosen), erasing.BATCH):
            batch = chosen[start : start + erasing.BATCH]
            write = partial(erasing.apply_edits, edits=batch, actor=actor)
            await self._dialect.write(write, admin=True)
        counts = Counter(edit.trace for edit in edits)
        if lost := worker_records.lost_with_key(await self.workers(), subject.key):
            counts["records"] += len(lost)
            await self._delete_workers(() if dry_run else lost)
        return counts

    async def _delete_workers(self, names: Collection[str]) -> None:
        if names:
            await self._dialect.write(lambda tx: workers.delete(tx, names), admin=True)

    # Moves

    def consumer_tables(self) -> ConsumerTables:
        """Return the steps of a move or a retirement."""
        from postroom.stores.sql.moving import SqlConsumerTables  # noqa: PLC0415 - not for a put

        return SqlConsumerTables(self._dialect, self._keep_in, self._delete_workers)

    # Lists

    async def audit_version(self) -> object:
        """Return a value that changes with every record that is added to the audit log."""
        # The highest number of a record, and how many of the latest have been committed.
        return tuple((await self._rows("audit-version"))[0])

    async def dead_checksums(self, *, times: bool) -> Mapping[int, Checksum]:
        """Return the checksum of each block with dead rows."""
        rows = await self._rows("dead-times" if times else "dead-seqs", admin=True)
        return {int(block): Checksum(*map(int, sums)) for block, *sums in rows}

    async def dead_rows(self, first_seq: int, last_seq: int) -> DeadRows:
        """Return the dead rows in this inclusive range."""
        read = partial(browsing.dead_rows, first_seq=first_seq, last_seq=last_seq)
        return await self._dialect.read(read, admin=True)

    async def blocked_heads(self, query: Query, *, limit: int) -> Sequence[Place]:
        """Return the first matching rows with a key that wait, or are dead and block it."""
        read = partial(browsing.blocked_heads, query=query, limit=limit)
        return await self._dialect.read(read, admin=True)

    async def next_scheduled(self, query: Query, *, limit: int) -> Sequence[Place]:
        """Return the matching scheduled rows that are due first."""
        read = partial(browsing.next_scheduled, query=query, limit=limit)
        return await self._dialect.read(read, admin=True)

    async def entries_at(self, seqs: Sequence[int]) -> Sequence[Entry]:
        """Return the rows that have these seqs."""
        return await self._dialect.read(partial(browsing.entries_at, seqs=seqs), admin=True)

    async def held_behind(self, seqs: Sequence[int]) -> Mapping[int, int]:
        """Return, for each of these rows, the number of held rows with its route and key."""
        return dict(await self._rows("held-behind", admin=True, seqs=list(seqs))) if seqs else {}

    async def types(self, query: Query, *, limit: int) -> Sequence[str]:
        """Return the type of each matching row, in any order."""
        return await self._dialect.read(lambda tx: browsing.types(tx, query, limit), admin=True)

    async def _apply_to(
        self, seqs: Sequence[int], action: Action, query: Query, *, actor: str, size: int
    ) -> int:
        """Apply the action to these rows, in transactions of `size` rows."""
        dialect = self._dialect
        apply = partial(admin.apply, dialect=dialect, action=action, query=query, actor=actor)
        done = 0
        # Each batch names its rows: others may start to match meanwhile, even replayed ones.
        for start in range(0, len(seqs), size):
            batch = seqs[start : start + size]
            done += await dialect.write(partial(apply, limit=len(batch), seqs=batch), admin=True)
        return done

    async def _apply(
        self, action: Action, query: Query, *, limit: int, actor: str, dry_run: bool
    ) -> int:
        dialect = self._dialect
        if dry_run:
            find = partial(admin.matching, action=action, query=query, limit=limit)
            return len(await dialect.read(find, admin=True))
        return await dialect.write(
            lambda tx: admin.apply(tx, dialect, action, query, limit=limit, actor=actor), admin=True
        )
