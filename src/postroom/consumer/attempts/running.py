"""The record of the attempts that are running.

A batch is listed under the message whose handler is running; for an `on_batch` handler, that is the
first of its list. If that handler is stopped, the batch's other messages are retried one by one.
Cancelling one of those does not stop the handler, and takes effect only when it has returned.

A long attempt within its time limit raises no alarm, except for a transaction on SQLite, during
which nothing else can write.
"""

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from weakref import WeakSet

from postroom._internal.clock import aligned
from postroom.broker import Delivery, SubscriptionFacts
from postroom.connections.idle import IDLE_SECONDS, handler_pools
from postroom.consumer.attempts.pausing import PausingMessages
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.stats import AttemptStats, Totals
from postroom.consumer.attempts.turns import process_turns
from postroom.consumer.derived import stalled_after
from postroom.consumer.options import ConsumerOptions
from postroom.policies.long_attempts import LONG, RunningHandler
from postroom.process.handler_work import work_of
from postroom.process.replacement import has_standby, owns_process

PATIENCE = 900.0
"""Seconds for which a replacement that would interrupt long attempts is put off."""
_in_process: WeakSet[RunningAttempts] = WeakSet()


@dataclass(slots=True)
class _Durations:
    """The seconds of many attempts."""

    total: float = 0
    connecting: float = 0
    in_handlers: float = 0

    def add(self, attempt: Attempt, began: float, now: float) -> None:
        self.total += now - began
        if attempt.started > now:
            self.connecting += now - began
            return
        self.connecting += (attempt.connected if attempt.batch else attempt.started) - began
        has_returned = attempt.started <= attempt.returned < now
        self.in_handlers += (attempt.returned if has_returned else now) - attempt.started


class RunningAttempts:
    """The attempts of one consumer, from their admission to their outcome."""

    def __init__(self, options: ConsumerOptions, stats: AttemptStats) -> None:
        self._options = options
        self.stats = stats
        """Counts those that have ended."""
        self.pausing = PausingMessages()
        self.attempts: dict[Attempt, float] = {}
        """When each began, which includes its waits for a turn, a connection or a lock."""
        self.long_after = min(stalled_after(options), LONG)
        """Seconds after which an attempt is listed, and other keys stop waiting for it."""
        self.are_recorded = False
        """Whether the store is usable for heartbeats."""
        self.is_stopping = False
        self.deliveries: object = None
        """What the current subscription iterates over."""
        self.held: Callable[[], Sequence[Delivery]] = tuple
        """Returns the unfinished deliveries of the current subscription."""
        self.tick = max(min(options.lease.total_seconds() / 15, 1), 0.05)
        """Seconds between two looks at the attempts."""
        self.turns = process_turns()
        """Shared by the consumers of one process."""
        self._ended = _Durations()
        _in_process.add(self)

    @property
    def is_standing_by(self) -> bool:
        """Whether the subscription waits for another consumer to leave an existing queue."""
        return SubscriptionFacts(self.deliveries).is_standing_by

    def begin(self, attempt: Attempt) -> None:
        """Add the attempt; `end` must follow."""
        self.attempts[attempt] = time.monotonic()

    def end(self, attempt: Attempt) -> None:
        """Remove the attempt, and count it if its handler was called."""
        now = handler_pools.used_at = time.monotonic()
        self._ended.add(attempt, self.attempts.pop(attempt), now)
        if attempt.scope is not None and not attempt.batch:
            self.stats.add_attempt(attempt)
        if attempt.error is not None or self.pausing.by_id:
            self.pausing.add(attempt, self.stats.succeeded)

    def totals(self) -> Totals:
        """Return the work so far."""
        now = time.monotonic()
        durations = replace(self._ended)
        for attempt, began in self.attempts.items():
            durations.add(attempt, began, now)
        return Totals(
            at=now,
            succeeded=self.stats.succeeded,
            failed=self.stats.failed,
            batch_conflicts=self.stats.batch_conflicts,
            attempt_seconds=durations.total,
            connecting_seconds=durations.connecting,
            handler_seconds=durations.in_handlers,
            cpu_seconds=time.process_time(),
        )

    def long(self) -> list[Attempt]:
        """Return the attempts to record and to hand over; during a stop, all but the quick ones."""
        before = time.monotonic() - (self.tick / 2 if self.is_stopping else self.long_after)
        return [attempt for attempt in self.attempts.copy() if attempt.started < before]

    def stalled(self) -> list[Attempt]:
        """Return the attempts that have held their keys for long, also before their handlers."""
        before = time.monotonic() - self.long_after
        return [attempt for attempt, began in self.attempts.items() if began < before]

    def stalled_by_id(self) -> dict[str, Attempt]:
        """Return `stalled` by message id; a batch is listed for each of its messages."""
        return {
            message.id: attempt
            for attempt in self.stalled()
            for message in attempt.batch or [attempt.message]
        }

    def handlers(self, now: float) -> list[RunningHandler]:
        """Return the handlers that have been called, oldest first; any thread may ask."""
        return [
            RunningHandler(
                name=attempt.registration.name,
                message=attempt.message,
                seconds=now - attempt.started,
                is_long=now - attempt.started > self.long_after,
                limit=self.limit(attempt),
                progress_at=attempt.scope.progress_at if attempt.scope else None,
            )
            for attempt in sorted(self.attempts.copy(), key=lambda attempt: attempt.started)
            if attempt.registration is not None and attempt.started < math.inf
        ]

    def limit(self, attempt: Attempt) -> float | None:
        """Return the lower of the attempt's `timeout` and its `time_limit`, in seconds."""
        timeout = (attempt.registration and attempt.registration.timeout) or self._options.timeout
        limit = self.time_limit(attempt)
        if timeout is not None:
            limit = min(limit, timeout.total_seconds())
        return limit if math.isfinite(limit) else None

    def time_limit(self, attempt: Attempt) -> float:
        """Return the seconds after which the attempt's handler is ended."""
        registration = attempt.registration
        limit = (registration and registration.time_limit) or self._options.time_limit
        return math.inf if limit is None else limit.total_seconds()

    async def release_idle_connections(self) -> None:
        """In a worker process, free the handlers' connections whenever no consumer has work."""
        while owns_process():
            await asyncio.sleep(aligned(IDLE_SECONDS * 2 / 3))
            if not any(running.attempts for running in _in_process):
                await handler_pools.release()

    def process_has_long_attempts(self, since: float) -> bool:
        """Also count an attempt that began soon after the hang at `since`: it may become long."""
        before = max(since + LONG, time.monotonic() - self.long_after)
        long = (attempt for attempt in self.of_process() if attempt.started < before)
        # One with untracked programs waits for the replacement.
        return any(not (one.scope and work_of(one.scope.await_check).untracked) for one in long)

    def of_process(self) -> list[Attempt]:
        """Return the attempts of all consumers in this process."""
        consumers = (running for running in _in_process if running.turns is self.turns)
        return [attempt for running in consumers for attempt in running.attempts]


def should_postpone_replacement(since: float) -> bool:
    """Return whether to keep working, because no new process would while a long attempt drains."""
    if has_standby() or time.monotonic() - since > PATIENCE:
        return False
    return any(running.long() for running in _in_process)
