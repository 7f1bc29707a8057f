"""Retry a whole transaction after a conflict with another transaction."""

import time
from collections.abc import Awaitable, Callable
from datetime import timedelta

from postroom._internal.clock import Clock, SystemClock
from postroom.connections.failures.outages import conflict
from postroom.policies.retry import Backoff

_MAX_TRIES = 8
_TIME_LIMIT = timedelta(seconds=3)
"""Time limit for retries. Each try may wait for a lock timeout; such conflicts are not brief."""
_BACKOFF = Backoff(
    initial=timedelta(milliseconds=5), maximum=timedelta(milliseconds=500), jitter=0.9
)


def conflict_delay(error: BaseException, tries: int, seconds: float) -> float | None:
    """Return the seconds to wait after so many tries and so long; None for no further try."""
    if not isinstance(error, Exception) or not conflict(error):
        return None
    if seconds >= _TIME_LIMIT.total_seconds() or tries >= _MAX_TRIES:
        return None
    return _BACKOFF.delay(tries).total_seconds()


async def persistently_async[R](work: Callable[[], Awaitable[R]], clock: Clock) -> R:
    """Run `work` and return its result, retrying it after a transaction conflict.

    It runs at most eight times, and is not retried after three seconds; the last error is raised. A
    deadlock or serialization failure is transient and not the message's fault, so it does not count
    as an attempt. The delays are mostly jitter, so that the same transactions do not collide again.
    """
    tries, began = 0, clock.elapsed()
    while True:
        try:
            return await work()
        except Exception as error:
            tries += 1
            pause = conflict_delay(error, tries, clock.elapsed() - began)
            if pause is None:
                raise
        await clock.sleep(pause)


def persistently[R](work: Callable[[], R], sleep: Callable[[float], object] = time.sleep) -> R:
    """Run `work`, retrying it after a transaction conflict, as `persistently_async` does."""
    clock = SystemClock()
    tries, began = 0, clock.elapsed()
    while True:
        try:
            return work()
        except Exception as error:
            tries += 1
            pause = conflict_delay(error, tries, clock.elapsed() - began)
            if pause is None:
                raise
        sleep(pause)
