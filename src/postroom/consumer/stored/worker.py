"""Handle stored messages continuously: each key in order, and different keys concurrently.

Invariant: a message starts only while its lane is owned, and after the previous message of its key
has finished. Otherwise two processes, or two tasks, would apply one key in any order.

One loop settles, sweeps, reads and holds, one step at a time. It never waits for a handler. Its
tasks take rows from the `ReadAhead`, attempt them, and return their outcomes to it. A success is
settled a little later; after a crash in between, its inbox row makes it a duplicate, and with
`inbox=False` it runs again.

The relay's whole batches would make every handler wait for the slowest. Here a free task takes the
next key in round-robin order. The worker reads about a second of work ahead, up to about 4,096 rows
and 16 MiB. A success waits for others only while more are queued or running, and for 0.25 s at
most. The last one is settled at once, because its row would count as waiting in `status`.

Rows without a key are spread over all lanes. Those that run one at a time start oldest
first: each waits in memory until every lane has been read up to its seq.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from functools import partial

from postroom import events
from postroom._internal.cache import BoundedCache
from postroom.consumer.attempts.admission import NOT_ADMITTED, Admission, RateToken, Slot
from postroom.consumer.attempts.request import Attempt, LeasedRow
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.concurrency import orders_keyless, runs_in_sequence, slot_count
from postroom.consumer.derived import stalled_after
from postroom.consumer.failures import reason_of
from postroom.consumer.rate_limit import RateLimit, RateLimiter
from postroom.consumer.result import Split, Unavailable
from postroom.consumer.stored.discards import Discards
from postroom.consumer.stored.gaps import GapScheduler
from postroom.consumer.stored.handovers import Handovers
from postroom.consumer.stored.lanes import OccupiedLanes, Takeovers
from postroom.consumer.stored.outcomes import HANDLED, RowOutcomes
from postroom.consumer.stored.peers import Peers
from postroom.consumer.stored.read_ahead import Key, ReadAhead, Row, rows_of
from postroom.consumer.stored.reading import SETTLE_DELAY, ReadPlanner
from postroom.consumer.stored.reidentification import Reidentification, Verdicts
from postroom.consumer.stored.task_steps import TaskSteps
from postroom.consumer.transactions.commit_check import Backlog
from postroom.errors import StoreError
from postroom.events.observers import Observers
from postroom.message import Entry
from postroom.policies.route import Route
from postroom.relay import RelayOptions, Step
from postroom.relay.leases import LaneLeases
from postroom.relay.plan import EXPIRED, plan
from postroom.relay.route_worker import RouteWorker, may_settle_again
from postroom.relay.unread_lanes import UnreadLanes
from postroom.store import Store, inbox_route
from postroom.store.failover import CommitsLostError, OtherServerError
from postroom.store.lane import Lane, Load
from postroom.store.outcome import Dead, Outcome, Retry, Settled
from postroom.store.waits import running_in
from postroom.store.workers import INTERRUPTED

_EXPIRY_GRACE = timedelta(seconds=1)
"""How long after its expiry a message that was taken in time may start.

