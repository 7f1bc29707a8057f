"""Keep a handler whose every attempt reaches its time limit to half of the slots.

The evidence is in the workers' heartbeats, because each such attempt may end its process.

The restriction ends when an attempt succeeds. Each attempt that reaches its limit also has 60 times
the usual retry delay, but at most five minutes or the retry policy's maximum, whichever is lower.
"""

import math
from collections import Counter
from datetime import datetime, timedelta

from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.attempts.stats import moments
from postroom.consumer.concurrency import slot_count
from postroom.consumer.failures import TimeLimitError
from postroom.store.outcome import Retry

_POSTPONED = "it waits for a slot, because its handler keeps exceeding its time limit"
_SPACING, _MAX_SPREAD = timedelta(milliseconds=50), timedelta(minutes=5)
"""Postponed rows keep their place, so they must return more slowly than they are passed."""
_REMEMBERED = timedelta(minutes=15)
"""For how long a failure counts, beyond the time limit of the next attempt."""


class HungHandlers:
    """Postpones the messages of such a handler, so that those behind them are read."""

    def __init__(self, parts: SharedParts) -> None:
        options = parts.options
        self._lease = options.lease
        self._heartbeats = parts.peers
        self._running = parts.running
        self._max_slots = max(slot_count(options) // 2, 1)
        self.may_exist = bool(parts.stopper.limits) and len(options.handlers.names()) > 1
        """Whether a handler has a time limit, and another could use its slots."""
        self._postponed = Counter[str]()

    async def postponement(self, attempt: Attempt, now: datetime) -> Retry | None:
        """Return the outcome of an attempt that must not start; it counts no attempt."""
        kind, limit = attempt.message.type, self._running.time_limit(attempt)
        if not (self._running.are_recorded and math.isfinite(limit)):
            return None
        if sum(other.message.type == kind for other in self._running.attempts) < self._max_slots:
            return None
        if not await self._hangs(kind, timedelta(seconds=limit), now):
            del self._postponed[kind]
            return None
        self._postponed[kind] += 1
        delay = 2 * self._lease + min(self._postponed[kind] * _SPACING, _MAX_SPREAD)
        return Retry(delay=delay, error=_POSTPONED, attempted=False)

    async def _hangs(self, kind: str, limit: timedelta, now: datetime) -> bool:
        """Return whether several attempts have failed, and none has succeeded beside the last."""
        own = self._running.stats
        peers = [worker for worker in await self._heartbeats.read() if worker.name != own.worker]
        recorded = [stats for worker in peers for stats in worker.handlers if stats.type == kind]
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
