"""Admit stored messages to their handlers: a free slot takes the next key."""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from functools import partial

from postroom._internal.load import Load
from postroom.consumer.attempts.admission import NOT_ADMITTED, Claim, Slot
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.failures import LeaseLostError, reason_of
from postroom.consumer.rate_limit import RateLimit, RateLimiter
from postroom.consumer.result import Split, Unavailable
from postroom.consumer.stored.admission import StoredAdmission
from postroom.consumer.stored.attempts import HANDLED, StoredAttempts
from postroom.consumer.stored.read_ahead import ReadAhead, Row
from postroom.consumer.stored.reading import Reader
from postroom.consumer.stored.settling import Settler
from postroom.consumer.transactions.commit_check import Backlog
from postroom.outcome import Outcome, Retry
from postroom.relay.plan import EXPIRED
from postroom.relay.route_worker import RouteWorker
from postroom.store import TokenBuckets

_EXPIRY_GRACE = timedelta(seconds=1)
"""How long after its expiry a message that was taken in time may start.

In a backlog, each message that is taken is about to expire, so a strict check would run none.
"""
_MAX_CONFIRMING = 32
"""Additional tasks, because one that waits for the lookup of its commit holds no slot."""
_RECORD_LEASES = 4
"""For how many leases a process keeps a lane while it cannot record a call."""


