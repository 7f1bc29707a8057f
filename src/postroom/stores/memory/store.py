"""Implement the store contract on dictionaries."""

import threading
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from postroom._internal.clock import Clock, SystemClock, span_micros, to_micros
from postroom.connections.detect import trusted
from postroom.diagnostics import Problem
from postroom.message import Entry, Message, State
from postroom.store import (
    KEPT_FAILURES,
    Activity,
    AuditRecord,
    Failure,
    GapRecord,
    InboxStatus,
    Kept,
    Pruned,
    Query,
    RelayStatus,
    Stats,
    StoreFeatures,
    Swept,
    consumer_of,
    inbox_route,
)
from postroom.store.browsing import Participants
from postroom.store.cancellations import clear_before_replay
from postroom.store.consumers import ConsumerRecord
from postroom.store.debouncing import QueuedRow
from postroom.store.erasing import KeyRow, Subject, Trace
from postroom.store.failover import PAUSE_ACTOR, PAUSE_REASON, ServerRecord, unrecorded_change
from postroom.store.lane import Lane, Lease, Load, Pause, PauseCause
from postroom.store.moving import ConsumerTables
from postroom.store.outcome import Settled
from postroom.store.reconciling import LossCheck, SentRow
from postroom.store.reserved_ids import all_workers
from postroom.store.tasks import ScheduleRecord, hooks_of, skip_detail
from postroom.store.waits import running_in, with_error
from postroom.store.workers import HandOver, Worker, fingerprint, handed_over
from postroom.stores import worker_records
from postroom.stores.actions import (
    RELEASE,
    Cutoffs,
    audit_detail,
    discard_of,
    gap_audit,
    pause_detail,
    replay_of,
)
from postroom.stores.balancing import LaneId, stored_loads
from postroom.stores.intervals import Intervals
from postroom.stores.memory import inboxes, leases
from postroom.stores.memory.browsing import MemoryBrowsing
from postroom.stores.memory.changes import Changes
from postroom.stores.memory.erasing import erase_traces
from postroom.stores.memory.locks import CommitSignal, WriteLock
from postroom.stores.memory.moving import MemoryConsumerTables
from postroom.stores.memory.stats import activity_of, stats_of
from postroom.stores.memory.tables import (
    Key,
    Tables,
    applied,
    is_before,
    key_of,
    lane_id_of,
)
from postroom.stores.memory.transaction import MemoryTransaction
from postroom.stores.rows import replayed
from postroom.stores.token_bucket import reserve

_FEATURES = StoreFeatures(wakes=True, durable=False, many_processes=False)


