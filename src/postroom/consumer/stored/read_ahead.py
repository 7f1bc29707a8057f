"""Track stored messages from their read to their settle, in order per key. Does no I/O.

Invariant: a key has one running transaction at most, and no row runs while an earlier one of its
key is unfinished.

Reads skip the rows that are tracked here. So if a key's rows are dropped while a read is running,
that read may return their successors. The key therefore refuses rows until the next read begins.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

from postroom.consumer.attempts.request import Attempt
from postroom.consumer.result import Unavailable
from postroom.message import Entry, Message
from postroom.relay.plan import EXPIRED
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Outcome, Retry
from postroom.store.workers import HandOver

Key = str | int
"""A message's key; without one, its seq."""


@dataclass(slots=True, eq=False)
class Row:
    """A stored message that was read."""

    entry: Entry
    lane: Lane
    """Its lane, with the epoch at the time of the read."""
    key: Key
    is_running: bool = False
    """Whether it was taken, and has neither finished nor been dropped."""
    final_attempt: Attempt | None = None
    """The one that made it dead, until that is reported."""
    is_recovered: bool = False
    """Whether a dead process may have started it."""
    is_forgotten: bool = False
    """Whether its server was replaced while it ran; its outcome is then dropped."""
    has_lost_turn: bool = False
    """Whether another sequential key could start while it waited; it must then be read again."""
    handover: HandOver | None = None
    """Set once it may have been handed over."""
    verdict: Outcome | Unavailable | None = None
    """Its outcome, if identifying it again has shown that it gets no attempt."""
    looked_up_at: float = -math.inf
    is_new: bool = False
    """Whether the inbox had no row for it at that time."""


def rows_of(entries: Iterable[Entry], lanes: Iterable[Lane]) -> list[Row]:
    """Return the rows for entries that were read from these lanes."""
    by_number = {lane.number: lane for lane in lanes}
    rows = []
    for entry in entries:
        key = entry.seq if entry.message.key is None else entry.message.key
        rows.append(Row(entry, by_number[entry.lane], key))
    return rows


def stops_key(outcome: Outcome) -> bool:
    """Return whether the later rows of the key must wait until this outcome is settled."""
    if isinstance(outcome, Dead):
        return outcome is not EXPIRED
    return isinstance(outcome, Retry) and outcome.blocks


