"""Handle stored messages continuously: a free slot takes the next key, whatever the others do.

One loop makes all calls to the store, one at a time: settle, sweep, read and hold. Runner tasks
take rows from the `ReadAhead` and return their outcomes to it. A success is settled later, together
with others; after a crash in between, its inbox row makes it a duplicate.
"""

import asyncio
import math
import time
from collections import Counter, deque
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from functools import partial

from postroom import events
from postroom._internal.failover import CommitsLostError, OtherServerError
from postroom._internal.load import Load
from postroom._internal.observers import Observers
from postroom.consumer.attempts.active import ActiveTasks
from postroom.consumer.attempts.admission import NOT_ADMITTED, Admission, Claim
from postroom.consumer.failures import LeaseLostError, reason_of, warning
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.rate_limit import RateLimit, RateLimiter
from postroom.consumer.result import Unavailable
from postroom.consumer.stored.admission import StoredAdmission
from postroom.consumer.stored.attempts import HANDLED, StoredAttempts
from postroom.consumer.stored.read_ahead import ReadAhead, Row
from postroom.consumer.stored.takeovers import Takeovers
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.errors import printable
from postroom.lane import LANES, Lane
from postroom.message import Entry
from postroom.outcome import Outcome, Retry, Sent, Settled
from postroom.relay import RelayOptions, Step
from postroom.relay.in_flight import assumed_busy
from postroom.relay.leases import LaneLeases
from postroom.relay.plan import EXPIRED, plan
from postroom.relay.route_worker import RouteWorker, may_settle_again
from postroom.route import Route
from postroom.store import Store, TokenBuckets, inbox_route

_SETTLE_DELAY = 0.25
"""Seconds for which successes are collected while other handlers run."""
_MAX_SETTLE_LAG = 1.0
"""No handler starts while a settle is this many seconds late; on SQLite it needs their lock."""
_READ_SECONDS = 1.0
"""One read fetches as many rows as the handlers finish in this time."""
_MAX_READ = 1024
_MAX_ROWS, _MAX_BYTES = 4096, 16 * 2**20
"""The lanes with rows in memory share these; a lane that has its share is not read."""
_MIN_SHARES = 4
"""Limits the share of a single busy lane."""
_HOLD_INTERVAL = 1.0
"""The least number of seconds between two holds of rows behind slow keys."""
_CROWDED_INTERVAL = 60.0
"""Seconds until a key that makes progress is held again; its released rows may fill the lane."""
_EXPIRY_GRACE = timedelta(seconds=1)
"""How long after its expiry a message that was taken in time may start.

In a backlog, each message that is taken is about to expire, so a strict check would run none.
"""
_RECORD_LEASES = 4
"""For how many leases a process keeps a lane while it cannot record a call."""
_SLOW_KEY = "the key of message {} has a large backlog, which is held so that other keys can pass"
_SLOW_KEY_FIX = "it continues by itself; set `timeout` on the handler if it can hang"


