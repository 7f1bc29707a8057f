"""Decide which stored messages to read ahead of the handlers, within a limit of memory. No I/O."""

import math
import time
from collections import Counter
from collections.abc import Collection, Sequence
from typing import NamedTuple

from postroom._internal.printable import printable
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.concurrency import slot_count
from postroom.consumer.failures import warning
from postroom.consumer.stored.read_ahead import ReadAhead, Row
from postroom.message import Entry
from postroom.relay import RelayOptions
from postroom.relay.in_flight import assumed_busy
from postroom.relay.leases import LaneLeases
from postroom.store.lane import LANES, Lane

SETTLE_DELAY = 0.25
"""Seconds for which successes are collected while other handlers run."""
_READ_SECONDS = 1.0
"""One read fetches as many rows as the handlers finish in this time."""
_MAX_READ = 1024
_MAX_ROWS = 4096
_MAX_BYTES = 16 * 2**20
"""The lanes with rows in memory share both limits; a lane that has its share is not read."""
_MIN_SHARES = 4
"""Limits the share of a single busy lane."""
_HOLD_INTERVAL = 1.0
"""The least number of seconds between two holds of rows behind slow keys."""
_CROWDED_INTERVAL = 60.0
"""Seconds until a key that makes progress is held again; its released rows may fill the lane."""
_SLOW_KEY = "the key of message {} has a large backlog, which is held so that other keys can pass"
_SLOW_KEY_FIX = "it continues by itself; set `timeout` on the handler if it can hang"


class Read(NamedTuple):
    """The next read; none is needed without lanes."""

    slow_rows: Sequence[Row]
    """Rows to hold first, because they hide the other keys of their lanes."""
    lanes: Sequence[Lane]
    limit: int
    per_lane: int
    max_bytes: int
    was_low: bool
    is_for_holding: bool = False
    """Whether it expects rows that are blocked, and so take no room in memory."""
    full_of_keys: Collection[int] = ()
    """The lanes that are left out only for their rows with a key."""