class ReadAhead:
    """Each row is queued, running or finished; keys with queued rows run in round-robin order."""

    def __init__(
        self, is_sequential: Callable[[Message], bool] | None = None, *, sorts_keyless: bool = False
    ) -> None:
        """Of the keys whose next message `is_sequential`, one transaction runs at a time.

        With `sorts_keyless`, such messages without a key start by seq; all, if it is None.
        """
        self.rows: dict[int, Row] = {}
        """All rows, by seq."""
        self.queued = 0
        self.ready: OrderedDict[Key, None] = OrderedDict()
        """The keys that may start now: they have queued rows and no running one."""
        self.sequential_queue: OrderedDict[Key, None] = OrderedDict()
        """The sequential keys that wait, because another one is ready or running."""
        self._sequential: set[Key] = set()
        """The sequential keys that are ready or running: one, or those of one batch."""
        self._is_sequential = is_sequential
        self.early: set[int] = set()
        """The queued rows without a key that wait for `release`, because older ones may exist."""
        self._sorts_keyless = sorts_keyless
        self._last_released = 0
        self.running: dict[Key, tuple[Sequence[Row], deque[Row]]] = {}
        """By key: all rows that were taken together, and its own unfinished ones."""
        self.finished: dict[Row, Outcome] = {}
        self._queues: dict[Key, deque[Row]] = {}
        self._stopped: set[Key] = set()

    @property
    def waiting_keys(self) -> int:
        """How many keys have queued rows and no running one."""
        return len(self.ready) + len(self.sequential_queue)

    @property
    def needs_release(self) -> bool:
        """Whether all queued rows without a key are early, and there are some."""
        is_waiting = self._last_released in self._queues and self._last_released not in self.early
        return bool(self.early) and not is_waiting

    def begin_read(self, lanes: Iterable[Lane]) -> set[int]:
        """Return the seqs that a read of these lanes must skip; reads must not overlap."""
        self._stopped = {row.key for row, outcome in self.finished.items() if stops_key(outcome)}
        numbers = {lane.number for lane in lanes}
        return {seq for seq, row in self.rows.items() if row.lane.number in numbers}

    def add(self, rows: Iterable[Row], *, keep_order: bool = False) -> None:
        """Queue the rows, except those whose key refuses them; a later read finds those again."""
        for row in rows:
            if row.entry.seq in self.rows:  # it was identified again, and has changed its lane
                self._stopped.add(row.key)
            key = row.key
            if key in self._stopped:
                continue
            self.rows[row.entry.seq] = row
            self.queued += 1
            if key in self._queues:
                self._queues[key].append(row)
            else:
                self._queues[key] = deque((row,))
                if key in self.running:
                    continue
                if isinstance(key, int) and not keep_order and self._is_sorted(row.entry.message):
                    self.early.add(key)
                else:
                    self._make_ready(key)

    def _is_sorted(self, message: Message) -> bool:
        return self._sorts_keyless and (not self._is_sequential or self._is_sequential(message))

    def release(self, last_seq: float) -> None:
        """Let the early rows up to this seq start, oldest first."""
        for seq in sorted([seq for seq in self.early if seq <= last_seq]):
            self.early.remove(seq)
            self._last_released = seq
            self._make_ready(seq)

    def _make_ready(self, key: Key) -> None:
        if self._is_sequential and self._is_sequential(self._queues[key][0].entry.message):
            self.sequential_queue[key] = None
            if not self._sequential:
                self._admit_next()
        else:
            self.ready[key] = None

    def _admit_next(self) -> Key:
        key, _ = self.sequential_queue.popitem(last=False)
        self._sequential.add(key)
        self.ready[key] = None
        return key

    def _end_turn(self, key: Key) -> None:
        """Let the next sequential key start, once this one is neither ready nor running."""
        self._sequential.discard(key)
        if self.sequential_queue and not self._sequential:
            self._admit_next()

    def pass_turn(self, key: Key) -> bool:
        """Let other sequential keys start before this running one; return whether it had a turn."""
        has_turn = key in self._sequential
        self._end_turn(key)
        return has_turn

    def add_finished(self, row: Row, outcome: Outcome) -> None:
        """Add a row that needs no handler."""
        if self.rows.setdefault(row.entry.seq, row) is row:
            self.finished[row] = outcome

    def take(self, limit: int, may_share: Callable[[Row], bool]) -> list[Row]:
        """Return the rows for one transaction: a single row, or up to `limit` that may share it."""
        taken: list[Row] = []
        while self.ready and len(taken) < limit:
            key = next(iter(self.ready))
            queue = self._queues[key]
            if limit > 1 and not may_share(queue[0]):
                if taken:
                    break
                limit = 1
            rows = deque((queue.popleft(),))
            while queue and len(taken) + len(rows) < limit and may_share(queue[0]):
                rows.append(queue.popleft())
            taken += rows
            self.running[key] = taken, rows
            del self.ready[key]
            if not queue:
                del self._queues[key]
            if self.sequential_queue and key in self._sequential and len(taken) < limit:
                head = self._queues[next(iter(self.sequential_queue))][0]
                if may_share(head):
                    self.ready.move_to_end(self._admit_next(), last=False)
        for row in taken:
            row.is_running = True
        self.queued -= len(taken)
        return taken

    def next_rows(self, limit: int) -> list[Row]:
        """Return the rows that start next, except those that may have been started before."""
        heads = [self._queues[key][0] for key in islice(self.ready, limit)]
        return [row for row in heads if not (row.is_recovered or row.entry.error)]

    def queued_behind(self, row: Row) -> Iterable[Row]:
        """Return the queued rows of a running row's key, in order."""
        return self._queues.get(row.key, ())

    def finish(self, row: Row, outcome: Outcome) -> None:
        """Record the outcome of a key's first running row, or of one that has expired."""
        key = row.key
        _, rows = self.running[key]
        rows.remove(row)
        row.is_running = False
        self.finished[row] = outcome
        if stops_key(outcome):
            self.abort(key)
        elif not rows:
            del self.running[key]
            self._end_turn(key)
            if key in self._queues:
                self._make_ready(key)

    def abort(self, key: Key) -> None:
        """Drop a running key's unfinished rows, none of which is in a handler."""
        _, rows = self.running.pop(key)
        for row in rows:
            row.is_running = False
        self.remove(rows)
        self.drop_queued(key)

    def drop_queued(self, key: Key) -> Sequence[Row]:
        """Drop and return the key's queued rows; they stay ready in the store."""
        self._stopped.add(key)
        self.ready.pop(key, None)
        self.sequential_queue.pop(key, None)
        self.early -= {key}
        if key not in self.running:
            self._end_turn(key)
        rows = self._queues.pop(key, ())
        self.queued -= len(rows)
        self.remove(rows)
        return rows

    def keep_lanes(self, lanes: Iterable[Lane]) -> None:
        """Drop the queued rows of all other lanes."""
        epochs = {lane.number: lane.epoch for lane in lanes}
        for key, queue in tuple(self._queues.items()):
            if epochs.get(queue[0].lane.number) != queue[0].lane.epoch:
                self.drop_queued(key)

    def remove(self, rows: Iterable[Row]) -> None:
        """Forget rows that are neither queued nor running."""
        for row in rows:
            if not row.is_forgotten:  # its seq may belong to a new row by now
                del self.rows[row.entry.seq]
                self.finished.pop(row, None)

    def forget(self) -> None:
        """Drop all rows; a key whose handler is running stays blocked until it is aborted."""
        for row in self.rows.values():
            row.is_forgotten = True
        self.rows.clear()
        self.finished.clear()
        self.ready.clear()
        self.sequential_queue.clear()
        self.early.clear()
        self._sequential.intersection_update(self.running)
        self._queues.clear()
        self.queued = 0

    def running_lanes(self) -> set[Lane]:
        """Return the lanes of the rows that were taken."""
        return {rows[0].lane for _, rows in self.running.values()}

    def held_up_by(self, message_ids: Container[str]) -> Iterator[Row]:
        """Yield the first row of each key that was taken together with one of these messages."""
        for taken, rows in self.running.values() if message_ids else ():
            if any(row.entry.message.id in message_ids for row in taken):
                yield rows[0]
