"""Keep a handler whose every attempt reaches its time limit to half of the slots.

The evidence is in the workers' heartbeats, because each such attempt may end its process.
"""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import cast

from postroom.abilities.workers import HandlerStats, RecordsWorkers
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.attempts.stats import moments
from postroom.consumer.failures import TimeLimitError
from postroom.errors import StoreError
from postroom.outcome import Retry

_POSTPONED = "it waits for a slot, because its handler keeps exceeding its time limit"
_SPACING, _MAX_SPREAD = timedelta(milliseconds=50), timedelta(minutes=5)
"""Postponed rows keep their place, so they must return more slowly than they are passed."""
_REMEMBERED = timedelta(minutes=15)
"""For how long a failure counts, beyond the time limit of the next attempt."""


class HungHandlers:
    """Postpones the messages of such a handler, so that those behind them are read."""

    def __init__(self, parts: SharedParts) -> None:
        options = parts.options
        self._consumer = options.name
        self._lease = options.lease
        self._store = cast("RecordsWorkers", options.store)
        self._running = parts.attempts.running
        self._max_slots = max(options.concurrency // 2, 1)
        self.may_exist = bool(self._running.limits) and len(options.handlers.names()) > 1
        """Whether a handler has a time limit, and another could use its slots."""
        self._stats: Sequence[HandlerStats] = ()
        """Those of the other workers."""
        self._postponed = Counter[str]()
        self._read_at = -math.inf
        self._reading = asyncio.Lock()

    async def postponement(self, attempt: Attempt, now: datetime) -> Retry | None:
        """Return the outcome of an attempt that must not start; it counts no attempt."""
        kind, limit = attempt.message.type, self._running.time_limit(attempt)
        if not (self._running.are_recorded and math.isfinite(limit)):
            return None
        if sum(other.message.type == kind for other in self._running.attempts) < self._max_slots:
            return None
        await self._read()
        if not self._hangs(kind, timedelta(seconds=limit), now):
            del self._postponed[kind]
            return None
        self._postponed[kind] += 1
        delay = 2 * self._lease + min(self._postponed[kind] * _SPACING, _MAX_SPREAD)
        return Retry(delay=delay, error=_POSTPONED, attempted=False)

    def _hangs(self, kind: str, limit: timedelta, now: datetime) -> bool:
        """Return whether several attempts have failed, and none has succeeded beside the last."""
        recorded = [stats for stats in self._stats if stats.type == kind]
        own = self._running.stats
        errors = (own.last_error(kind), *(stats.last_error for stats in recorded))
        if TimeLimitError.__name__ not in errors:
            return False
        recorded += (stats for stats in own.handlers(moments(now)) if stats.type == kind)
        failures = [
            (stats.last_failure_at, stats.last_error) for stats in recorded if stats.last_failure_at
        ]
        failed_at, error = max(failures, default=(now, ""))
        if error != TimeLimitError.__name__ or now - failed_at > limit + _REMEMBERED:
            return False
        successes = (stats.last_success_at for stats in recorded if stats.last_success_at)
        has_succeeded = any(succeeded_at > failed_at - limit for succeeded_at in successes)
        return not has_succeeded and sum(stats.failed for stats in recorded) > self._max_slots

    async def _read(self) -> None:
        async with self._reading:
            if time.monotonic() - self._read_at > self._lease.total_seconds() / 3:
                with suppress(StoreError):  # the attempt reports an outage
                    workers = await self._store.workers()
                    self._stats = [
                        stats
                        for worker in workers
                        if worker.consumer == self._consumer
                        and worker.name != self._running.stats.worker
                        for stats in worker.handlers
                    ]
                self._read_at = time.monotonic()