In a backlog, each message that is taken is about to expire, so a strict check would run none.
"""
_MAX_CONFIRMING = 32
"""Additional tasks, because one that waits for the lookup of its commit holds no slot."""
_RECORD_LEASES = 4
"""For how many leases a process keeps a lane while it cannot record a call."""
_MAX_SETTLE_LAG = 1.0
"""Seconds after which handlers wait for a settle; on SQLite, it needs their write lock."""


class InboxWorker(RouteWorker):
    """Works on one consumer's inbox route."""

    def __init__(
        self,
        parts: SharedParts,
        store: Store,
        leases: LaneLeases,
        gaps: GapScheduler,
        identities: Reidentification,
        *,
        options: RelayOptions,
        observers: Observers,
    ) -> None:
        consumer = parts.options
        route = Route(name=inbox_route(consumer.name), on_dead=consumer.on_dead)
        super().__init__(
            route, store, leases, options=options, clock=consumer.clock, observers=observers
        )
        self._longest_probe_delay = options.renewal
        self._consumer = consumer
        self._database = parts.database
        self._database.fence.on_change = self._forget_rows
        self._attempts = parts.attempts
        self._running = parts.running
        self._active = parts.active
        self._versions = parts.versions
        self._slots = parts.slots
        self._limiter: RateLimiter | None = None
        if isinstance(consumer.rate_limit, RateLimit):
            self._limiter = RateLimiter(store, consumer.name, consumer.rate_limit)

        self._slot_count = slot_count(consumer)
        has_spare_slots = consumer.concurrency is None and self._slot_count > 1
        self._ahead = ReadAhead(
            partial(runs_in_sequence, consumer) if has_spare_slots else None,
            sorts_keyless=consumer.concurrency in {None, 1},
        )
        self._lanes = OccupiedLanes(parts, leases, self._ahead)
        leases.retained = self._lanes.retained
        self._reads = ReadPlanner(parts, self._ahead, leases, options)
        self._unread = UnreadLanes(self.sweeper, options, consumer.clock)
        self._takeovers = Takeovers(consumer, self._reads.max_rows)
        self._discards = Discards(store, self._ahead)
        self._peers = Peers(parts)
        self._outcomes = RowOutcomes(parts, store, gaps, self._takeovers, self._peers)
        self._task_steps = TaskSteps(parts, self._ahead, self._outcomes, self.sweeper.now)
        self._identities = identities
        self.handovers = Handovers(parts, leases, self._ahead)

        self._store_lock = asyncio.Lock()
        self.is_finishing = False
        self._is_read_outdated = False
        self._paused_at = BoundedCache[Key, float]()
        """The keys that have caused a pause go last, or the only slot would never try another."""
        self._tasks: set[asyncio.Task[None]] = set()
        # The slots are first come, first served, and many deliveries may be waiting for them.
        competes = consumer.broker is not None and consumer.mode != "store-first"
        self._max_tasks = self._slot_count * (8 if competes else 1)
        self._settle_at = math.inf
        self._settle_overdue_at = math.inf
        self._settle_timer: asyncio.TimerHandle | None = None

    # The loop

    @property
    def idle(self) -> bool:
        """Whether no row is in memory."""
        return not self._ahead.rows

    @property
    def has_running_rows(self) -> bool:
        """Whether a handler has started that only its lane protects."""
        return bool(self._ahead.running)

    @property
    def has_tasks(self) -> bool:
        """Whether a handler may still produce an outcome."""
        return any(not task.done() and not task.cancelling() for task in self._tasks)

    @property
    def wants_commits(self) -> bool:
        """Whether the handlers are about to run out of rows."""
        return self._reads.is_low

    @property
    def reachable(self) -> bool:
        """False also while it stops, so that its idle lanes move while its last calls run."""
        return super().reachable and not self.is_finishing

    @property
    def load(self) -> Load:
        """Whether another stored message could start here soon."""
        if self._peers.are_preferred(self.sweeper.now):
            return Load.STALLED
        if not (self._slots.locked() or self._ahead.sequential_queue):
            return Load.AVAILABLE
        running = self._running
        # A slot without an attempt waits for a token, as it would in any other process.
        slots = self._slot_count if self._slots.locked() else 1
        is_stalled = len(running.stalled()) >= max(len(running.attempts), slots)
        return Load.STALLED if is_stalled else Load.BUSY

    async def round(self) -> Step:
        """Settle, sweep and read as needed."""
        await asyncio.sleep(0)  # a store in memory never yields to the tasks
        async with self._store_lock:
            new_lanes = self.wakeup.lanes
            self.wakeup.clear()
            try:
                return await self._round(new_lanes)
            except BaseException:
                self._unread.is_caught_up = False
                raise

    async def _round(self, new_lanes: frozenset[int] | None) -> Step:
        if time.monotonic() >= self._settle_at:
            await self._settle_finished()
        lanes = self._keep_lanes()
        if self.outage.active and await self._probe():
            lanes = self._keep_lanes()
        if self.is_finishing or self.leases.surplus or self.handovers.rows:
            new_lanes = None  # queued rows may have been dropped
            lanes = await self._hand_over(lanes)
        await self._report_load()
        if not lanes:
            self.sweeper.suspend()
            self._unread.is_caught_up = False
            return Step()
        await self._database.fence.start()
        self._start_tasks()
        ready = await self.sweeper.sweep(lanes, self._lanes_with_rows)
        if unread := self._unread.begin_read(lanes, None if ready else new_lanes):
            await self._read(unread, lanes)
        return Step(ready=ready)

    async def finish_calls(self) -> None:
        """Start no more handlers, and wait for those that need the lease or are handed over."""
        self._database.stopping = True
        has_calls = self._consumer.handlers.has_calls
        if not (has_calls or self.handovers.covers_transactions) or not self._tasks:
            return
        self.is_finishing = True
        self.wakeup.set()
        # The inbox row of any other transaction keeps the next owner from repeating it.
        deadline = math.inf if has_calls else time.monotonic() + stalled_after(self._consumer)
        while self._tasks and (time.monotonic() < deadline or self.handovers.rows):
            await asyncio.wait(self._tasks, timeout=self._running.tick)
            if self._tasks:
                self.wakeup.set()
                self.leases.hurry()  # gives up the lanes that have become idle

    async def prepare_stop(self) -> None:
        """Drop the queued rows, and sweep to resolve dead rows that were handled just now."""
        self._database.stopping = True
        async with self._store_lock:
            self._keep_lanes()
            lanes = self.leases.lanes(self.route.name)
            if lanes:
                self.sweeper.restart()
                await self.sweeper.sweep(lanes, self._lanes_with_rows)

    async def flush(self) -> None:
        """Wait briefly for the running handlers, and settle; the next owner finds the rest."""
        if self._ahead.running and self._tasks and not self.is_finishing:
            await asyncio.wait(self._tasks, timeout=stalled_after(self._consumer))
        async with self._store_lock:
            await self._settle_finished()

    def _keep_lanes(self) -> Sequence[Lane]:
        lanes = (
            () if self._is_paused() else self._lanes.choose(self.load, self.handovers.candidates)
        )
        self._lanes.keep_only(lanes)
        return lanes

    def _lanes_with_rows(self) -> set[int]:
        return {row.lane.number for row in self._ahead.rows.values()}

    async def _hand_over(self, kept: Sequence[Lane]) -> Sequence[Lane]:
        """Free the other lanes of their long attempts; return the lanes to work on."""
        rows = [row for row in self.handovers.candidates() if row.handover or row.lane not in kept]
        rows = [row for row in rows if self.leases.owns(row.lane)]
        unsettled = {row.key for row in self._ahead.finished}  # they must not be left behind
        rows = [row for row in rows if row.key not in unsettled]
        if not rows:
            return kept
        await self.handovers.hand_over(rows)
        self.leases.hurry()
        return self._keep_lanes()

    async def _report_load(self) -> None:
        await self._peers.refresh()
        is_reported = self.leases.reported.get(self.route.name)
        had_room = is_reported and self.leases.reported_load is not Load.STALLED
        if had_room and self.load is Load.STALLED:
            self.leases.hurry()

    def _forget_rows(self) -> None:
        """Read everything again: the server may lack these rows, their commits and the lease."""
        self._ahead.forget()
        self.handovers.forget()
        self._task_steps.forget()
        self._is_read_outdated = True
        self.leases.invalidate()
        self.sweeper.restart()
        self.wakeup.set()

    async def _ping(self) -> str | None:
        try:
            if self._limiter is not None:
                await self._limiter.reserve(0)
            return await self._database.with_timeout(self._database.probe())
        except Exception as error:
            return reason_of(error)

    # Read

    async def _read(self, lanes: Sequence[Lane], owned: Sequence[Lane]) -> None:
        read = self._reads.plan(lanes)
        slow_lanes = sorted({row.lane for row in read.slow_rows})
        await self._hold(slow_lanes, [row.entry for row in read.slow_rows])
        blocked: Sequence[Entry] = ()
        if read.lanes:
            skip = self._ahead.begin_read(read.lanes)
            in_memory = self._lanes_with_rows()
            self._is_read_outdated = False
            entries = await self.store.read(
                read.lanes,
                limit=read.limit,
                per_lane=read.per_lane,
                max_bytes=read.max_bytes,
                skip=skip,
            )
            verdicts = await self._identities.check(self.store, entries)
            if verdicts is None or self._identities.is_scanning:
                await self._identities.rewrite_page(self.store)
                self.wakeup.set()
            if verdicts is None:
                return
            await self.handovers.find_keys(read.lanes, entries)
            self._unread.note_result(read.lanes, entries, in_memory)
            # A lane may have moved to a peer during the read.
            occupied = await self._lanes.occupy(self._reads.note_result(read, entries))
            entries = [entry for entry in entries if entry.lane in occupied]
            blocked = () if self._is_read_outdated else self._queue(read.lanes, entries, verdicts)
        # Any but the wake-up's own row may be newer than a row in a lane that was not read.
        is_own_row = len(lanes) == len(self._ahead.early) == 1
        self._reads.release_keyless(lanes if is_own_row else owned, read)
        self._start_tasks()
        await self._hold(read.lanes, blocked)
        has_backlog = self._reads.has_backlog(lanes, read)
        self._unread.end_read(has_backlog=has_backlog)
        if self._reads.needs_another(read) or (self._ahead.early and len(lanes) < len(owned)):
            self.wakeup.set()

    def _queue(
        self, lanes: Sequence[Lane], entries: Sequence[Entry], verdicts: Verdicts
    ) -> Sequence[Entry]:
        """Queue the rows that can run; return those that an earlier row blocks."""
        now = self.sweeper.now()
        todo = plan(entries, suspects=(), now=now, park=self._consumer.on_dead == "park")
        self._task_steps.queue_expired_calls(todo)
        rows = rows_of(todo.send, lanes)
        for row in rows if verdicts else ():
            row.verdict = verdicts.get(row.entry.seq)
        # A read of only blocked or expired rows says nothing about how far a dead owner got.
        if rows or not entries:
            self._takeovers.mark_recovered(lanes, rows, abandoned=self.leases.abandoned, now=now)
        for message_id in self._takeovers.contested_ids(lanes, rows):
            self._database.locks.note_contested(message_id)
        if self._paused_at:
            rows.sort(key=lambda row: self._paused_at.get(row.key, 0))
        self._ahead.add(rows, keep_order=bool(self._paused_at))
        given_up = rows_of([settled.entry for settled in todo.give_up], lanes)
        for row, settled in zip(given_up, todo.give_up, strict=True):
            self._ahead.add_finished(row, settled.outcome)
            self._settle_now()
        if entries and not self._unread.is_caught_up:
            self.sweeper.soon()
        return todo.hold

    async def _hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> None:
        if await self.hold(lanes, entries):
            self.wakeup.set()

    # Attempt

    def _is_paused(self) -> bool:
        """Return whether a stop, an outage or an operator keeps handlers from starting."""
        database = self._database
        return database.stopping or self.outage.active or database.pause.current is not None

    def _may_take(self) -> bool:
        return not self._is_paused() and time.monotonic() < self._settle_overdue_at

    def _pause_once(self, reason: str) -> None:
        # All running handlers meet the same outage, which must lengthen the backoff only once.
        if not self._is_paused():
            self.pause(reason)

    def _start_tasks(self) -> None:
        """Start a task for each key that is ready, up to the limit."""
        if self._may_take():
            room = self._max_tasks - len(self._tasks)
            if self._database.executor.must_confirm:
                room += _MAX_CONFIRMING
            else:
                room += len(self._attempts.calls.without_slot)
            for _ in range(min(len(self._ahead.ready), room)):
                self._tasks.add(self._active.start(self._work()))

    async def _work(self) -> None:
        """Take the next key whenever a slot is free, until no key is ready."""
        slot = Slot(self._slots)
        token = None if self._limiter is None else RateToken(self._limiter, self._take_token)
        backlog = Backlog(self._count_waiting, partial(self._pass_on, slot))
        try:
            while self._ahead.ready:
                await slot.acquire()
                if not self._may_take() or (token is not None and not await token.take()):
                    break
                if self._consumer.handlers.skips_inbox and await self._discards.drop():
                    self.wakeup.set()
                rows = self._ahead.take(self._consumer.batch, self._may_share_batch)
                if self._ahead.needs_release or (self._reads.wakes_when_low and self._reads.is_low):
                    self._reads.wakes_when_low = False
                    self.wakeup.set()
                await self._handle(rows, token, backlog)
                if token is not None:
                    token.give_back()
                slot.free()
        finally:
            slot.free()
            self._tasks.discard(asyncio.current_task())

    def _pass_on(self, slot: Slot) -> None:
        """Free the slot of a task that waits for a shared step, and have another task take it."""
        slot.free()
        if len(self._tasks) < self._max_tasks + len(self._attempts.calls.without_slot):
            self._start_tasks()

    async def _handle(self, taken: list[Row], token: RateToken | None, backlog: Backlog) -> None:
        """Handle the rows in one transaction; if it fails, split them around the one at fault."""
        batches = deque([taken])
        while batches:
            rows = self._runnable(batches.popleft())
            if not rows:
                continue
            is_open = partial(self._may_still_start, rows)
            stand_in = partial(self._extra_task, rows[0])
            admission = Admission(is_open, self._slots, token, stand_in=stand_in)
            if token is not None and not self._task_steps.needs_token(rows[0]):
                token.give_back()
                admission.token = None
            outcome: Outcome | Unavailable | Split
            try:
                if len(rows) > 1:
                    outcome = await self._outcomes.of_batch(rows, admission)
                else:
                    outcome = await self._attempt(rows[0], admission, backlog)
            except Exception as error:
                outcome = Unavailable(reason_of(error))
            if isinstance(outcome, Split):
                batches.extendleft(reversed(outcome.of(rows)))
            elif rows[0].handover is not None:
                await self._settle_handed_over(rows[0], outcome)
            elif isinstance(outcome, Unavailable):
                self._give_back(rows, outcome)
            else:
                self._finish(rows, outcome)
                if len(taken) > 1:  # many keys may have become ready
                    self._start_tasks()

    async def _attempt(
        self, row: Row, admission: Admission, backlog: Backlog
    ) -> Outcome | Unavailable:
        if row.verdict is not None:
            return row.verdict
        attempt = self._new_attempt(row, admission, backlog)
        outcome = await self._task_steps.run(row, attempt)
        if attempt.leased is not None and outcome is not HANDLED:
            outcome = await self._record_again(row, outcome, admission, backlog)
        return outcome

    def _runnable(self, rows: list[Row]) -> list[Row]:
        """Return the rows that may start now; the next read decides about the others."""
        for row in rows:
            expiry = row.entry.message.expires_at
            if self._is_paused() or row.is_forgotten or not self.leases.owns(row.lane):
                self._abort(row)
            elif (
                expiry and expiry <= self.sweeper.now() and not self._task_steps.handles_expiry(row)
            ):
                self._finish([row], EXPIRED)
            elif row.is_running and (row.entry.error or self.handovers.rows or self.handovers.keys):
                postponed = self.handovers.postponement(row)
                if postponed is not None:
                    self._finish([row], postponed)
        rows = [row for row in rows if row.is_running]
        if self._active.stored and len(rows) == 1 and self._leave_to_delivery(rows[0]):
            return []
        return rows

    def _leave_to_delivery(self, row: Row) -> bool:
        """If the row was stored while its delivery is still handled, wait without a slot."""
        delivery_task = self._active.stored.get(row.entry.message.id)
        _, taken = self._ahead.running[row.key]
        if delivery_task is None or len(taken) > 1:
            return False
        delivery_task.add_done_callback(lambda _: self._abort(row))
        return True

    def _may_still_start(self, rows: Sequence[Row]) -> bool:
        for row in rows:
            expiry = row.entry.message.expires_at
            if expiry and expiry <= self.sweeper.now() - _EXPIRY_GRACE:
                return False
            if row.is_forgotten or row.has_lost_turn or not self.leases.is_current(row.lane):
                return False
        return not self._is_paused()

    def _may_share_batch(self, row: Row) -> bool:
        entry = row.entry
        if entry.attempts or entry.error is not None or entry.message.id in self._active.stored:
            return False
        if self._task_steps.runs_alone(row):
            return False
        return row.verdict is None and self._attempts.batches.may_include(entry.message)

    def _new_attempt(self, row: Row, admission: Admission, backlog: Backlog) -> Attempt:
        message = row.entry.message
        registration = self._consumer.handlers.find(message)
        is_call = registration is not None and not registration.transaction
        is_recovered = row.is_recovered and self._takeovers.may_have_started(row)
        if running_in(row.entry):
            is_recovered = True  # its worker has stopped extending it
        elif row.entry.wait_reason in {"locked", "peer"}:  # perhaps under an earlier owner
            self._database.locks.note_locked(message.id)
        leased = None
        if is_call:
            seconds_left = partial(self.handovers.seconds_left, row)
            leased = LeasedRow(row, seconds_left, self._ahead.next_rows)
        return Attempt(
            message,
            registration,
            row.entry.attempts + 1,
            admission,
            is_recovered,
            after_crash=is_recovered,
            leased=leased,
            backlog=backlog,
        )

    async def _record_again(
        self, row: Row, outcome: Outcome | Unavailable, admission: Admission, backlog: Backlog
    ) -> Outcome | Unavailable:
        """Keep the lane for a while if a call cannot be recorded: a peer would call again."""
        failed_at = time.monotonic()
        failures = 0
        while self._may_record(row, outcome, failed_at):
            if isinstance(outcome, Unavailable):
                self._pause_once(outcome.reason)
            failures += 1
            delay = self._consumer.probe.delay(failures).total_seconds()
            await asyncio.sleep(min(delay, stalled_after(self._consumer)))
            attempt = self._new_attempt(row, admission, backlog)
            outcome = await self._outcomes.of(row, attempt, await self._attempts.run(attempt))
        return outcome

    def _may_record(self, row: Row, outcome: Outcome | Unavailable, failed_at: float) -> bool:
        if not self._attempts.calls.awaits_record(row):
            return False
        if row.is_forgotten or not (row.handover or self.leases.is_current(row.lane)):
            return False
        if isinstance(outcome, Retry) and outcome.wait_reason == "lease_lost":
            return False
        return self._may_try_again(failed_at)

    def _may_try_again(self, failed_at: float) -> bool:
        leases = 1 / 3 if self._database.stopping else _RECORD_LEASES
        return time.monotonic() - failed_at <= leases * self._consumer.lease.total_seconds()

    def _count_waiting(self) -> int:
        """Return how many messages could start at once, each in a transaction of its own."""
        return len(self._ahead.ready) if self._limiter is None and self._consumer.batch == 1 else 0

    @contextmanager
    def _extra_task(self, row: Row) -> Iterator[None]:
        """Let other messages run while a crash suspect waits."""
        has_passed = self._may_be_passed(row) and self._ahead.pass_turn(row.key)
        self._max_tasks += 1
        self._start_tasks()
        try:
            yield
        finally:
            self._max_tasks -= 1
            row.has_lost_turn |= has_passed

    def _may_be_passed(self, row: Row) -> bool:
        return row.entry.message.key is not None or not orders_keyless(self._consumer)

    async def _take_token(self, limiter: RateLimiter, has_message: bool) -> bool:
        def demand() -> int:
            if not self._may_take():
                return 0
            free_slots = max(self._slot_count - len(self._ahead.running), 1)
            return min(len(self._ahead.ready) + has_message, free_slots)

        try:
            return await limiter.acquire(demand)
        except Exception as error:
            self._pause_once(f"cannot apply its rate limit: {reason_of(error)}")
            return False

    def _give_back(self, rows: Sequence[Row], outcome: Unavailable) -> None:
        """Leave the rows to a later read, without counting an attempt."""
        if outcome is not NOT_ADMITTED:
            self._pause_once(outcome.reason)
            if self._may_be_passed(rows[0]):
                self._paused_at[rows[0].key] = time.monotonic()
        for row in rows:
            self._abort(row)

    def _abort(self, row: Row) -> None:
        if row.is_running:
            self._ahead.abort(row.key)
            self._settle_now()

    def _finish(self, rows: Sequence[Row], outcome: Outcome) -> None:
        for row in rows:
            if row.is_forgotten:
                self._abort(row)
            elif row.is_running:
                self._ahead.finish(row, outcome)
        if outcome is HANDLED and self.outage.failures and not self.outage.active:
            self.outage.confirmed()
            self._paused_at.clear()
        was_retry = rows[0].entry.error is not None  # its settle frees the held rows of its key
        more_will_finish = self._ahead.queued > len(self._ahead.early) or self._ahead.running
        if outcome is not HANDLED or was_retry:
            self._settle_now()
        elif not more_will_finish:
            self._settle_successes()
        elif self._settle_timer is None:
            loop = asyncio.get_running_loop()
            self._settle_timer = loop.call_later(SETTLE_DELAY, self._settle_successes)

    # Settle

    def _settle_now(self) -> None:
        """Settle in the next round, and start that round; it reads all lanes."""
        self._settle_successes()
        self.wakeup.set()

    def _settle_successes(self) -> None:
        """Like `_settle_now`, but no rows were dropped, so the round needs no further lanes."""
        self._settle_at = min(self._settle_at, time.monotonic())
        self._settle_overdue_at = min(self._settle_overdue_at, self._settle_at + _MAX_SETTLE_LAG)
        self.wakeup.set_for(frozenset())

    async def _settle_finished(self) -> None:
        """Settle all finished rows; after an error the settle stays due."""
        if self._settle_timer is not None:
            self._settle_timer.cancel()
        self._settle_timer = None
        self._settle_at = math.inf
        self._drop_rows_of_lost_lanes()
        finished = self._ahead.finished.copy()  # handlers add to it during the write
        try:
            if finished:
                await self._write_outcomes(finished)
        except (OtherServerError, CommitsLostError) as error:
            self._note_refusal(error)
            return
        self._settle_overdue_at = self._settle_at + _MAX_SETTLE_LAG
        if finished:
            self._reads.adapt_size(len(finished))

    async def _settle_handed_over(self, row: Row, result: Outcome | Unavailable) -> None:
        """Settle the row alone; if that keeps failing, it becomes due and runs again."""
        outcome = INTERRUPTED if isinstance(result, Unavailable) else result
        if isinstance(result, Unavailable) and result is not NOT_ADMITTED:
            self._pause_once(result.reason)
        failed_at = time.monotonic()
        is_settled = False
        while True:
            try:
                async with self._store_lock:
                    is_settled = await self.handovers.settle(row, outcome)
                break
            except (OtherServerError, CommitsLostError) as error:
                self._note_refusal(error)
            except StoreError:
                pass  # the lease reports the outage
            if not self._may_try_again(failed_at):
                break
            await asyncio.sleep(self._running.tick)
        self.handovers.remove(row)
        self._abort(row)
        if not is_settled:
            self.observers.emit(events.SettleRefused(route=self.route.name, entries=(row.entry,)))
        else:
            self._report(row, outcome)
        self.sweeper.restart()  # frees the key's held rows, if the lane is still ours
        self.wakeup.set()

    def _note_refusal(self, error: OtherServerError | CommitsLostError) -> None:
        self._database.fence.note_refusal(error)
        self._forget_rows()
        self.pause(error.reason)

    def _drop_rows_of_lost_lanes(self) -> None:
        """Another owner may have settled them, and an operator may have replayed them since."""
        lanes = {row.lane for row in self._ahead.finished}
        lost_lanes = {lane for lane in lanes if not self.leases.is_current(lane)}
        if lost_lanes:
            lost = [row for row in self._ahead.finished if row.lane in lost_lanes]
            self._ahead.remove(lost)
            entries = tuple(row.entry for row in lost)
            self.observers.emit(events.SettleRefused(route=self.route.name, entries=entries))

    async def _write_outcomes(self, finished: dict[Row, Outcome]) -> None:
        lanes = {row.lane.number: row.lane for row in finished}.values()
        fence = self._database.fence
        settled = [
            fence.handled(row.entry) if outcome is HANDLED else Settled(row.entry, outcome)
            for row, outcome in finished.items()
        ]
        try:
            done = await self.settle(sorted(lanes), settled, keep=self.options.keep_sent)
        except BaseException:
            self._ahead.remove(row for row in finished if not may_settle_again(finished[row]))
            self._settle_now()
            raise
        self._ahead.remove(finished)
        for row, outcome in finished.items():
            if outcome is not HANDLED and row.entry.seq in done:
                self._report(row, outcome)

    def _report(self, row: Row, outcome: Outcome) -> None:
        if isinstance(outcome, Dead):
            self._outcomes.report_dead(row, outcome)
        elif isinstance(outcome, Retry):
            self.report_failure(row.entry, outcome)
            if outcome.wait_reason == "version":
                self._versions.on_stored(row.entry.message)
        else:
            self._identities.report_dropped(row.entry)
