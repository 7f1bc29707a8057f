"""Hold the memory store's tables, and decide which rows block which."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from typing import assert_never

from postroom._internal.clock import to_micros
from postroom.errors import StoreUnavailable
from postroom.message import Entry, Message, State
from postroom.store import AuditRecord, Failure, GapRecord, Pruned, Query, consumer_of
from postroom.store.consumers import ConsumerRecord
from postroom.store.failover import CommitsLostError, HandledOn, OtherServerError, ServerRecord
from postroom.store.lane import Lane, Pause, lane_of
from postroom.store.outcome import Dead, Outcome, Retry, Sent
from postroom.store.reconciling import LossCheck
from postroom.store.tasks import ScheduleRecord
from postroom.store.waits import IDENTIFIED_AGAIN, running_in, with_error
from postroom.store.workers import HandOver
from postroom.stores.actions import set_back
from postroom.stores.balancing import LaneId
from postroom.stores.heartbeats import Heartbeat
from postroom.stores.overdue import KeyedRow, moves_by_key

Key = tuple[str, str]
"""Route and ordering key."""
Mark = tuple[str, str]
"""A consumer, and a message id or an ordering key."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneRow:
    """A lane's owner; `epoch` increases each time the lane is acquired or given up."""

    owner: str | None = None
    epoch: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Starts:
    """How often the handler was started for one attempt of a message."""

    attempt: int
    count: int
    at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Version:
    """A consumer's last handled version of a key; a gapless one is never pruned."""

    number: int
    gapless: bool
    at: datetime