class MemoryStore(MemoryBrowsing):
    """An in-memory outbox and inbox for tests. Thread-safe; rows last as long as the object.

        store = MemoryStore()
        with store.begin() as transaction:
            outbox.put(transaction, OrderPlaced(...))

    `release_chunk` is how many held rows of a key become ready at once.
    """

    name = "memory"

    def __init__(self, *, clock: Clock | None = None, release_chunk: int = 500) -> None:
        self._clock = clock or SystemClock()
        self._release_chunk = release_chunk
        self._tables = Tables()
        self._mutex = threading.RLock()
        self._write_lock = WriteLock()
        self._commits = CommitSignal()

    @property
    def features(self) -> StoreFeatures:
        """What this store can do."""
        return _FEATURES

    async def open(self) -> None:
        """Do nothing: there is nothing to connect to."""

    async def close(self) -> None:
        """Do nothing: the rows stay as long as the object."""

    async def migrate(self) -> Sequence[str]:
        """Return no names: there is no schema."""
        return ()

    def schema(self) -> str:
        """Return no SQL."""
        return ""

    async def pending_migrations(self) -> Sequence[str]:
        """Return no names."""
        return ()

    async def uses_alembic(self) -> bool:
        """Return False."""
        return False

    async def diagnose(self) -> Sequence[Problem]:
        """Return no problems."""
        return ()

    # In the caller's transaction

    @trusted
    def begin(self) -> MemoryTransaction:
        """Return a transaction for `with` or `async with`; entering it waits for earlier ones."""
        return MemoryTransaction(
            self._tables,
            self._mutex,
            self._write_lock,
            clock=self._clock,
            committed=self._commits.notify,
        )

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
        """Renew the lease, acquire and rebalance lanes, and return all that the relay now owns."""
        now = to_micros(self._clock.now())
        with self._mutex:
            leases.renew(self._tables, relay, stored_loads(routes, load), lease, now)
            gone = leases.gone(self._tables, renewal, now)
            shares = leases.balance(self._tables, relay, gone, busy)
            leases.forget(self._tables, gone)
            owned = leases.owned_by(self._tables, relay)
            lanes = [Lane(*lane_id, self._tables.lanes[lane_id].epoch) for lane_id in owned]
            return shares.lease_of(
                lanes, self._tables.pauses.values(), self._tables.relays.keys() - gone
            )

    async def give(self, lanes: Sequence[Lane]) -> None:
        """Give up these lanes; any that the relay no longer owns are left unchanged."""
        with self._mutex:
            leases.change_owner(self._tables, self._tables.owned(lanes), None)
        self._commits.notify()

    async def leave(self, relay: str) -> None:
        """Give up all of the relay's lanes and deregister the relay."""
        with self._mutex:
            leases.change_owner(self._tables, leases.owned_by(self._tables, relay), None)
            self._tables.relays.pop(relay, None)
        self._commits.notify()

    async def read(
        self,
        lanes: Sequence[Lane],
        *,
        limit: int,
        per_lane: int,
        max_bytes: int,
        skip: Collection[int] = (),
    ) -> Sequence[Entry]:
        """Return ready rows of these lanes, in `seq` order within each lane."""
        with self._mutex:
            blocking = self._tables.blocking()
            rows = self._ready({(lane.route, lane.number) for lane in lanes}, per_lane, skip)
        batch: list[Entry] = []
        for entry in rows[:limit]:
            max_bytes -= len(entry.message.payload)
            if batch and max_bytes < 0:
                break
            batch.append(replace(entry, behind=_is_behind(entry, blocking)))
        return batch

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Record the outcomes of these entries; return the seqs that the relay still owned."""
        now = self._clock.now()
        done: set[int] = set()
        unblocked: list[Key] = []
        with self._mutex:
            lane_ids = self._tables.owned(lanes)
            for item in settled:
                if self._tables.ours(item.entry, lane_ids):
                    self._tables.require_commit(item.entry, item.outcome)
            for item in settled:
                entry = self._tables.ours(item.entry, lane_ids)
                if entry is None:
                    continue
                done.add(entry.seq)
                after = applied(entry, item.outcome, now)
                if after.state is State.SENT and not keep:
                    self._tables.remove(entry)
                else:
                    self._tables.change(after)
                key = key_of(entry)
                if key is not None and not after.blocks:
                    unblocked.append(key)
            self._tables.free_held(unblocked, lane_ids, self._release_chunk)
            self._keep_now(hooks_of(settled, done))
        return frozenset(done)

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        """Hold these ready rows behind their key's head; return how many the relay still owned."""
        with self._mutex:
            lane_ids = self._tables.owned(lanes)
            rows = [self._tables.ours(entry, lane_ids) for entry in entries]
            held = [row for row in rows if row is not None and key_of(row) is not None]
            for row in held:
                self._tables.change(replace(row, state=State.HELD, blocks=True))
        return len(held)

    async def now(self) -> datetime:
        """Return the time of the store's clock."""
        return self._clock.now()

    async def sweep(
        self, lanes: Sequence[Lane], *, limit: int, orphans: bool, resumed: Sequence[Lane] = ()
    ) -> Swept:
        """Make the due rows of these lanes ready, at most `limit` rows of each kind."""
        now = self._clock.now()
        with self._mutex:
            lane_ids = self._tables.owned(lanes)
            if resumed:
                overdue = self._due(State.SCHEDULED, self._tables.owned(resumed), now)
                self._tables.place_overdue(overdue, now)
            due = self._due(State.WAITING, lane_ids, now)[:limit]
            for row in due:
                self._tables.change(replace(row, state=State.READY, blocks=False, due_at=None))
            scheduled = self._due(State.SCHEDULED, lane_ids, now)[:limit]
            for row in scheduled:
                self._tables.move_to_end(replace(row, state=State.READY, due_at=None))
            self._unblock_expired(lane_ids, now, limit)
            if orphans:
                self._delete_resolved(lane_ids)
            freed = self._free_orphans(lane_ids, limit) if orphans else 0
            later = [
                row.due_at
                for row in self._tables.outbox.values()
                if row.due_at is not None and lane_id_of(row) in lane_ids
            ]
        return Swept(
            due=len(due), scheduled=len(scheduled), freed=freed, next_due=min(later, default=None)
        )

    async def wait(self, timeout: timedelta) -> None:
        """Wait for the timeout, a commit, an operator's change, or lanes being given up."""
        await self._commits.wait(timeout, self._clock)

    # Methods for operators

    async def stats(self) -> Stats:
        """Return counts and ages."""
        with self._mutex:
            return stats_of(self._tables, self._relay_statuses(), self._clock.now())

    async def quick_stats(self) -> Stats:
        """Return `stats` without counts of sent rows, and with 0 for each consumer's inbox."""
        stats = await self.stats()
        unsent: dict[str, dict[State, int]] = {
            route: {state: count for state, count in counts.items() if state is not State.SENT}
            for route, counts in stats.counts.items()
        }
        counts = {route: own for route, own in unsent.items() if own}
        return replace(stats, counts=counts, inbox=dict.fromkeys(stats.inbox, 0))

    async def participants(self) -> Participants:
        """Return the relays and consumers."""
        stats = await self.quick_stats()
        routes = [*stats.counts, *(route for relay in stats.relays for route in relay.routes)]
        consumers = {*stats.inbox, *filter(None, map(consumer_of, routes))}
        return Participants(stats.relays, sorted(consumers))

    async def consumers(self, name: str | None = None) -> Sequence[ConsumerRecord]:
        """Return the records of all consumers by name, or only that of the named one."""
        with self._mutex:
            records = self._tables.consumers
            return [records[each] for each in sorted(records) if name in {None, each}]

    async def change_consumer(
        self, name: str, update: Callable[[ConsumerRecord, datetime], ConsumerRecord]
    ) -> None:
        """Replace the consumer's record."""
        with self._mutex:
            records = self._tables.consumers
            records[name] = update(records.get(name, ConsumerRecord(name=name)), self._clock.now())

    def consumer_tables(self) -> ConsumerTables:
        """Return the steps of a move or a retirement."""
        return MemoryConsumerTables(self._tables, self._mutex, self._keep_now)

    async def handled(self, message_id: str) -> Mapping[str, datetime]:
        """Return when each consumer marked the message."""
        with self._mutex:
            marks = self._tables.inbox.items()
            return {consumer: at for (consumer, marked), at in marks if marked == message_id}

    async def queued_after(self, entry: Entry, *, limit: int) -> Sequence[QueuedRow]:
        """Return the next rows of a stored message's key, in order."""
        query = Query(route=entry.route, key=entry.message.key, after_seq=entry.seq)
        return [
            QueuedRow(row.seq, row.message.id, row.state, row.message.headers)
            for row in await self.find(query, limit=2**31 - 1)
            if row.state is State.READY or row.blocks
        ][:limit]

    async def count_marked(self, consumer: str, message_ids: Sequence[str]) -> int:
        """Return how many of the distinct ids the consumer's inbox has."""
        return len(set(message_ids) - await self.unmarked(consumer, message_ids))

    async def sent_seqs(self, since: datetime | None) -> range:
        """Return a range with the seqs of all rows."""
        del since
        with self._mutex:
            return range(max(self._tables.outbox, default=0) + 1)

    async def sent_rows(self, first_seq: int, *, limit: int) -> Sequence[SentRow]:
        """Return the sent rows from this seq on, in order."""
        query = Query(states=[State.SENT], after_seq=first_seq - 1)
        return list(map(SentRow.of, await self.find(query, limit=limit)))

    async def sent_during(self, since: int, until: int, *, limit: int) -> Sequence[SentRow]:
        """Return the first rows sent from `since` to before `until`, by that time."""
        rows = [row for row in await self.sent_rows(1, limit=2**31) if since <= row.sent_at < until]
        return sorted(rows, key=lambda row: row.sent_at)[:limit]

    async def loss_checks(self) -> Sequence[LossCheck]:
        """Return the checks by consumer."""
        return [
            replace(check, lost=len(await self.lost_rows(name, after_seq=0, limit=2**31)))
            for name, check in sorted(self._tables.loss_checks.items())
        ]

    async def save_loss_check(
        self, check: LossCheck, *, previous: int | None, lost: Sequence[int] = ()
    ) -> bool:
        """Write the check and its new losses, unless another process has written first."""
        with self._mutex:
            stored = self._tables.loss_checks.get(check.consumer)
            if is_current := (stored and stored.checked_at) == previous:
                self._tables.loss_checks[check.consumer] = check
                self._tables.losses.update((check.consumer, seq) for seq in lost)
        return is_current

    async def lost_rows(self, consumer: str, *, after_seq: int, limit: int) -> Sequence[SentRow]:
        """Return the next rows that the consumer has lost."""
        with self._mutex:
            seqs = sorted(seq for name, seq in self._tables.losses if name == consumer)
            rows = filter(None, (self._tables.outbox.get(seq) for seq in seqs if seq > after_seq))
            return [SentRow.of(row) for row in rows if row.state is State.SENT][:limit]

    async def forget_losses(self, consumer: str, seqs: Sequence[int]) -> None:
        """Delete the records of these losses."""
        with self._mutex:
            self._tables.losses -= {(consumer, seq) for seq in seqs}

    async def ordered_rows(self, query: Query, *, limit: int) -> Sequence[SentRow]:
        """Return the matching rows that are neither scheduled nor dead, in `seq` order."""
        states = set(State) - {State.SCHEDULED, State.DEAD}
        with self._mutex:
            return list(map(SentRow.of, self._tables.matching(query, states, limit)))

    async def first_seqs(self, seqs: Sequence[int]) -> Mapping[int, int]:
        """Return the first seq of those rows that were moved; None if that cannot be read."""
        with self._mutex:
            moved = self._tables.first_seqs
            return {seq: moved[seq] for seq in seqs if seq in moved}

    async def unmarked(self, consumer: str, message_ids: Sequence[str]) -> set[str]:
        """Return those of the ids that the consumer's inbox does not have."""
        with self._mutex:
            return {given for given in message_ids if (consumer, given) not in self._tables.inbox}

    async def audit_after(self, number: int, *, limit: int) -> Sequence[tuple[int, AuditRecord]]:
        """Return the audit records after this number, oldest first."""
        with self._mutex:
            return list(enumerate(self._tables.audit, 1))[max(number, 0) :][:limit]

    async def redeliver(self, consumer: str, rows: Sequence[Kept], *, actor: str) -> int:
        """Store the messages that the consumer has neither marked nor stored; return how many."""
        settled = Query(route=inbox_route(consumer), ids=[row.message.id for row in rows])
        async with self.begin() as tx:
            with self._mutex:
                for row in self._tables.matching(settled, [State.SENT], len(rows)):
                    if (consumer, row.message.id) not in self._tables.inbox:
                        self._tables.remove(row)
            ids = [row.message.id for row in rows if tx.run(self.keep([row]))]
        if ids:
            detail = audit_detail(Query(route=inbox_route(consumer), ids=ids))
            await self.record("repair", actor=actor, detail=detail, count=len(ids))
        return len(ids)

    async def key_rows(self, key: str, *, actor: str, dry_run: bool) -> Sequence[KeyRow]:
        """Return the key's rows, newest first."""
        del actor, dry_run
        with self._mutex:
            rows = [row for row in self._tables.outbox.values() if row.message.key == key]
        return [KeyRow(row.route, row.message.id, row.state) for row in reversed(rows)]

    async def erase_rows(self, subject: Subject, query: Query, *, actor: str) -> int:
        """Discard the rows with the query's route and ids; return how many."""
        del subject
        with self._mutex:
            rows = self._tables.matching(query, tuple(State), len(query.ids))
            for row in rows:
                self._tables.discard(row, at=self._clock.now())
            detail = audit_detail(Query(route=query.route))
            return self._acted("erase", actor, detail, len(rows), dry_run=False)

    async def erase_traces(
        self, subject: Subject, *, only_by_id: bool, actor: str, dry_run: bool
    ) -> Counter[Trace]:
        """Erase and count what other records hold about the key."""
        lost = worker_records.lost_with_key(await self.workers(), subject.key)
        with self._mutex:
            counts = erase_traces(self._tables, subject, only_by_id=only_by_id, dry_run=dry_run)
            counts.update(["records"] * len(lost))
            for name in () if dry_run else lost:
                self._tables.workers.pop(name, None)
            erased = counts.total() - (0 if subject.mentions else counts["mentions"])
            self._acted("erase", actor, "failures and other records", erased, dry_run=dry_run)
            return counts

    async def started(self, consumer: str, message_id: str) -> bool:
        """Return whether a `start` of this message is committed."""
        with self._mutex:
            return (consumer, message_id) in self._tables.starts

    async def failures(self, message_id: str) -> Sequence[Failure]:
        """Return the message's failed attempts, oldest first."""
        with self._mutex:
            return list(self._tables.failures.get(message_id, ()))

    async def record_failures(self, failures: Sequence[Failure]) -> None:
        """Add failed attempts."""
        with self._mutex:
            for failure in failures:
                self._tables.add_failure(failure, kept=KEPT_FAILURES)

    async def activity(
        self, *, since: datetime, until: datetime, step: timedelta
    ) -> Sequence[Activity]:
        """Count the sent rows, inbox rows and failed attempts of each `step` from `since`."""
        with self._mutex:
            return activity_of(self._tables, Intervals.of(since, until, step))

    async def replay(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Make matching dead rows ready, and sent or waiting ones if named; return how many."""
        if not dry_run:
            await clear_before_replay(self, query, limit)
        with self._mutex:
            rows = self._tables.matching(query, replay_of(query).states, limit)
            return len(rows) if dry_run else self._replay(query, rows, actor)

    async def replay_rows(self, query: Query, seqs: Sequence[int], *, actor: str) -> int:
        """Replay those of the rows that match the query, in the given order; return how many."""
        with self._mutex:
            rows = self._tables.matching(query, replay_of(query).states, len(self._tables.outbox))
            by_seq = {row.seq: row for row in rows}
            return self._replay(query, [by_seq[seq] for seq in seqs if seq in by_seq], actor)

    def _replay(self, query: Query, rows: Sequence[Entry], actor: str) -> int:
        rows = [row for row in rows if not (row.state is State.WAITING and running_in(row))]
        self._tables.forget(rows)
        for row in rows:
            was_published = row.state is State.SENT and consumer_of(row.route) is None
            message = row.message
            if consumer_of(row.route) is not None:
                headers = replayed(message.headers, was_handled=row.state is State.SENT)
                message = message.with_headers(headers)
            again = replace(
                with_error(row, None),
                message=message,
                state=State.READY,
                attempts=0,
                blocks=False,
                due_at=None,
                settled_at=None,
                replayed=row.replayed or was_published,
            )
            if row.blocks or row.state is State.WAITING:
                self._tables.change(again)
            else:
                self._tables.replay_at_end(again)
        detail = audit_detail(query, positions_kept=True)
        return self._acted(replay_of(query).audited, actor, detail, len(rows), dry_run=False)

    async def discard(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Delete matching rows that are dead, waiting, held or scheduled; return how many.

        Ready rows are deleted too if the query names that state and an inbox route.
        """
        with self._mutex:
            rows = self._tables.matching(query, discard_of(query).states, limit)
            for row in () if dry_run else rows:
                self._tables.discard(row, at=self._clock.now())
            return self._acted("discard", actor, audit_detail(query), len(rows), dry_run=dry_run)

    async def release(self, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
        """Unblock keys: matching dead rows stop blocking the later messages of their key."""
        with self._mutex:
            dead = self._tables.matching(query, RELEASE.states, len(self._tables.outbox))
            rows = [row for row in dead if row.blocks][:limit]
            for row in () if dry_run else rows:
                self._tables.change(replace(row, blocks=False))
            return self._acted("release", actor, audit_detail(query), len(rows), dry_run=dry_run)

    async def inboxes(
        self, *, window: timedelta, at: datetime | None = None
    ) -> Sequence[InboxStatus]:
        """Return the consumers with inbox rows, by name."""
        with self._mutex:
            return inboxes.inboxes(self._tables.inbox, window, self._relay_statuses(), at)

    async def consumers_with_state(self, *, before: datetime) -> Collection[str]:
        """Return the consumers that have key versions or start counts from before then."""
        with self._mutex:
            starts = [(name, row.at) for (name, _), row in self._tables.starts.items()]
            return {name for name, at in (*starts, *self._tables.version_times()) if at < before}

    async def last_version_change(self, consumer: str, *, before: datetime) -> datetime | None:
        """Return the time of the consumer's newest key version from before then."""
        with self._mutex:
            times = self._tables.version_times()
        return max((at for name, at in times if name == consumer and at < before), default=None)

    async def retention_of(self, consumer: str) -> timedelta | None:
        """Return the consumer's recorded inbox retention."""
        return self._tables.retentions.get(consumer)

    async def take_tokens(
        self, consumer: str, *, interval: timedelta, burst: int, wanted: int
    ) -> tuple[int, timedelta]:
        """Reserve tokens of the consumer's rate limit; return their number and the first delay."""
        reserved, step = self._tables.reserved_until, span_micros(interval)
        with self._mutex:
            now = to_micros(self._clock.now())
            tokens, delay, reserved[consumer] = reserve(
                reserved.get(consumer, 0), now, interval=step, burst=burst, wanted=wanted
            )
        return tokens, timedelta(microseconds=delay)

    async def prune(
        self,
        *,
        sent_before: datetime | None,
        inbox_before: datetime | Mapping[str, datetime] | None,
        limit: int,  # noqa: ARG002 - batching has no benefit in memory
        actor: str,
        dry_run: bool,
    ) -> tuple[int, int]:
        """Delete sent rows and inbox rows older than these; return how many of each."""
        cutoffs = Cutoffs(sent_before=sent_before, inbox_before=inbox_before, actor=actor)
        with self._mutex:
            sent = [
                row
                for row in self._tables.outbox.values()
                if row.state is State.SENT and is_before(row.settled_at, sent_before)
            ]
            marks = inboxes.outdated(self._tables.inbox, cutoffs)
            if not dry_run:
                for row in sent:
                    self._tables.remove(row)
                for mark in marks:
                    del self._tables.inbox[mark]
                names = self._tables.forget_before(cutoffs.of_consumer)
                names.update(consumer for consumer, _ in marks)
                by_consumer = {name: cutoffs.of_consumer(name) for name in names}
                self._tables.record_prune(sent_before if sent else None, by_consumer)
                self._tables.prune_failures(sent_before)
                now, claims = self._clock.now(), self._tables.claims
                self._tables.claims = {
                    key: claim for key, claim in claims.items() if claim[1] > now
                }
                self._tables.debounces = {
                    digest: call for digest, call in self._tables.debounces.items() if call[1] > now
                }
                if sent or names:
                    self._audit("prune", actor, cutoffs.detail, len(sent) + len(marks))
        return len(sent), len(marks)

    async def pruned(self) -> Pruned:
        """Return the latest cutoffs of the prunes that have deleted something."""
        return self._tables.pruned

    async def prune_rows(
        self, seqs: Sequence[int], *, before: datetime, actor: str, archived: bool = True
    ) -> int:
        """Delete these rows if they were sent before then, and the failures of that age."""
        with self._mutex:
            rows = filter(None, map(self._tables.outbox.get, set(seqs)))
            old = [
                row for row in rows if row.state is State.SENT and is_before(row.settled_at, before)
            ]
            for row in old:
                self._tables.remove(row)
            self._tables.prune_failures(before)
            if old:
                self._tables.record_prune(before, {})
            if old and archived:
                self._tables.pruned = replace(self._tables.pruned, has_archive=True)
            detail = f"sent before {before.isoformat()}" + (", archived" if archived else "")
            return self._acted("prune", actor, detail, len(old), dry_run=False)

    async def restore(self, rows: Sequence[Entry], *, actor: str) -> int:
        """Add the rows as ready replays, except those that the outbox has; return how many."""
        with self._mutex:
            ids = [row.message.id for row in rows if self._tables.restore(row)]
            detail = audit_detail(Query(ids=ids), positions_kept=True)
            return self._acted("replay", actor, detail, len(ids), dry_run=False)

    async def audit(self, *, limit: int) -> Sequence[AuditRecord]:
        """Return the audit log, newest first."""
        with self._mutex:
            return self._tables.audit[::-1][:limit]

    async def record(self, action: str, *, actor: str, detail: str, count: int) -> None:
        """Add a change that was made elsewhere to the audit log."""
        with self._mutex:
            self._acted(action, actor, detail, count, dry_run=False)

    async def pause(
        self, route: str, *, actor: str, reason: str, cause: PauseCause = "operator"
    ) -> bool:
        """Record a pause; return False if the route has one."""
        pause = Pause(route=route, since=self._clock.now(), actor=actor, reason=reason, cause=cause)
        with self._mutex:
            changed = self._tables.pauses.setdefault(route, pause) is pause
            self._acted("pause", actor, pause_detail(route, reason), int(changed), dry_run=False)
        return changed

    async def resume(self, route: str, *, actor: str, reason: str) -> bool:
        """Remove the route's pause; return False if it has none."""
        with self._mutex:
            pause, pruned = self._tables.pauses.pop(route, None), self._tables.pruned
            if pause is not None and pause.cause == "pruned_ids":
                accepted_at = {**pruned.accepted_at, consumer_of(route) or "": self._clock.now()}
                self._tables.pruned = replace(pruned, accepted_at=accepted_at)
            changed = pause is not None
            self._acted("resume", actor, pause_detail(route, reason), int(changed), dry_run=False)
        return changed

    async def pauses(self) -> Sequence[Pause]:
        """Return the current pauses."""
        with self._mutex:
            return list(self._tables.pauses.values())

    async def record_gap(self, gap: GapRecord, *, actor: str) -> None:
        """Add the record, and its line in the audit log."""
        action, detail, count = gap_audit(gap)
        self._tables.gaps.append(gap)
        await self.record(action, actor=actor, detail=detail, count=count)

    async def gaps(self) -> Sequence[GapRecord]:
        """Return the records of gaps."""
        return list(self._tables.gaps)

    async def server(self, *, max_age: float) -> str | None:
        """Return None, unless a test simulates failovers."""
        del max_age
        return self._tables.server

    async def record_server(
        self, consumer: str, server: str, *, previous: str | None, pause: bool
    ) -> str | None:
        """Record that the consumer now works with this server; return the one before, if any."""
        with self._mutex:
            self._tables.require_server(server)
            records = self._tables.server_records
            recorded = records[consumer].server if consumer in records else None
            replaced = unrecorded_change(recorded, previous, server)
            if recorded is None or replaced is not None:
                records[consumer] = ServerRecord(server, replaced, self._clock.now())
        if pause and replaced is not None:
            await self.pause(
                inbox_route(consumer), actor=PAUSE_ACTOR, reason=PAUSE_REASON, cause="failover"
            )
        return replaced or previous

    async def server_records(self, *, consumer: str | None = None) -> Sequence[ServerRecord]:
        """Return the records of the relays and of all consumers."""
        with self._mutex:
            records = self._tables.server_records
            return [records[name] for name in records if consumer in {None, name}]

    # Tasks

    async def schedules(self) -> Sequence[ScheduleRecord]:
        """Return the records of the periodic tasks."""
        with self._mutex:
            return [record for _, record in sorted(self._tables.schedules.items())]

    async def advance_schedule(
        self, record: ScheduleRecord, ticks: Sequence[Kept], skipped: Sequence[datetime]
    ) -> bool:
        """Write the record with its ticks, unless it has changed since it was read."""
        with self._mutex:
            stored = self._tables.schedules.get((record.consumer, record.name))
            if record.revision != (0 if stored is None else stored.revision):
                return False
            record = replace(record, revision=record.next_revision())
            self._tables.schedules[record.consumer, record.name] = record
            self._keep_now(ticks)
        if skipped:
            detail = skip_detail(record.name, skipped)
            await self.record("skip", actor=record.consumer, detail=detail, count=len(skipped))
        return True

    # Workers

    async def record_worker(self, worker: Worker, *, forget: Collection[str]) -> None:
        """Write a heartbeat, and delete the named workers."""
        tables = self._tables
        with self._mutex:
            tables.workers[worker.name] = worker_records.encode(worker), self._clock.now()
            for name in forget:
                tables.workers.pop(name, None)

    async def workers(self) -> Sequence[Worker]:
        """Return the workers by consumer and name."""
        with self._mutex:
            return worker_records.decode_all(self._tables.workers.values(), self._clock.now())

    async def request_cancel(self, worker: str, message_id: str, *, actor: str) -> None:
        """Record a cancellation for the workers that `all_workers` names."""
        with self._mutex:
            self._tables.cancels.setdefault(worker, {}).setdefault(fingerprint(message_id), actor)

    async def cancellations(self, consumer: str) -> Mapping[str, str]:
        """Return who has cancelled the consumer's messages, by fingerprint."""
        with self._mutex:
            return dict(self._tables.cancels.get(all_workers(consumer), {}))

    async def clear_cancellations(self, consumer: str, fingerprints: Collection[str]) -> None:
        """Let these messages run again."""
        with self._mutex:
            for attempt in fingerprints:
                self._tables.cancels.get(all_workers(consumer), {}).pop(attempt, None)

    async def make_due(self, seq: int) -> None:
        """End the delay of a scheduled or waiting row."""
        with self._mutex:
            row = self._tables.outbox.get(seq)
            if row is not None and row.due_at is not None:
                self._tables.change(replace(row, due_at=min(row.due_at, self._clock.now())))

    async def unschedule(self, seq: int) -> None:
        """Turn a scheduled row into a waiting one with the same due time, which no put joins."""
        with self._mutex:
            row = self._tables.outbox.get(seq)
            if row is not None and row.state is State.SCHEDULED:
                self._tables.change(replace(row, state=State.WAITING))

    async def existing_seqs(self, seqs: Sequence[int]) -> Collection[int]:
        """Return those whose rows have not been deleted."""
        with self._mutex:
            return self._tables.outbox.keys() & seqs

    async def hand_over(self, rows: Sequence[HandOver], *, lease: timedelta) -> frozenset[int]:
        """Make the rows wait for `lease` from now, blocking their keys; return their seqs."""
        due_at = self._clock.now() + lease
        changed = set()
        with self._mutex:
            for row in rows:
                entry = self._tables.handed_over(row)
                if entry is not None:
                    entry = with_error(entry, handed_over(row.worker, lease))
                    self._tables.change(
                        replace(entry, state=State.WAITING, blocks=True, due_at=due_at)
                    )
                    changed.add(entry.seq)
        return frozenset(changed)

    async def settle_handed_over(self, row: HandOver, settled: Settled, *, keep: bool) -> bool:
        """Record the outcome; return False if the row is no longer this worker's."""
        with self._mutex:
            entry = self._tables.handed_over(row)
            if entry is None:
                return False
            self._tables.require_commit(entry, settled.outcome)
            ready = replace(entry, state=State.READY, blocks=False, due_at=None)
            after = applied(ready, settled.outcome, self._clock.now())
            if after.state is State.SENT and not keep:
                self._tables.remove(entry)
            else:
                self._tables.change(after)
            self._keep_now(hooks_of([settled], [entry.seq]))
        return True

    async def reidentify(self, entry: Entry, message: Message) -> bool:
        """Change a stored message's identity."""
        with self._mutex:
            return self._tables.reidentify(entry, message, self._clock.now())

    def _keep_now(self, kept: Sequence[Kept]) -> None:
        """Store messages while the mutex is held, without waiting for callers' transactions."""
        if not kept:
            return
        changes = Changes(self._tables, self._clock)
        for row in kept:
            changes.keep(row)
        changes.commit()
        self._commits.notify()

    def _ready(self, lane_ids: set[LaneId], per_lane: int, skip: Collection[int]) -> list[Entry]:
        """Return ready rows: the first of each lane, then the second of each, and so on."""
        taken: dict[LaneId, int] = {}
        rows: list[tuple[int, Entry]] = []
        for row in self._tables.outbox.values():
            lane_id = lane_id_of(row)
            rank = taken.get(lane_id, 0)
            if row.state is State.READY and lane_id in lane_ids and row.seq not in skip:
                taken[lane_id] = rank + 1
                if rank < per_lane:
                    rows.append((rank, row))
        return [row for _, row in sorted(rows, key=lambda ranked: ranked[0])]

    def _due(self, state: State, lane_ids: Collection[LaneId], now: datetime) -> list[Entry]:
        """Return the due rows in this state, earliest due time first."""
        rows = [
            (row.due_at, row)
            for row in self._tables.outbox.values()
            if row.state is state
            and row.due_at is not None
            and lane_id_of(row) in lane_ids
            # Skip rows that an open transaction has changed.
            and row.seq not in self._tables.locked
        ]
        return [row for due_at, row in sorted(rows, key=lambda due: due[0]) if due_at <= now]

    def _unblock_expired(self, lane_ids: Collection[LaneId], now: datetime, limit: int) -> None:
        rows = [
            row
            for row in self._tables.outbox.values()
            if row.state is State.DEAD
            and row.blocks
            and lane_id_of(row) in lane_ids
            and row.message.expires_at is not None
            and row.message.expires_at <= now
        ]
        for row in rows[:limit]:
            self._tables.change(replace(row, blocks=False))

    def _delete_resolved(self, lane_ids: Collection[LaneId]) -> None:
        """Delete dead inbox rows whose message has since taken effect through a duplicate."""
        for row in [self._tables.outbox[seq] for seq in self._tables.stored]:
            if (
                row.state is State.DEAD
                and lane_id_of(row) in lane_ids
                and (consumer_of(row.route), row.message.id) in self._tables.inbox
            ):
                self._tables.remove(row)

    def _free_orphans(self, lane_ids: Collection[LaneId], limit: int) -> int:
        freed = 0
        for key, rows in self._tables.blocking().items():
            chunk = min(self._release_chunk, limit - freed)
            if rows[0].state is State.HELD and chunk > 0:
                freed += self._tables.free_held([key], lane_ids, chunk)
        return freed

    def _relay_statuses(self) -> list[RelayStatus]:
        now = to_micros(self._clock.now())
        return [
            sighting.status(now, len(leases.owned_by(self._tables, name)))
            for name, sighting in sorted(self._tables.relays.items())
        ]

    def _acted(self, action: str, actor: str, detail: str, count: int, *, dry_run: bool) -> int:
        if count and not dry_run:
            self._audit(action, actor, detail, count)
        return count

    def _audit(self, action: str, actor: str, detail: str, count: int) -> None:
        now = self._clock.now()
        record = AuditRecord(at=now, actor=actor, action=action, detail=detail, count=count)
        self._tables.audit.append(record)
        self._commits.notify()


def _is_behind(entry: Entry, blocking: Mapping[Key, Sequence[Entry]]) -> bool:
    """Return whether an earlier row of the same key blocks this one."""
    key = key_of(entry)
    rows = blocking.get(key, ()) if key is not None else ()
    return bool(rows) and rows[0].seq < entry.seq
