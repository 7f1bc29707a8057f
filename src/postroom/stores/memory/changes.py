"""Buffer the uncommitted writes of a memory transaction, invisible to other callers."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from postroom._internal.clock import Clock, from_micros, to_micros
from postroom.errors import InvalidMessage
from postroom.message import Entry, Message, State
from postroom.store import Addressed, Kept, inbox_route
from postroom.store.lane import lane_of
from postroom.stores.memory.tables import Mark, Starts, Tables, Version, applied


@dataclass(slots=True)
class Changes:
    """Rows that the commit will add, change or delete."""

    tables: Tables
    clock: Clock
    rows: dict[int, Entry | None] = field(default_factory=dict)
    """Changed rows by seq, or None if deleted; new rows have negative seqs."""
    ids: set[tuple[str, str]] = field(default_factory=set)
    """Route and message id of every new row."""
    marks: dict[Mark, datetime] = field(default_factory=dict)
    unmarked: set[Mark] = field(default_factory=set)
    starts: dict[Mark, Starts] = field(default_factory=dict)
    versions: dict[Mark, Version] = field(default_factory=dict)
    retentions: dict[str, timedelta] = field(default_factory=dict)
    claims: dict[bytes, tuple[str | None, datetime]] = field(default_factory=dict)
    debounces: dict[bytes, tuple[str, datetime]] = field(default_factory=dict)

    def copy(self) -> Changes:
        """Return a copy, for a savepoint."""
        return replace(
            self,
            rows=dict(self.rows),
            ids=set(self.ids),
            marks=dict(self.marks),
            unmarked=set(self.unmarked),
            starts=dict(self.starts),
            versions=dict(self.versions),
            retentions=dict(self.retentions),
            claims=dict(self.claims),
            debounces=dict(self.debounces),
        )

    def commit(self) -> None:
        """Write everything to the tables; new rows get their seqs now."""
        for seq, row in self.rows.items():
            if seq < 0:
                if row is not None:
                    self.tables.append(row)
            elif (old := self.tables.outbox.get(seq)) is not None:
                if row is None:
                    self.tables.remove(old)
                else:
                    self.tables.change(row)
        for mark in self.unmarked:
            self.tables.inbox.pop(mark, None)
        self.tables.inbox.update(self.marks)
        self.tables.starts.update(self.starts)
        self.tables.versions.update(self.versions)
        self.tables.retentions.update(self.retentions)
        self.tables.claims.update(self.claims)
        self.tables.debounces.update(self.debounces)

    def insert(self, messages: Sequence[Addressed]) -> int:
        """Add outbox rows, all or none."""
        now = self.clock.now()
        keys = {(one.route, one.message.id) for one in messages}
        if len(keys) < len(messages) or any(map(self._has, keys)):
            raise InvalidMessage("the outbox already has a message with this id; use a new id")
        for one in messages:
            entry = _new(one.route, one.message, now)
            due_at = entry.message.deliver_at
            if due_at is not None and due_at > now:
                entry = replace(entry, state=State.SCHEDULED, due_at=due_at)
            self._add(entry)
        return len(messages)

    def cancel(self, message_ids: Collection[str]) -> int:
        """Delete scheduled rows."""
        return self._change((row, None) for row in self._scheduled(message_ids))

    def move(self, message_ids: Collection[str], deliver_at: datetime) -> int:
        """Reschedule scheduled rows, except those that expire at or before the new time."""
        moment = _exactly(deliver_at)
        return self._change(
            (row, replace(row, due_at=moment, message=replace(row.message, deliver_at=moment)))
            for row in self._scheduled(message_ids)
            if row.message.expires_at is None or row.message.expires_at > moment
        )

    def overdue(self, message_id: str, routes: Collection[str]) -> int:
        """Count the scheduled rows on these routes whose time has come."""
        rows = list(self._scheduled([message_id]))
        self._change((row, row) for row in rows)  # locks them
        now = self.clock.now()
        return sum(row.route in routes and (row.due_at or now) <= now for row in rows)

    def claim(self, digest: bytes, window: timedelta) -> int:
        """Claim a unique value, unless an unexpired claim has it."""
        now = self.clock.now()
        if (self.claims.get(digest) or self.tables.claims.get(digest, (None, now)))[1] > now:
            return 0
        self.claims[digest] = (None, now + window)
        return 1

    def unclaim(self, digest: bytes) -> int:
        """End a claim."""
        self.claims[digest] = (None, self.clock.now())
        return 1

    def assign(self, digests: Collection[bytes], message_id: str) -> int:
        """Record the message of this transaction's claims."""
        self.claims.update({digest: (message_id, self.claims[digest][1]) for digest in digests})
        return len(digests)

    def free_claims(self, message_ids: Collection[str]) -> int:
        """End the claims of scheduled messages."""
        rows = list(self._scheduled(message_ids))
        self._change((row, row) for row in rows)  # locks them
        ids = {row.message.id for row in rows}
        claims = self.tables.claims | self.claims
        return sum(self.unclaim(digest) for digest, (owner, _) in claims.items() if owner in ids)

    def join_call(self, digest: bytes, route: str, call: Message, grace: timedelta) -> int:
        """Lock the digest's call and return 1, if that is scheduled."""
        now = self.clock.now()
        record = self.debounces.get(digest) or self.tables.debounces.get(digest)
        if record is None or not now < record[1] <= max(call.deliver_at or now, now) + 2 * grace:
            return 0
        return self._change(
            (row, row)
            for row in self._scheduled([record[0]])
            if row.route == route
            and (row.message.expires_at is None or row.message.expires_at > now)
        )

    def assign_call(self, digest: bytes, call: Message, grace: timedelta) -> int:
        """Record the digest's call."""
        now = self.clock.now()
        self.debounces[digest] = (call.id, max(call.deliver_at or now, now) + grace)
        return 1

    def schedule_call(self, route: str, message_id: str) -> int:
        """Make a new row scheduled and due, if it is ready."""
        return self._change(
            (row, replace(row, state=State.SCHEDULED, due_at=self.clock.now()))
            for row in self._seen(())
            if (row.route, row.message.id, row.state) == (route, message_id, State.READY)
        )

    def mark(self, consumer: str, message_id: str, key: str | None) -> int:
        """Mark a new message in the inbox, unless a stored message of its key must go first."""
        mark = consumer, message_id
        if self._marked(mark) or (key is not None and not self.unblocked(consumer, key)):
            return 0
        self.marks[mark] = self.clock.now().replace()  # a new object, which identifies this row
        return 1

    def unmark(self, marked: Mapping[Mark, datetime]) -> int:
        """Delete these committed inbox rows, unless another statement has written them."""
        own = {mark for mark, at in marked.items() if self.tables.inbox.get(mark) is at}
        self.unmarked |= own
        return len(own)

    def keep(self, kept: Kept) -> int:
        """Store a message unless it is already marked or stored."""
        route, message = inbox_route(kept.consumer), kept.message
        if self._marked((kept.consumer, message.id)) or self._has((route, message.id)):
            return 0
        now = self.clock.now()
        entry = _new(route, message, now)
        if kept.outcome is not None:
            entry = applied(entry, kept.outcome, now)
        lane = entry.lane if kept.lane is None else kept.lane
        self._add(replace(entry, attempts=kept.attempts, lane=lane))
        return 1

    def start(self, consumer: str, message_id: str, attempt: int, most: int) -> int:
        """Count a handler start, unless this attempt already had `most`."""
        mark = consumer, message_id
        last = self.starts.get(mark) or self.tables.starts.get(mark)
        count = last.count if last is not None and last.attempt == attempt else 0
        if count >= most:
            return 0
        self.starts[mark] = Starts(attempt=attempt, count=count + 1, at=self.clock.now())
        return 1

    def advance(self, consumer: str, key: str, version: int, gapless_from: int | None) -> int:
        """Record a higher version; with `gapless_from`, only the next consecutive one."""
        last = self._version(consumer, key)
        if gapless_from is not None:
            rises = version == (gapless_from if last is None else last + 1)
        else:
            rises = last is None or version > last
        if rises:
            self.versions[consumer, key] = Version(
                number=version, gapless=gapless_from is not None, at=self.clock.now()
            )
        return int(rises)

    def retain(self, consumer: str, retention: timedelta) -> int:
        """Record the consumer's inbox retention."""
        self.retentions[consumer] = retention
        return 1

    def has_row(self, route: str, message_id: str) -> int:
        """Return 1 if the outbox has this row."""
        return int(self._has((route, message_id)))

    def unblocked(self, consumer: str, key: str | None) -> int:
        """Return 1 unless a stored message of the key must go first."""
        rows = () if key is None else self._stored(consumer, key)
        return int(not any(row.state is State.READY or row.blocks for row in rows))

    def passed(self, consumer: str, key: str, version: int) -> int:
        """Return 1 if the key has reached this version, else 0."""
        last = self._version(consumer, key)
        return int(last is not None and last >= version)

    def hurry(self, consumer: str, key: str, up_to: int | None) -> int:
        """Make a key's waiting, non-blocking rows due now."""
        now = self.clock.now()
        return self._change(
            (row, replace(row, due_at=now))
            for row in self._stored(consumer, key)
            if row.state is State.WAITING
            and not row.blocks
            and (up_to is None or (row.message.version or 0) <= up_to)
        )

    def _add(self, entry: Entry) -> None:
        self.rows[-1 - len(self.rows)] = entry
        self.ids.add((entry.route, entry.message.id))

    def _change(self, changes: Iterable[tuple[Entry, Entry | None]]) -> int:
        """Change rows and lock them, so that sweeps skip them until the transaction ends."""
        changed = {row.seq: after for row, after in list(changes)}
        self.tables.locked |= changed.keys()
        self.rows |= changed
        return len(changed)

    def _marked(self, mark: Mark) -> bool:
        return mark in self.marks or (mark in self.tables.inbox and mark not in self.unmarked)

    def _version(self, consumer: str, key: str) -> int | None:
        last = self.versions.get((consumer, key)) or self.tables.versions.get((consumer, key))
        return None if last is None else last.number

    def _has(self, key: tuple[str, str]) -> bool:
        return key in self.tables.ids or key in self.ids

    def _stored(self, consumer: str, key: str) -> Iterator[Entry]:
        """Yield the consumer's stored messages of a key, as this transaction sees them."""
        route = inbox_route(consumer)
        for row in self._seen(self.tables.stored):
            if row.route == route and row.message.key == key:
                yield row

    def _scheduled(self, message_ids: Collection[str]) -> Iterator[Entry]:
        wanted = frozenset(message_ids)
        for row in self._seen(self.tables.outbox):
            if row.state is State.SCHEDULED and row.message.id in wanted:
                yield row

    def _seen(self, seqs: Iterable[int]) -> Iterator[Entry]:
        """Yield these rows of the tables, and the new ones, as this transaction sees them."""
        old = (self.rows.get(seq, self.tables.outbox[seq]) for seq in seqs)
        new = (replace(row, seq=seq) for seq, row in self.rows.items() if row and seq < 0)
        yield from (row for row in (*old, *new) if row is not None)


def _new(route: str, message: Message, now: datetime) -> Entry:
    """Return the row of a new message; it gets its seq at the commit."""
    return Entry(
        seq=0,
        route=route,
        lane=lane_of(message.key, message.id),
        state=State.READY,
        message=replace(
            message,
            headers=dict(message.headers),
            deliver_at=None if message.deliver_at is None else _exactly(message.deliver_at),
            expires_at=None if message.expires_at is None else _exactly(message.expires_at),
        ),
        created_at=now,
    )


def _exactly(moment: datetime) -> datetime:
    """Return the time as the databases store it: in microseconds, without its original zone."""
    return from_micros(to_micros(moment))