class Tables:
    """All rows. `outbox` stays in `seq` order, because a row with a new seq is always appended."""

    def __init__(self) -> None:
        self.outbox: dict[int, Entry] = {}
        self.stored: set[int] = set()
        """The seqs of consumers' stored messages."""
        self.locked: set[int] = set()
        """The seqs of rows that an open transaction has changed."""
        self.inbox: dict[Mark, datetime] = {}
        self.starts: dict[Mark, Starts] = {}
        self.versions: dict[Mark, Version] = {}
        self.lanes: dict[LaneId, LaneRow] = {}
        self.relays: dict[str, Heartbeat] = {}
        self.consumers: dict[str, ConsumerRecord] = {}
        self.pauses: dict[str, Pause] = {}
        self.pruned = Pruned()
        self.loss_checks: dict[str, LossCheck] = {}
        self.losses: set[tuple[str, int]] = set()
        """The consumer and seq of each lost message."""
        self.gaps: list[GapRecord] = []
        self.retentions: dict[str, timedelta] = {}
        self.reserved_until: dict[str, int] = {}
        """By consumer: the time of the last token of its rate limit."""
        self.audit: list[AuditRecord] = []
        self.failures: dict[str, list[Failure]] = {}
        """By message id."""
        self.ids: set[tuple[str, str]] = set()
        """Route and message id of every row."""
        self.first_seqs: dict[int, int] = {}
        """The first seq of each row that a replay has moved, by its current one."""
        self.server: str | None = None
        """The identity of a simulated server."""
        self.server_records: dict[str, ServerRecord] = {}
        self.schedules: dict[tuple[str, str], ScheduleRecord] = {}
        """By consumer and name."""
        self.claims: dict[bytes, tuple[str | None, datetime]] = {}
        """The message, if it can be cancelled, and the end of each claim."""
        """When the claim of each unique put ends, by its digest."""
        self.debounces: dict[bytes, tuple[str, datetime]] = {}
        """By digest: the id of the latest call, and when that record expires."""
        self.workers: dict[str, tuple[str, datetime]] = {}
        """By name: the JSON and the time of the last heartbeat."""
        self.cancels: dict[str, dict[str, str]] = {}
        """By worker and fingerprint: who has cancelled the attempt."""
        self._last_seq = 0

    def append(self, entry: Entry) -> None:
        """Append an entry with a new, never used seq."""
        self._last_seq += 1
        self.outbox[self._last_seq] = replace(entry, seq=self._last_seq)
        self.ids.add((entry.route, entry.message.id))
        if consumer_of(entry.route) is not None:
            self.stored.add(self._last_seq)

    def remove(self, entry: Entry) -> None:
        """Delete a row."""
        del self.outbox[entry.seq]
        self.stored.discard(entry.seq)
        self.first_seqs.pop(entry.seq, None)
        self.ids.discard((entry.route, entry.message.id))

    def discard(self, entry: Entry, *, at: datetime) -> None:
        """Delete a row; a stored message is marked in its consumer's inbox."""
        self.remove(entry)
        if consumer := consumer_of(entry.route):
            self.inbox.setdefault((consumer, entry.message.id), at)

    def move_to_end(self, entry: Entry) -> None:
        """Give a row a new seq, after all others."""
        self.remove(entry)
        self.append(entry)

    def place_overdue(self, overdue: Collection[Entry], now: datetime) -> None:
        """Order these scheduled rows among the later rows of their keys, as due retries."""
        for route in sorted({row.route for row in overdue}):
            queued = [row for row in self.outbox.values() if row.blocks or row.state is State.READY]
            rows = [
                KeyedRow(row.seq, row.message.key, row.state, to_micros(_due_since(row, now)))
                for row in (*overdue, *queued)
                if row.route == route and row.message.key is not None
            ]
            for moves in moves_by_key(rows):
                if self.first_seqs.keys().isdisjoint(moves):
                    waiting = partial(replace, state=State.WAITING, blocks=True, due_at=now)
                    self.outbox |= {
                        new: waiting(self.outbox[old], seq=new) for old, new in moves.items()
                    }

    def replay_at_end(self, entry: Entry) -> None:
        """Give a row a new seq, and remember its first one."""
        first_seq = self.first_seqs.get(entry.seq, entry.seq)
        self.move_to_end(entry)
        self.first_seqs[self._last_seq] = first_seq

    def restore(self, entry: Entry) -> bool:
        """Append an archived row as a ready replay; return False if the outbox has it."""
        message = entry.message
        if (entry.route, message.id) in self.ids:
            return False
        self.append(
            Entry(
                seq=0,
                route=entry.route,
                lane=lane_of(message.key, message.id),
                state=State.READY,
                message=message,
                created_at=entry.created_at,
                replayed=True,
            )
        )
        if message.key is not None:
            self.first_seqs[self._last_seq] = entry.seq
        return True

    def change(self, entry: Entry) -> None:
        """Replace the row with the seq of this entry."""
        self.outbox[entry.seq] = entry

    def reidentify(self, entry: Entry, message: Message, now: datetime) -> bool:
        """Give the row this message; unless it is dead, as a blocking retry that is due."""
        row = self.outbox.get(entry.seq)
        if row is None or (row.message.id, row.lane) != (entry.message.id, entry.lane):
            return False
        is_dead = entry.state is State.DEAD
        if row.state not in ({State.DEAD} if is_dead else {State.READY, State.WAITING, State.HELD}):
            return False
        if message.id != row.message.id and (row.route, message.id) in self.ids:
            raise StoreUnavailable(f"another row has the id {message.id}")
        self.ids.remove((row.route, row.message.id))
        self.ids.add((row.route, message.id))
        if is_dead:
            row = replace(row, blocks=entry.blocks)
        else:
            row = with_error(row, IDENTIFIED_AGAIN)
            row = replace(row, state=State.WAITING, blocks=True, due_at=now)
        lane = row.lane if message.key is None else lane_of(message.key, message.id)
        self.change(replace(row, message=message, lane=lane))
        return True

    def owned(self, lanes: Collection[Lane]) -> frozenset[LaneId]:
        """Return the lanes whose epoch still matches the caller's (the fencing check)."""
        return frozenset((lane.route, lane.number) for lane in lanes if self.is_owned(lane))

    def is_owned(self, lane: Lane) -> bool:
        """Return whether the lane has an owner, and still has this epoch."""
        row = self.lanes.get((lane.route, lane.number))
        return row is not None and row.owner is not None and row.epoch == lane.epoch

    def ours(self, entry: Entry, lane_ids: Collection[LaneId]) -> Entry | None:
        """Return the entry's current row, if it is ready and in one of these lanes."""
        row = self.outbox.get(entry.seq)
        if row is None or row.message.id != entry.message.id or row.state is not State.READY:
            return None
        return row if lane_id_of(row) in lane_ids else None

    def handed_over(self, handover: HandOver) -> Entry | None:
        """Return the current row, if it waits for the worker or is ready in the given lane."""
        entry = handover.entry
        row = self.outbox.get(entry.seq)
        if row is None or row.message.id != entry.message.id:
            return None
        if row.state is State.WAITING and running_in(row) == handover.worker:
            return row
        return None if handover.lane is None else self.ours(entry, self.owned([handover.lane]))

    def require_server(self, server: str | None) -> None:
        """Raise if the caller has worked with another server."""
        if server not in {None, self.server}:
            raise OtherServerError(f"the store is no longer connected to {server}")

    def require_commit(self, entry: Entry, outcome: Outcome) -> None:
        """Raise if the entry is a handled message whose commit is gone."""
        if isinstance(outcome, HandledOn):
            self.require_server(outcome.server)
            mark = consumer_of(entry.route), entry.message.id
            if outcome.has_inbox_row and mark not in self.inbox:
                raise CommitsLostError("the database lacks the commit of a message")

    def blocking(self) -> dict[Key, list[Entry]]:
        """Return the blocking rows of each key, in order."""
        return self._by_key(lambda entry: entry.blocks)

    def free_held(self, keys: Collection[Key], lane_ids: Collection[LaneId], chunk: int) -> int:
        """Make the held rows of these keys ready if no unsent row precedes them; return how many.

        Frees only the first `chunk` rows of each key, which preserves order. A ready row before
        them belongs to the previous chunk; if it failed, they would have to be held again.
        """
        unsent = self._by_key(lambda entry: entry.blocks or entry.state is State.READY)
        freed = 0
        for key in set(keys):
            for entry in unsent.get(key, ())[:chunk]:
                if entry.state is not State.HELD or lane_id_of(entry) not in lane_ids:
                    break
                self.change(replace(entry, state=State.READY, blocks=False))
                freed += 1
        return freed

    def matching(self, query: Query, states: Collection[State], limit: int) -> list[Entry]:
        """Return the first `limit` rows in these states that match the query."""
        wanted = set(states) & set(query.states or states)
        rows = (e for e in self.outbox.values() if e.state in wanted and matches(e, query))
        return list(islice(rows, limit))

    def forget(self, entries: Sequence[Entry]) -> None:
        """Reset start counts, inbox rows and versions, so stored messages can be handled again."""
        again: dict[Mark, set[int]] = {}
        for entry in entries:
            consumer, message = consumer_of(entry.route), entry.message
            if consumer is None:
                continue
            self.starts.pop((consumer, message.id), None)
            if entry.state is State.SENT:
                self.inbox.pop((consumer, message.id), None)
                if message.key is not None and message.version is not None:
                    again.setdefault((consumer, message.key), set()).add(message.version)
        for mark, versions in again.items():
            last = self.versions.get(mark)
            if (
                last
                and (number := set_back(last.number, versions, gapless=last.gapless)) is not None
            ):
                self.versions[mark] = replace(last, number=number)

    def version_times(self) -> list[tuple[str, datetime]]:
        """Return the consumer and time of each version that can be pruned."""
        return [(name, row.at) for (name, _), row in self.versions.items() if not row.gapless]

    def forget_before(self, cutoff_of: Callable[[str], datetime | None]) -> set[str]:
        """Delete old start counts and versions, except gapless ones; return who lost versions."""
        consumers = set()
        for mark, starts in list(self.starts.items()):
            if is_before(starts.at, cutoff_of(mark[0])):
                del self.starts[mark]
        for mark, version in list(self.versions.items()):
            if not version.gapless and is_before(version.at, cutoff_of(mark[0])):
                del self.versions[mark]
                consumers.add(mark[0])
        return consumers

    def record_prune(self, sent: datetime | None, inboxes: Mapping[str, datetime | None]) -> None:
        """Keep the later of each cutoff and the recorded one."""
        cutoffs = dict(self.pruned.inbox_before)
        cutoffs |= {name: max(at, cutoffs.get(name, at)) for name, at in inboxes.items() if at}
        sent = max(filter(None, (sent, self.pruned.sent_before)), default=None)
        self.pruned = replace(self.pruned, sent_before=sent, inbox_before=cutoffs)

    def add_failure(self, failure: Failure, *, kept: int) -> None:
        """Add a failure, and keep only the last ones of its message and route."""
        known = self.failures.setdefault(failure.message_id, [])
        known.append(failure)
        if len(same := [one for one in known if one.route == failure.route]) > kept:
            known.remove(same[0])

    def prune_failures(self, moment: datetime | None) -> None:
        """Delete failures older than this."""
        self.failures = {
            message_id: left
            for message_id, known in self.failures.items()
            if (left := [one for one in known if not is_before(one.at, moment)])
        }

    def _by_key(self, wanted: Callable[[Entry], bool]) -> dict[Key, list[Entry]]:
        rows: dict[Key, list[Entry]] = {}
        for entry in self.outbox.values():
            key = key_of(entry)
            if key is not None and wanted(entry):
                rows.setdefault(key, []).append(entry)
        return rows