class Runners:
    """Tasks that take rows from the `ReadAhead`, attempt them, and return their outcomes to it."""

    def __init__(
        self,
        worker: RouteWorker,
        parts: SharedParts,
        ahead: ReadAhead,
        *,
        attempts: StoredAttempts,
        reader: Reader,
        settler: Settler,
    ) -> None:
        options = parts.options
        self.tasks: set[asyncio.Task[None]] = set()
        self.limiter: RateLimiter | None = None
        if isinstance(options.rate_limit, RateLimit) and isinstance(worker.store, TokenBuckets):
            self.limiter = RateLimiter(worker.store, options.name, options.rate_limit)
        self._worker = worker
        self._parts = parts
        self._options = options
        self._ahead = ahead
        self._attempts = attempts
        self._reader = reader
        self._settler = settler
        # The slots are first come, first served, and many deliveries may be waiting for them.
        competes = options.broker is not None and options.mode != "store-first"
        self._max_tasks = options.concurrency * (8 if competes else 1)

    @property
    def is_paused(self) -> bool:
        """Whether a stop, an outage or an operator keeps handlers from starting."""
        database = self._parts.database
        return database.stopping or self._worker.outage.active or database.pause.current is not None

    @property
    def load(self) -> Load:
        """Whether another stored message could start here soon."""
        if not self._parts.slots.locked():
            return Load.AVAILABLE
        starts = [since for since, _ in self._ahead.running.values()]
        starts += [job.started for job in self._parts.active.jobs if not job.postponed]
        slow_before = time.monotonic() - self._worker.options.renewal.total_seconds()
        # A slot without a start waits for a token, as it would in any other process.
        is_stalled = len(starts) >= self._options.concurrency and max(starts) < slow_before
        return Load.STALLED if is_stalled else Load.BUSY

    def start(self) -> None:
        """Start a task for each key that is ready, up to the limit."""
        if self._may_start():
            room = self._max_tasks - len(self.tasks)
            if self._parts.database.executor.must_confirm:
                room += _MAX_CONFIRMING
            for _ in range(min(len(self._ahead.ready), room)):
                self.tasks.add(self._parts.active.start(self._run()))

    def _may_start(self) -> bool:
        return not self.is_paused and not self._settler.is_overdue

    def _pause(self, reason: str) -> None:
        # All running handlers meet the same outage, which must lengthen the backoff only once.
        if not self.is_paused:
            self._worker.pause(reason)

    async def _run(self) -> None:
        admission = StoredAdmission(
            slots=self._parts.slots,
            slot=Slot(self._parts.slots),
            limiter=self.limiter,
            acquire_token=self._take_token,
            extra_runner=self._extra_runner,
        )
        try:
            while self._ahead.ready and self._may_start():
                async with admission.slot:
                    if not self._may_start():
                        break
                    if not await admission.take_token():
                        break
                    rows = self._ahead.take(self._options.batch, self._may_share_batch)
                    self._reader.wake_if_low()
                    await self._handle(rows, admission)
                    admission.return_token()
        finally:
            self.tasks.discard(asyncio.current_task())

    @contextmanager
    def _extra_runner(self) -> Iterator[None]:
        self._max_tasks += 1
        self.start()
        try:
            yield
        finally:
            self._max_tasks -= 1

    async def _take_token(self, limiter: RateLimiter, has_message: bool) -> bool:
        def demand() -> int:
            if not self._may_start():
                return 0
            free_slots = max(self._options.concurrency - len(self._ahead.running), 1)
            return min(len(self._ahead.ready) + has_message, free_slots)

        try:
            return await limiter.acquire(demand)
        except Exception as error:
            self._pause(f"cannot apply its rate limit: {reason_of(error)}")
            return False

    def _may_share_batch(self, row: Row) -> bool:
        is_being_delivered = row.entry.message.id in self._parts.active.stored
        return self._attempts.may_share_batch(row.entry) and not is_being_delivered

    async def _handle(self, rows: list[Row], admission: StoredAdmission) -> None:
        """Handle the rows in one transaction; if it fails, split them around the one at fault."""
        batches = deque([rows])
        while batches:
            batch = self._runnable(batches.popleft())
            if not batch:
                continue
            try:
                result = await self._attempt(batch, admission)
            except Exception as error:
                result = Unavailable(reason_of(error))
            if isinstance(result, Split):
                batches.extendleft(reversed(result.of(batch)))
            elif isinstance(result, Unavailable):
                if result is not NOT_ADMITTED:
                    self._pause(result.reason)
                for row in batch:
                    self._abort(row)
            else:
                self._finish(batch, result)
                if len(rows) > 1:  # many keys may have become ready
                    self.start()

    def _runnable(self, rows: list[Row]) -> list[Row]:
        """Return the rows that may start now; the next read decides about the others."""
        for row in rows:
            expiry = row.entry.message.expires_at
            if self.is_paused or row.is_forgotten or not self._worker.leases.owns(row.lane):
                self._abort(row)
            elif expiry and expiry <= self._worker.sweeper.now():
                self._finish([row], EXPIRED)
        rows = [row for row in rows if self._ahead.is_running(row)]
        if self._parts.active.stored and len(rows) == 1 and self._leave_to_delivery(rows[0]):
            return []
        return rows

    def _leave_to_delivery(self, row: Row) -> bool:
        """If the row was stored while its delivery is still handled, wait without a slot."""
        delivery_task = self._parts.active.stored.get(row.entry.message.id)
        _, taken = self._ahead.running[row.key]
        if delivery_task is None or len(taken) > 1:
            return False
        delivery_task.add_done_callback(lambda _: self._abort(row))
        return True

    def _attempt(
        self, rows: list[Row], admission: StoredAdmission
    ) -> Awaitable[Outcome | Unavailable | Split]:
        admission.is_open = partial(self._may_still_start, rows)
        if len(rows) > 1:
            return self._attempts.attempt_batch(rows, admission)
        if self._options.handlers.is_call(rows[0].entry.message):
            return self._call(rows[0], admission)
        backlog = Backlog(self._waiting, admission.slot.free)
        return self._attempts.attempt(rows[0], admission, backlog=backlog)

    def _waiting(self) -> int:
        """Return how many messages could start at once, each in a transaction of its own."""
        return len(self._ahead.ready) if self.limiter is None and self._options.batch == 1 else 0

    def _may_still_start(self, rows: Sequence[Row]) -> bool:
        for row in rows:
            expiry = row.entry.message.expires_at
            if expiry and expiry <= self._worker.sweeper.now() - _EXPIRY_GRACE:
                return False
            if row.is_forgotten or not self._worker.leases.is_current(row.lane):
                return False
        return not self.is_paused

    async def _call(self, row: Row, admission: StoredAdmission) -> Outcome | Unavailable:
        """Keep the lane for a while if the result cannot be recorded: a peer would call again."""
        claim = Claim(
            seq=row.entry.seq,
            lane=row.lane,
            remaining=partial(self._worker.leases.granted_for, row.lane),
            is_forgotten=lambda: row.is_forgotten,
        )
        result = await self._attempts.attempt(row, admission, claim)
        failed_at = time.monotonic()
        failures = 0
        while self._attempts.is_unrecorded(row.entry) and self._may_record(row, result, failed_at):
            if isinstance(result, Unavailable):
                self._pause(result.reason)
            failures += 1
            delay = self._options.probe.delay(failures).total_seconds()
            await asyncio.sleep(min(delay, self._options.stalled_after))
            result = await self._attempts.attempt(row, admission, claim)
        return result

    def _may_record(self, row: Row, result: Outcome | Unavailable, failed_at: float) -> bool:
        if row.is_forgotten or not self._worker.leases.is_current(row.lane):
            return False
        if isinstance(result, Retry) and result.error == LeaseLostError().reason:
            return False
        leases = 1 / 3 if self._parts.database.stopping else _RECORD_LEASES
        return time.monotonic() - failed_at <= leases * self._options.lease.total_seconds()

    def _abort(self, row: Row) -> None:
        if self._ahead.is_running(row):
            self._ahead.abort(row.key)
            self._settler.request_now()

    def _finish(self, rows: Sequence[Row], outcome: Outcome) -> None:
        for row in rows:
            if row.is_forgotten:
                self._abort(row)
            elif self._ahead.is_running(row):
                self._ahead.finish(row, outcome)
        if outcome is HANDLED and not self._worker.outage.active:
            self._worker.outage.confirmed()
        was_retry = rows[0].entry.error is not None  # its settle releases the held rows of its key
        more_will_finish = self._ahead.queued or self._ahead.running
        if outcome is HANDLED and more_will_finish and not was_retry:
            self._settler.request_soon()
        else:
            self._settler.request_now()