class InboxWorker(RouteWorker):
    """Handles stored messages: each key in order, and different keys concurrently."""

    def __init__(
        self,
        consumer: ConsumerOptions,
        store: Store,
        leases: LaneLeases,
        database: ConsumerDatabase,
        attempts: StoredAttempts,
        *,
        capacity: asyncio.Semaphore,
        active: ActiveTasks,
        options: RelayOptions,
        observers: Observers,
    ) -> None:
        """Limit concurrent handlers with the semaphore `capacity`, which deliveries share."""
        route = Route(name=inbox_route(consumer.name), on_dead=consumer.on_dead)
        super().__init__(
            route, store, leases, options=options, clock=consumer.clock, observers=observers
        )
        leases.continuous = not consumer.handlers.has_calls  # no lane may move during a call
        self._consumer = consumer
        self._database = database
        self._attempts = attempts
        self._capacity = capacity
        self._active = active
        self._limiter: RateLimiter | None = None
        if isinstance(consumer.rate_limit, RateLimit) and isinstance(store, TokenBuckets):
            self._limiter = RateLimiter(store, consumer.name, consumer.rate_limit)
        self._ahead = ReadAhead()
        self._fence = database.fence
        self._fence.on_change = self._forget_rows
        self._is_read_outdated = False
        self._longest_probe_delay = options.renewal
        self._store_lock = asyncio.Lock()
        self._runners: set[asyncio.Task[None]] = set()
        # The semaphore is first come, first served, and many deliveries may be waiting for it.
        competes = consumer.broker is not None and consumer.mode != "store-first"
        self._max_runners = consumer.concurrency * (8 if competes else 1)
        self._slots = consumer.concurrency * consumer.batch
        self._read_size = self._min_read = max(LANES, 2 * self._slots)
        self._max_rows = max(_MAX_ROWS, 2 * self._min_read)
        self._takeovers = Takeovers(self._max_rows)
        self._occupied: set[Lane] = set()
        self._epochs: dict[int, int] = {}
        """By lane number: the epoch at its last read."""
        self._backlog: set[int] = set()
        """The lanes that had more rows than their last read took."""
        self._wake_when_low = self._finishing = False
        self._settle_at = math.inf
        self._overdue_at = math.inf
        self._settle_timer: asyncio.TimerHandle | None = None
        self._settled_at = self._held_at = self._warned_at = -math.inf
        self._full_since: dict[int, float] = {}
        """By lane number: since when its backlog has exceeded its share of the memory."""

    @property
    def idle(self) -> bool:
        """Whether no row is in memory."""
        return not self._ahead.rows

    @property
    def wants_commits(self) -> bool:
        """Whether the handlers are about to run out of rows."""
        ahead = self._ahead
        few_rows = ahead.queued < max(self._slots, self._read_size // 4)
        return few_rows or len(ahead.ready) < self._consumer.concurrency

    @property
    def _paused(self) -> bool:
        by_operator = self._leases.is_paused(self.route.name)
        return self._database.stopping or self._outage.active or by_operator

    async def round(self) -> Step:
        """Settle, sweep and read as needed, without waiting for any handler."""
        await asyncio.sleep(0)  # a store in memory never yields to the runners
        async with self._store_lock:
            self.wakeup.clear()
            if time.monotonic() >= self._settle_at:
                await self._settle()
            lanes = self._keep_lanes()
            if self._outage.active and await self._probe():
                lanes = self._keep_lanes()
            if not lanes:
                return Step()
            await self._fence.start()
            self._start_runners()
            ready = await self.sweeper.sweep(lanes)
            await self._read(lanes)
            return Step(ready=ready)

    @property
    def reachable(self) -> bool:
        """False also while it stops, so that its idle lanes move while its last calls run."""
        return super().reachable and not self._finishing

    @property
    def load(self) -> Load:
        """Whether another stored message could start here soon."""
        if not self._capacity.locked():
            return Load.AVAILABLE
        starts = [since for since, _ in self._ahead.running.values()]
        starts += [job.started for job in self._active.jobs if not job.postponed]
        slow_before = time.monotonic() - self._options.renewal.total_seconds()
        # A slot without a start waits for a token, as it would in any other process.
        is_stalled = len(starts) >= self._consumer.concurrency and max(starts) < slow_before
        return Load.STALLED if is_stalled else Load.BUSY

    async def finish_calls(self) -> None:
        """Start no more handlers, and wait for the running ones."""
        self._database.stopping = self._finishing = True
        self.wakeup.set()
        if self._runners:
            await asyncio.wait(self._runners)

    async def prepare_stop(self) -> None:
        """Drop the queued rows, and sweep to resolve dead rows that were handled just now."""
        self._database.stopping = True
        async with self._store_lock:
            self._keep_lanes()
            if lanes := self._leases.lanes(self.route.name):
                self.sweeper.restart()
                await self.sweeper.sweep(lanes)

    async def flush(self) -> None:
        """Wait briefly for the running handlers, and settle; the next owner finds the rest."""
        if self._ahead.running and self._runners:
            await asyncio.wait(self._runners, timeout=self._consumer.stalled_after)
        async with self._store_lock:
            await self._settle()

    async def _ping(self) -> str | None:
        try:
            if self._limiter is not None:
                await self._limiter.reserve(0)
            return await self._database.with_timeout(self._database.probe())
        except Exception as error:
            return reason_of(error)

    def _forget_rows(self) -> None:
        """Read everything again: the server may lack these rows, their commits and the lease."""
        self._ahead.forget()
        self._is_read_outdated = True
        self._leases.invalidate()
        self.sweeper.restart()
        self.wakeup.set()

    # Reading

    def _keep_lanes(self) -> Sequence[Lane]:
        """Return the lanes to work on, and let the others become idle so that they can move."""
        lanes = self._leases.lanes(self.route.name)
        if self._paused:
            lanes = ()
        elif self._leases.reported.get(self.route.name) == Load.STALLED:
            # Let only the waiting lanes move, and only while every slot is still stalled.
            if self._leases.surplus and self.load is Load.STALLED:
                running = {rows[0].lane for _, rows in self._ahead.running.values()}
                lanes = [lane for lane in lanes if lane in running]
        elif surplus := self._leases.surplus:
            stalled = {row.lane for row in self._ahead.stalled(self._consumer.stalled_after)}
            if self._ahead.ready and self._consumer.handlers.has_calls:
                stalled.clear()  # long calls are normal, and other keys wait for a slot anyway
            leaving = sorted(set(lanes) - stalled)[-surplus:]
            lanes = [lane for lane in lanes if lane not in leaving]
        if not self._occupied.issubset(lanes):
            self._ahead.keep_lanes(lanes)
        used = {row.lane.number for row in self._ahead.rows.values()}
        used |= {rows[0].lane.number for _, rows in self._ahead.running.values()}
        unused = {lane for lane in self._occupied if lane.number not in used}
        self._leases.vacate(unused)
        self._occupied -= unused
        return lanes

    async def _read(self, owned: Sequence[Lane]) -> None:
        """Read the lanes that have room; if enough rows are queued, only lanes without rows."""
        counts, sizes = [0] * LANES, [0] * LANES
        for row in self._ahead.rows.values():
            counts[row.lane.number] += 1
            sizes[row.lane.number] += len(row.entry.message.payload)
        is_low = self.wants_commits
        shares = max(LANES - counts.count(0), _MIN_SHARES)
        max_rows = self._max_rows // shares if is_low else 1
        full = {n for n in range(LANES) if counts[n] >= max_rows or sizes[n] * shares >= _MAX_BYTES}
        now = time.monotonic()
        self._full_since = {
            n: at for n, at in self._full_since.items() if n in self._backlog or at > now
        }
        if is_low and full:
            full -= await self._make_room(full)
        if lanes := [lane for lane in owned if lane.number not in full]:
            limit = self._read_size if is_low else self._read_size * len(lanes) // len(owned)
            room = min(_MAX_BYTES - sum(sizes), self._options.max_batch_bytes)
            await self._read_lanes(lanes, limit, max(room, _MAX_BYTES // LANES))
        self._wake_when_low = not self.wants_commits
        has_more = any(lane.number in self._backlog for lane in lanes)
        if self.wants_commits and (has_more or not is_low):
            self.wakeup.set()

    async def _read_lanes(self, lanes: Sequence[Lane], limit: int, max_bytes: int) -> None:
        numbers = {lane.number for lane in lanes}
        per_lane = max(limit // (len(numbers & self._backlog) or assumed_busy(lanes)), 1)
        skip = self._ahead.begin_read(lanes)
        self._is_read_outdated = False
        entries = await self._store.read(
            lanes, limit=limit, per_lane=per_lane, max_bytes=max_bytes, skip=skip
        )
        counts = Counter(entry.lane for entry in entries)
        size = sum(len(entry.message.payload) for entry in entries)
        at_limit = len(entries) >= limit or 2 * size >= max_bytes
        self._backlog -= numbers
        self._backlog |= {n for n, count in counts.items() if at_limit or count >= per_lane}
        if new := [lane for lane in lanes if lane.number in counts and lane not in self._occupied]:
            self._occupied |= await self._leases.occupy(new)
        if not self._is_read_outdated:
            await self._queue(lanes, entries)

    async def _queue(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> None:
        """Queue the rows that can run, and hold those that an earlier row blocks."""
        by_number, now = {lane.number: lane for lane in lanes}, self.sweeper.now()

        def row_of(entry: Entry) -> Row:
            key = entry.message.key
            return Row(entry, by_number[entry.lane], entry.seq if key is None else key)

        occupied = {lane.number for lane in self._occupied.intersection(lanes)}
        entries = [entry for entry in entries if entry.lane in occupied]
        todo = plan(entries, suspects=(), now=now, park=self.route.on_dead == "park")
        rows = [row_of(entry) for entry in todo.send]
        if rows or not entries:
            self._takeovers.mark_suspects(lanes, rows, abandoned=self._leases.abandoned, now=now)
        # A frozen peer may be handling another delivery of any message that came from a broker.
        delivered = self._consumer.broker is not None
        for row in rows:
            if delivered or row.entry.error or self._epochs.get(row.lane.number) != row.lane.epoch:
                self._database.locks.contested[row.entry.message.id] = None
            self._ahead.add(row)
        self._epochs.update((lane.number, lane.epoch) for lane in lanes)
        for settled in todo.give_up:
            self._ahead.add_finished(row_of(settled.entry), settled.outcome)
            self._settle_now()
        for entry, expected in todo.misplaced:
            self._observers.emit(events.LaneMismatch(entry=entry, expected=expected))
        if entries:
            self.sweeper.soon()
            self._start_runners()
        await self._hold(lanes, todo.hold)

    async def _make_room(self, full: set[int]) -> set[int]:
        """Hold the rows of slow keys that hide the rest of these lanes; return those lanes."""
        now, slow = time.monotonic(), self._consumer.stalled_after
        if now < self._held_at + _HOLD_INTERVAL:  # a sweep may free them again
            return set()
        waiting = () if self._ahead.ready else full  # other keys could only use a free slot
        crowded = {n for n in waiting if now - self._full_since.setdefault(n, now) > slow}
        rows: list[Row] = []
        for key, (since, (head, *_)) in self._ahead.running.items():
            number = head.lane.number
            if number in crowded or (number in full and now - since > slow):
                rows += (queued := self._ahead.drop_queued(key))
                if queued and self._warned_at + _CROWDED_INTERVAL < now:
                    self._warned_at = now
                    problem = _SLOW_KEY.format(printable(head.entry.message.id))
                    self._observers.emit(warning(self._consumer.name, problem, _SLOW_KEY_FIX))
        crowded &= {row.lane.number for row in rows}
        self._full_since |= dict.fromkeys(crowded, now + _CROWDED_INTERVAL)
        if rows := [row for row in rows if self._leases.is_current(row.lane)]:
            self._held_at = now
            await self._hold(sorted({row.lane for row in rows}), [row.entry for row in rows])
        return {row.lane.number for row in rows}

    async def _hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> None:
        if entries:
            held = await self._store.hold(lanes, entries)
            self._observers.emit(events.Held(route=self.route.name, count=held))
            if held:
                self.wakeup.set()

    # Handling

    def _may_start(self) -> bool:
        return not self._paused and time.monotonic() < self._overdue_at

    def _start_runners(self) -> None:
        if self._may_start():
            for _ in range(min(len(self._ahead.ready), self._max_runners - len(self._runners))):
                self._runners.add(self._active.start(self._run()))

    async def _run(self) -> None:
        ahead = self._ahead
        admission = StoredAdmission(
            slots=self._capacity,
            limiter=self._limiter,
            acquire_token=self._take_token,
            extra_runner=self._extra_runner,
        )
        try:
            while ahead.ready and self._may_start():
                async with self._capacity:
                    if not self._may_start():
                        break
                    if not await admission.take_token():
                        break
                    rows = ahead.take(self._consumer.batch, self._may_share_batch)
                    if self._wake_when_low and self.wants_commits:
                        self._wake_when_low = False
                        self.wakeup.set()
                    await self._handle(rows, admission)
                    admission.return_token()
        finally:
            self._runners.discard(asyncio.current_task())

    @contextmanager
    def _extra_runner(self) -> Iterator[None]:
        self._max_runners += 1
        self._start_runners()
        try:
            yield
        finally:
            self._max_runners -= 1

    async def _take_token(self, limiter: RateLimiter, has_message: bool) -> bool:
        def demand() -> int:
            free = max(self._consumer.concurrency - len(self._ahead.running), 1)
            return min(len(self._ahead.ready) + has_message, free) if self._may_start() else 0

        try:
            return await limiter.acquire(demand)
        except Exception as error:
            if not self._paused:
                self._pause(f"cannot apply its rate limit: {reason_of(error)}")
            return False

    def _attempt(
        self, rows: list[Row], admission: Admission
    ) -> Awaitable[Outcome | Unavailable | int]:
        admission.is_open = partial(self._may_still_start, rows)
        if len(rows) > 1:
            return self._attempts.attempt_batch(rows, admission)
        if self._consumer.handlers.is_call(rows[0].entry.message):
            return self._call(rows[0], admission)
        return self._attempts.attempt(rows[0], admission)

    def _may_still_start(self, rows: Sequence[Row]) -> bool:
        for row in rows:
            expiry = row.entry.message.expires_at
            if expiry and expiry <= self.sweeper.now() - _EXPIRY_GRACE:
                return False
            if row.is_forgotten or not self._leases.is_current(row.lane):
                return False
        return not self._paused

    async def _call(self, row: Row, admission: Admission) -> Outcome | Unavailable:
        """Keep the lane for a while if the result cannot be recorded: a peer would call again."""
        consumer = self._consumer
        claim = Claim(
            seq=row.entry.seq,
            lane=row.lane,
            remaining=partial(self._leases.granted_for, row.lane),
            is_forgotten=lambda: row.is_forgotten,
        )
        result = await self._attempts.attempt(row, admission, claim)
        failed_at, failures = time.monotonic(), 0
        while self._attempts.is_unrecorded(row.entry) and self._leases.is_current(row.lane):
            if isinstance(result, Retry) and result.error == LeaseLostError().reason:
                break
            if row.is_forgotten:
                break
            leases = 1 / 3 if self._database.stopping else _RECORD_LEASES
            if time.monotonic() - failed_at > leases * consumer.lease.total_seconds():
                break
            if isinstance(result, Unavailable) and not self._paused:
                self._pause(result.reason)
            failures += 1
            delay = consumer.probe.delay(failures).total_seconds()
            await asyncio.sleep(min(delay, consumer.stalled_after))
            result = await self._attempts.attempt(row, admission, claim)
        return result

    def _may_share_batch(self, row: Row) -> bool:
        entry = row.entry
        return self._attempts.may_share_batch(entry) and entry.message.id not in self._active.stored

    async def _handle(self, rows: list[Row], admission: Admission) -> None:
        """Handle the rows in one transaction; if it fails, split them around the one at fault."""
        parts = deque((rows,))
        while parts:
            if not (part := self._runnable(parts.popleft())):
                continue
            try:
                result = await self._attempt(part, admission)
            except Exception as error:
                result = Unavailable(reason_of(error))
            if isinstance(result, int):
                parts.extendleft((part[result + 1 :], [part[result]], part[:result]))
            elif isinstance(result, Unavailable):
                if result is not NOT_ADMITTED and not self._paused:
                    self._pause(result.reason)
                for row in part:
                    self._abort(row)
            else:
                self._finish(part, result)
                if len(rows) > 1:  # many keys may have become ready
                    self._start_runners()

    def _runnable(self, rows: list[Row]) -> list[Row]:
        """Return the rows that may start now; the next read decides about the others."""
        for row in rows:
            expiry = row.entry.message.expires_at
            if self._paused or row.is_forgotten or not self._leases.owns(row.lane):
                self._abort(row)
            elif expiry and expiry <= self.sweeper.now():
                self._finish([row], EXPIRED)
        rows = [row for row in rows if self._ahead.is_running(row)]
        if len(rows) == 1 and (direct := self._active.stored.get(rows[0].entry.message.id)):
            # It was stored while its delivery was being handled; waiting for that needs no slot.
            _, taken = self._ahead.running[rows[0].key]
            if len(taken) == 1:
                direct.add_done_callback(lambda _: self._abort(rows[0]))
                return []
        return rows

    def _abort(self, row: Row) -> None:
        if self._ahead.is_running(row):
            self._ahead.abort(row.key)
            self._settle_now()

    def _finish(self, rows: Sequence[Row], outcome: Outcome) -> None:
        ahead = self._ahead
        for row in rows:
            if row.is_forgotten:
                self._abort(row)
            elif ahead.is_running(row):
                ahead.finish(row, outcome)
        if outcome is HANDLED and not self._outage.active:
            self._outage.confirmed()
        was_retry = rows[0].entry.error is not None  # its settle releases the held rows of its key
        if outcome is not HANDLED or was_retry or not (ahead.queued or ahead.running):
            self._settle_now()
        elif self._settle_timer is None:
            loop = asyncio.get_running_loop()
            self._settle_timer = loop.call_later(_SETTLE_DELAY, self._settle_now)

    # Settling

    def _settle_now(self) -> None:
        self._settle_at = min(self._settle_at, time.monotonic())
        self._overdue_at = min(self._overdue_at, self._settle_at + _MAX_SETTLE_LAG)
        self.wakeup.set()

    async def _settle(self) -> None:
        """Settle all finished rows; if the store fails, the next round tries again."""
        ahead = self._ahead
        if self._settle_timer is not None:
            self._settle_timer.cancel()
        self._settle_timer, self._settle_at = None, math.inf
        if lost := [row for row in ahead.finished if not self._leases.is_current(row.lane)]:
            # Another owner may have settled them, and an operator replayed them.
            ahead.remove(lost)
            entries = tuple(row.entry for row in lost)
            self._observers.emit(events.SettleRefused(route=self.route.name, entries=entries))
        if finished := ahead.finished.copy():
            lanes = {row.lane.number: row.lane for row in finished}.values()
            settled = [
                self._fence.handled(row.entry)
                if outcome is HANDLED
                else Settled(row.entry, outcome)
                for row, outcome in finished.items()
            ]
            try:
                done = await self._write(sorted(lanes), settled, keep=self._options.keep_sent)
            except (OtherServerError, CommitsLostError) as error:
                self._fence.note_refusal(error)
                self._forget_rows()
                self._pause(error.reason)
                done = frozenset()
            except BaseException:
                ahead.remove(row for row in finished if not may_settle_again(finished[row]))
                self._settle_now()
                raise
            ahead.remove(finished)
            for row, outcome in finished.items():
                if not isinstance(outcome, Sent) and row.entry.seq in done:
                    self._report_failure(row.entry, outcome)
            self._adapt_read_size(len(finished))
        self._overdue_at = self._settle_at + _MAX_SETTLE_LAG

    def _adapt_read_size(self, finished: int) -> None:
        now = time.monotonic()
        rate = finished / max(now - self._settled_at, _SETTLE_DELAY)
        self._settled_at = now
        self._read_size = max(self._min_read, min(int(rate * _READ_SECONDS), _MAX_READ))