def lane_id_of(entry: Entry) -> LaneId:
    """Return the lane of a row."""
    return entry.route, entry.lane


def key_of(entry: Entry) -> Key | None:
    """Return the row's route and ordering key, or None if it has no key."""
    return None if entry.message.key is None else (entry.route, entry.message.key)


def _due_since(row: Entry, now: datetime) -> datetime:
    created_at = row.created_at or now
    return max(created_at, row.message.deliver_at or created_at)


def applied(entry: Entry, outcome: Outcome, now: datetime) -> Entry:
    """Return the row with the outcome applied."""
    match outcome:
        case Sent():
            return replace(
                with_error(entry, None), state=State.SENT, settled_at=now, replayed=False
            )
        case Retry(delay=delay, blocks=blocks, attempted=attempted):
            return replace(
                with_error(entry, outcome),
                state=State.WAITING,
                attempts=entry.attempts + attempted,
                blocks=blocks,
                due_at=_earlier(now + delay, entry.message.expires_at),
            )
        case Dead(blocks=blocks, attempted=attempted):
            return replace(
                with_error(entry, outcome),
                state=State.DEAD,
                attempts=entry.attempts + (1 if attempted else 0),
                blocks=blocks,
                settled_at=now,
            )
        case _:
            assert_never(outcome)


def matches(entry: Entry, query: Query) -> bool:
    """Return whether the entry matches all of the query's fields except `states`."""
    message = entry.message
    return (
        entry.seq > query.after_seq
        and (not query.ids or message.id in query.ids)
        and query.route in {None, entry.route}
        and query.key in {None, message.key}
        and query.has_type(message.type)
        and query.topic in {None, message.topic}
        and _between(query.created_from, entry.created_at, query.created_before)
        and _between(query.settled_from, entry.settled_at, query.settled_before)
        and _between(None, entry.due_at, query.due_before)
    )


def _between(first: datetime | None, moment: datetime | None, end: datetime | None) -> bool:
    if moment is None:
        return first is None and end is None
    return (first is None or moment >= first) and (end is None or moment < end)


def _earlier(moment: datetime, other: datetime | None) -> datetime:
    return moment if other is None else min(moment, other)


def is_before(moment: datetime | None, limit: datetime | None) -> bool:
    """Return whether both times are given and the first is earlier."""
    return moment is not None and limit is not None and moment < limit
