"""Read stored messages ahead of the handlers, within a limit of memory."""

import math
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from postroom import events
from postroom.consumer.failures import warning
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.stored.lanes import OccupiedLanes
from postroom.consumer.stored.read_ahead import ReadAhead, Row
from postroom.consumer.stored.settling import SETTLE_DELAY, Settler
from postroom.consumer.stored.takeovers import Takeovers
from postroom.consumer.transactions.locks import LockWaits
from postroom.errors import printable
from postroom.lane import LANES, Lane
from postroom.message import Entry
from postroom.relay.in_flight import assumed_busy
from postroom.relay.plan import plan
from postroom.relay.route_worker import RouteWorker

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


@dataclass(slots=True)
class _Usage:
    """What one lane has in memory, or may have."""

    rows: int = 0
    bytes: int = 0

    def fills(self, share: "_Usage") -> bool:
        return self.rows >= share.rows or self.bytes >= share.bytes


class Reader:
    """Fills the `ReadAhead`, so that every lane gets a share and no key hides the others."""

    def __init__(
        self,
        worker: RouteWorker,
        options: ConsumerOptions,
        ahead: ReadAhead,
        *,
        lanes: OccupiedLanes,
        settler: Settler,
        locks: LockWaits,
    ) -> None:
        self.is_outdated = False
        """Set to discard the result of the running read, after a failover."""
        self._worker = worker
        self._options = options
        self._ahead = ahead
        self._lanes = lanes
        self._settler = settler
        self._locks = locks
        self._slots = options.concurrency * options.batch
        self._min_size = max(LANES, 2 * self._slots)
        self._size = self._min_size
        self._sized_at = -math.inf
        self._max_rows = max(_MAX_ROWS, 2 * self._min_size)
        self._takeovers = Takeovers(self._max_rows)
        self._slow_keys = _SlowKeys(worker, options, ahead)
        self._epochs: dict[int, int] = {}
        """By lane number: the epoch at its last read."""
        self._backlog: set[int] = set()
        """The lanes that had more rows than their last read took."""
        self._wake_when_low = False

    @property
    def is_low(self) -> bool:
        """Whether the handlers are about to run out of rows."""
        has_few_rows = self._ahead.queued < max(self._slots, self._size // 4)
        has_few_keys = len(self._ahead.ready) < self._options.concurrency
        return has_few_rows or has_few_keys

    def wake_if_low(self) -> None:
        """Ask for the next read, once, when the handlers have taken most of the last one."""
        if self._wake_when_low and self.is_low:
            self._wake_when_low = False
            self._worker.wakeup.set()

    def adapt_size(self, finished: int) -> None:
        """Size the next reads by the rows that were finished since the last call."""
        now = time.monotonic()
        rate = finished / max(now - self._sized_at, SETTLE_DELAY)
        self._sized_at = now
        self._size = max(self._min_size, min(int(rate * _READ_SECONDS), _MAX_READ))

    async def read(self, owned: Sequence[Lane], on_queued: Callable[[], None]) -> None:
        """Read the lanes that have room; if enough rows are queued, only lanes without rows."""
        was_low = self.is_low
        usage = self._usage_by_lane()
        shares = max(len(usage), _MIN_SHARES)
        share = _Usage(rows=self._max_rows // shares if was_low else 1, bytes=_MAX_BYTES // shares)
        full = {number for number, used in usage.items() if used.fills(share)}
        self._slow_keys.keep_only(self._backlog)
        if was_low and full:
            held = self._slow_keys.take_rows_to_hold(full)
            await self._hold(sorted({row.lane for row in held}), [row.entry for row in held])
            full -= {row.lane.number for row in held}

        lanes = [lane for lane in owned if lane.number not in full]
        if lanes:
            limit = self._size if was_low else self._size * len(lanes) // len(owned)
            free_bytes = _MAX_BYTES - sum(used.bytes for used in usage.values())
            entries = await self._fetch(lanes, limit, free_bytes)
            blocked = () if self.is_outdated else self._queue(lanes, entries)
            on_queued()
            await self._hold(lanes, blocked)

        self._wake_when_low = not self.is_low
        has_more = any(lane.number in self._backlog for lane in lanes)
        if self.is_low and (has_more or not was_low):
            self._worker.wakeup.set()

    def _usage_by_lane(self) -> dict[int, _Usage]:
        usage: dict[int, _Usage] = defaultdict(_Usage)
        for row in self._ahead.rows.values():
            used = usage[row.lane.number]
            used.rows += 1
            used.bytes += len(row.entry.message.payload)
        return usage

    async def _fetch(self, lanes: Sequence[Lane], limit: int, free_bytes: int) -> list[Entry]:
        """Return new rows, of the lanes that are still owned after the read."""
        numbers = {lane.number for lane in lanes}
        busy_lanes = len(numbers & self._backlog) or assumed_busy(lanes)
        per_lane = max(limit // busy_lanes, 1)
        max_bytes = max(min(free_bytes, self._worker.options.max_batch_bytes), _MAX_BYTES // LANES)
        skip = self._ahead.begin_read(lanes)
        self.is_outdated = False
        entries = await self._worker.store.read(
            lanes, limit=limit, per_lane=per_lane, max_bytes=max_bytes, skip=skip
        )

        counts = Counter(entry.lane for entry in entries)
        size = sum(len(entry.message.payload) for entry in entries)
        is_at_limit = len(entries) >= limit or 2 * size >= max_bytes
        self._backlog -= numbers
        self._backlog |= {number for number in counts if is_at_limit or counts[number] >= per_lane}
        occupied = await self._lanes.occupy([lane for lane in lanes if lane.number in counts])
        kept = {lane.number for lane in occupied}
        return [entry for entry in entries if entry.lane in kept]

    def _queue(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> Sequence[Entry]:
        """Queue the rows that can run; return those that an earlier row blocks."""
        worker = self._worker
        by_number = {lane.number: lane for lane in lanes}
        now = worker.sweeper.now()

        def row_of(entry: Entry) -> Row:
            key = entry.message.key
            return Row(entry, by_number[entry.lane], entry.seq if key is None else key)

        todo = plan(entries, suspects=(), now=now, park=self._options.on_dead == "park")
        rows = [row_of(entry) for entry in todo.send]
        # A read of only blocked or expired rows says nothing about how far a dead owner got.
        if rows or not entries:
            self._takeovers.mark_suspects(lanes, rows, abandoned=worker.leases.abandoned, now=now)
        for row in rows:
            if self._may_run_elsewhere(row):
                self._locks.contested[row.entry.message.id] = None
            self._ahead.add(row)
        self._epochs.update((lane.number, lane.epoch) for lane in lanes)
        for settled in todo.give_up:
            self._ahead.add_finished(row_of(settled.entry), settled.outcome)
            self._settler.request_now()
        for entry, expected in todo.misplaced:
            worker.observers.emit(events.LaneMismatch(entry=entry, expected=expected))
        if entries:
            worker.sweeper.soon()
        return todo.hold

    def _may_run_elsewhere(self, row: Row) -> bool:
        """Return whether a frozen peer may still hold the lock of the message's inbox row."""
        if self._options.broker is not None or row.entry.error:
            return True  # there may be another delivery, or an earlier attempt
        return self._epochs.get(row.lane.number) != row.lane.epoch

    async def _hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> None:
        if await self._worker.hold(lanes, entries):
            self._worker.wakeup.set()


class _SlowKeys:
    """Finds the keys whose backlog fills a lane's share, so that no read reaches its other keys."""

    def __init__(self, worker: RouteWorker, options: ConsumerOptions, ahead: ReadAhead) -> None:
        self._worker = worker
        self._options = options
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
        stalled_after = self._options.stalled_after
        crowded = set()
        if not self._ahead.ready:  # otherwise the hidden keys would find no free slot either
            for number in full:
                if now - self._full_since.setdefault(number, now) > stalled_after:
                    crowded.add(number)

        rows: list[Row] = []
        for key, (since, (head, *_)) in self._ahead.running.items():
            is_stalled = head.lane.number in full and now - since > stalled_after
            if is_stalled or head.lane.number in crowded:
                queued = self._ahead.drop_queued(key)
                rows += queued
                if queued:
                    self._warn(head, now)
        for number in crowded & {row.lane.number for row in rows}:
            self._full_since[number] = now + _CROWDED_INTERVAL
        rows = [row for row in rows if self._worker.leases.is_current(row.lane)]
        if rows:
            self._held_at = now
        return rows

    def _warn(self, head: Row, now: float) -> None:
        if self._warned_at + _CROWDED_INTERVAL < now:
            self._warned_at = now
            problem = _SLOW_KEY.format(printable(head.entry.message.id))
            self._worker.observers.emit(warning(self._options.name, problem, _SLOW_KEY_FIX))