class ReadPlanner:
    """Sizes the reads, so that every lane gets a share and no key hides the others."""

    def __init__(
        self, parts: SharedParts, ahead: ReadAhead, leases: LaneLeases, limits: RelayOptions
    ) -> None:
        self._options = options = parts.options
        self._ahead = ahead
        self._max_read_bytes = limits.max_batch_bytes
        self._handlers = slot_count(options)
        self._slots = self._handlers * options.batch
        self._min_size = max(LANES, 2 * self._slots)
        self._size = self._min_size
        self._sized_at = -math.inf
        self.max_rows = max(_MAX_ROWS, 2 * self._min_size)
        self._slow_keys = _SlowKeys(parts, ahead, leases)
        self._backlog: set[int] = set()
        """The lanes that had more rows than their last read took."""
        self._blocked: set[int] = set()
        """The lanes with a backlog that is mostly behind a blocking row."""
        self._was_holding = False
        self._newest = 0
        self._read_up_to = [0] * LANES
        """By lane number: the seq up to which its rows were read."""
        self._has_found_rows = False
        self.wakes_when_low = False
        """Whether the next read waits until the handlers have taken most of the last one."""

    @property
    def is_low(self) -> bool:
        """Whether the handlers are about to run out of rows."""
        ahead = self._ahead
        has_few_rows = ahead.queued - len(ahead.early) < max(self._slots, self._size // 4)
        has_few_keys = ahead.waiting_keys < self._handlers
        return has_few_rows or has_few_keys or ahead.needs_release

    def adapt_size(self, finished: int) -> None:
        """Size the next reads by the rows that were finished since the last call."""
        now = time.monotonic()
        rate = finished / max(now - self._sized_at, SETTLE_DELAY)
        self._sized_at = now
        self._size = max(self._min_size, min(int(rate * _READ_SECONDS), _MAX_READ))

    def plan(self, owned: Sequence[Lane]) -> Read:
        """Choose the lanes that have room; if enough rows are queued, only lanes without rows."""
        was_low = self.is_low
        rows: Counter[int] = Counter()
        sizes: Counter[int] = Counter()
        with_keyless = set()
        for row in self._ahead.rows.values():
            if isinstance(row.key, int):
                if row.is_running:  # a long call must not keep its lane from being read
                    continue
                with_keyless.add(row.lane.number)
            rows[row.lane.number] += 1
            sizes[row.lane.number] += len(row.entry.message.payload)
        free_bytes = _MAX_BYTES - sizes.total()
        if read := self._plan_holding(owned, free_bytes):
            return read

        shares = max(len(rows), _MIN_SHARES)
        row_share = self.max_rows // shares if was_low else 1
        byte_share = _MAX_BYTES // shares
        full = {lane for lane in rows if rows[lane] >= row_share or sizes[lane] >= byte_share}
        self._slow_keys.keep_only(self._backlog)
        slow_rows = self._slow_keys.take_rows_to_hold(full) if was_low and full else []
        full -= {row.lane.number for row in slow_rows}

        lanes = [lane for lane in owned if lane.number not in full]
        of_keys = full - with_keyless if was_low else ()
        if not lanes:
            return Read(slow_rows, lanes, 0, 0, 0, was_low, full_of_keys=of_keys)
        # Lanes are uneven, so it takes ever more rows to release some of the early ones.
        size = max(self._size, min(len(self._ahead.early), _MAX_READ))
        limit = size if was_low else self._size * len(lanes) // len(owned)
        busy_lanes = len({lane.number for lane in lanes} & self._backlog) or assumed_busy(lanes)
        max_bytes = max(min(free_bytes, self._max_read_bytes), _MAX_BYTES // LANES)
        per_lane = max(limit // busy_lanes, 1)
        return Read(slow_rows, lanes, limit, per_lane, max_bytes, was_low, full_of_keys=of_keys)

    def _plan_holding(self, owned: Sequence[Lane], free_bytes: int) -> Read | None:
        """Give every second read to the blocked backlogs, which hide their lanes' other keys."""
        limit = self.max_rows - len(self._ahead.rows)
        has_room = limit >= self._min_size and free_bytes >= _MAX_BYTES // LANES
        lanes = [lane for lane in owned if lane.number in self._blocked] if has_room else []
        self._blocked = {lane.number for lane in lanes}
        self._was_holding = bool(lanes) and not self._was_holding
        if not self._was_holding:
            return None
        max_bytes = min(free_bytes, self._max_read_bytes)
        return Read(
            (), lanes, limit, limit // len(lanes), max_bytes, self.is_low, is_for_holding=True
        )

    def note_result(self, read: Read, entries: Sequence[Entry]) -> list[Lane]:
        """Record which lanes have more rows; return the lanes of the entries."""
        counts = Counter([entry.lane for entry in entries])
        size = sum([len(entry.message.payload) for entry in entries])
        # With little free memory, a single row may have exceeded the rest of the limit.
        is_tight = bool(entries) and read.max_bytes < min(self._max_read_bytes, _MAX_BYTES // 2)
        is_at_limit = len(entries) >= read.limit or 2 * size >= read.max_bytes or is_tight
        self._backlog -= {lane.number for lane in read.lanes}
        self._backlog |= {lane for lane in counts if is_at_limit or counts[lane] >= read.per_lane}
        if read.is_for_holding:
            self._blocked.clear()
        behind = Counter([entry.lane for entry in entries if entry.behind])
        self._blocked |= {lane for lane in behind if 2 * behind[lane] > counts[lane]}
        self._blocked &= self._backlog

        last_seqs = {entry.lane: entry.seq for entry in entries}
        newest = max(last_seqs.values(), default=0)
        before, self._newest = self._newest, max(self._newest, newest)
        # A store may choose its lanes before it reads them, and miss a row between two others.
        complete_to = before if len(entries) > 1 else self._newest
        self._has_found_rows = bool(entries)
        for number in (lane.number for lane in read.lanes):
            is_cut = is_at_limit or number in self._backlog
            self._read_up_to[number] = last_seqs.get(number, newest) if is_cut else complete_to
        return [lane for lane in read.lanes if lane.number in counts]

    def release_keyless(self, lanes: Sequence[Lane], read: Read) -> None:
        """Release the early rows before which none of these lanes can have an unread row.

        They do not wait for a key's backlog, even if it hides an older row without a key.
        """
        if not self._ahead.early:
            return
        read_up_to = self._read_up_to.copy()
        for seq in self._ahead.early:  # or a lane that is full of them would wait for itself
            number = self._ahead.rows[seq].lane.number
            read_up_to[number] = max(read_up_to[number], seq)
        numbers = {lane.number for lane in lanes}.difference(read.full_of_keys, self._blocked)
        self._ahead.release(min([read_up_to[number] for number in numbers], default=math.inf))

    def has_backlog(self, lanes: Sequence[Lane], read: Read) -> bool:
        """Return whether the read has left some of these lanes out, or was cut short in one."""
        numbers = [lane.number for lane in lanes]
        return len(read.lanes) < len(lanes) or not self._backlog.isdisjoint(numbers)

    def needs_another(self, read: Read) -> bool:
        """Return whether the next read must follow this one at once."""
        is_low = self.is_low
        self.wakes_when_low = not is_low
        if read.is_for_holding or self._blocked:
            return True
        has_more = not self._backlog.isdisjoint([lane.number for lane in read.lanes])
        may_release = bool(self._ahead.early and read.lanes) and self._has_found_rows
        return is_low and (has_more or may_release or not read.was_low)


class _SlowKeys:
    """Finds the keys whose backlog fills a lane's share, so that no read reaches its other keys."""

    def __init__(self, parts: SharedParts, ahead: ReadAhead, leases: LaneLeases) -> None:
        self._leases = leases
        self._observers = parts.observers
        self._options = parts.options
        self._running = parts.running
        self._ahead = ahead
        self._held_at = -math.inf
        self._warned_at = -math.inf
        self._full_since: dict[int, float] = {}
        """By lane number; a time in the future delays the next hold."""

    def keep_only(self, backlog: set[int]) -> None:
        """Forget since when the lanes without a backlog were full."""
        now = time.monotonic()
        for number, since in tuple(self._full_since.items()):
            if number not in backlog and since <= now:
                del self._full_since[number]

    def take_rows_to_hold(self, full: set[int]) -> list[Row]:
        """Remove the queued rows of the slow keys in these lanes from memory, and return them."""
        now = time.monotonic()
        if now < self._held_at + _HOLD_INTERVAL:  # a sweep may free them again
            return []
        crowded = set()
        if not self._ahead.ready:  # otherwise the hidden keys would find no free slot either
            for number in full:
                if now - self._full_since.setdefault(number, now) > self._running.long_after:
                    crowded.add(number)

        rows: list[Row] = []
        stalled = set(self._ahead.held_up_by(self._running.stalled_by_id()))
        for key, (_, (head, *_)) in self._ahead.running.items():
            is_stalled = head.lane.number in full and head in stalled
            if is_stalled or head.lane.number in crowded:
                queued = self._ahead.drop_queued(key)
                rows += queued
                if queued:
                    self._warn(head, now)
        for number in crowded & {row.lane.number for row in rows}:
            self._full_since[number] = now + _CROWDED_INTERVAL
        rows = [row for row in rows if self._leases.is_current(row.lane)]
        if rows:
            self._held_at = now
        return rows

    def _warn(self, head: Row, now: float) -> None:
        if self._warned_at + _CROWDED_INTERVAL < now:
            self._warned_at = now
            problem = _SLOW_KEY.format(printable(head.entry.message.id))
            self._observers.emit(warning(self._options.name, problem, _SLOW_KEY_FIX))
