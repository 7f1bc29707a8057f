"""Find what has limited a consumer's rate in the last seconds, for its heartbeat."""

import time
from collections import Counter, deque
from typing import NamedTuple

from postroom.consumer.attempts.stats import Success, Totals
from postroom.consumer.concurrency import slot_count
from postroom.consumer.handler_functions import is_async
from postroom.consumer.options import ConsumerOptions
from postroom.store.workers import Bottleneck

_WINDOW = 10.0
_MIN_WINDOW = 3.0
"""Seconds of continuous work from which the figures count."""
_BUSY = 0.6
"""The utilization from which slots, a key or a write lock count as saturated."""
_BUSY_CPU = 0.75
_QUICK_HANDLER = 0.025
_QUICK_CPU = 0.006
"""With more seconds of CPU time for a message, its transaction is the smaller part."""
_BLOCKED_LOOP = 0.008
_FREQUENT_CONFLICTS = 0.3
"""Per second; PostgreSQL takes a second to detect each deadlock."""
_MIN_REPEATS = 3
_MIN_KEY_SHARE = 0.1


class Usage(NamedTuple):
    """Averages over the window."""

    rate: float
    """Messages that succeeded per second."""
    attempts: float
    """Attempts in progress, including their waits for a connection and their commits."""
    connecting: float
    """Attempts that have not reached their handler."""
    handlers: float
    """Handlers in progress."""
    cores: float
    """The CPU usage of the whole process."""
    batch_conflicts: float = 0
    """Batches per second that a deadlock or a serialization failure rolled back."""
    loop_lag: float = 0
    """The median delay of a timer, in seconds."""


class UsageWindow:
    """The recent totals of a consumer, since it was last idle."""

    def __init__(self) -> None:
        self._samples: deque[Totals] = deque()
        self._loop_lags: deque[float] = deque(maxlen=7)

    def add(self, totals: Totals, *, loop_lag: float) -> None:
        """Add the current totals."""
        self._loop_lags.append(loop_lag)
        samples = self._samples
        if samples and totals.attempt_seconds == samples[-1].attempt_seconds:
            samples.clear()
        samples.append(totals)
        while len(samples) > 1 and totals.at - samples[1].at >= _WINDOW:
            samples.popleft()

    def usage(self) -> Usage | None:
        """Return None if the consumer is idle, has just begun, or mostly fails."""
        if not self._samples:
            return None
        first = self._samples[0]
        last = self._samples[-1]
        seconds = last.at - first.at
        succeeded = last.succeeded - first.succeeded
        if seconds < _MIN_WINDOW or last.failed - first.failed > succeeded:
            return None
        return Usage(
            rate=succeeded / seconds,
            attempts=(last.attempt_seconds - first.attempt_seconds) / seconds,
            connecting=(last.connecting_seconds - first.connecting_seconds) / seconds,
            handlers=(last.handler_seconds - first.handler_seconds) / seconds,
            cores=(last.cpu_seconds - first.cpu_seconds) / seconds,
            batch_conflicts=(last.batch_conflicts - first.batch_conflicts) / seconds,
            loop_lag=sorted(self._loop_lags)[len(self._loop_lags) // 2],
        )


def find_bottleneck(  # noqa: PLR0911 - one for each bottleneck
    usage: Usage, recent: deque[Success], options: ConsumerOptions
) -> Bottleneck | None:
    """Return what is saturated, given the last successes; None if nothing is, or handlers hang."""
    if usage.batch_conflicts >= _FREQUENT_CONFLICTS:
        return "deadlocks"
    if not _makes_progress(recent, options.batch):
        return None
    has_transactions = 2 * sum(success.has_transaction for success in recent) > len(recent)
    slots = options.concurrency or (1 if has_transactions else slot_count(options))
    is_full = usage.attempts >= _BUSY * slots
    # A batch takes several messages of a key even if there are many keys.
    has_full_batches = is_full and options.batch > 1
    key_share = 0 if has_full_batches else _hot_key_share(recent, slots)
    is_key_busy = usage.attempts * key_share >= _BUSY / 2
    is_cpu_busy = usage.cores >= _BUSY_CPU
    if not is_full and (options.rate_limit or not (is_key_busy or is_cpu_busy)):
        return None

    has_one_writer = has_transactions and options.store.name == "sqlite"
    is_serial = has_one_writer or is_key_busy
    has_spare_capacity = not (is_serial or is_cpu_busy)
    if has_spare_capacity and _blocks_loop(usage, options):
        return "event_loop"
    if has_spare_capacity and has_transactions and _waits_for_pool(usage, options.batch):
        return "connections"
    if has_transactions and _gains_from_batches(usage, options, is_serial=is_serial):
        return "transactions"
    if has_one_writer:
        return None if is_cpu_busy else "write_lock"
    if is_key_busy:
        return "key"
    return "cpu" if is_cpu_busy else "concurrency"


def _makes_progress(recent: deque[Success], batch: int) -> bool:
    if not recent:
        return False
    last = recent[-1]
    return time.monotonic() - last.at <= max(2 * last.seconds * batch, _MIN_WINDOW)


def _blocks_loop(usage: Usage, options: ConsumerOptions) -> bool:
    is_late = usage.loop_lag >= _BLOCKED_LOOP
    return is_late and usage.handlers >= _BUSY and any(map(is_async, options.handlers))


def _waits_for_pool(usage: Usage, batch: int) -> bool:
    """A slow database would delay the commits as much as the starts."""
    committing = 0 if batch > 1 else usage.attempts - usage.connecting - usage.handlers
    return usage.connecting > max(usage.attempts / 2, 4 * committing)


def _gains_from_batches(usage: Usage, options: ConsumerOptions, *, is_serial: bool) -> bool:
    """Return whether the handlers' own time, which batches leave, allows twice the rate."""
    if options.batch > 1 or options.versions is not None:
        return False
    parallel = 1 if is_serial else options.concurrency or 1
    is_quick = usage.handlers < min(usage.rate * _QUICK_HANDLER, parallel / 2)
    return is_quick and usage.cores < usage.rate * _QUICK_CPU


def _hot_key_share(recent: deque[Success], concurrency: int) -> float:
    """Return the share of the most frequent key, if it would leave one more slot unused."""
    counts = Counter(success.key for success in recent if success.key is not None)
    repeats = max(counts.values(), default=0)
    share = repeats / len(recent)
    is_hot = repeats >= _MIN_REPEATS and share > max(1 / (concurrency + 0.5), _MIN_KEY_SHARE)
    return share if is_hot else 0
