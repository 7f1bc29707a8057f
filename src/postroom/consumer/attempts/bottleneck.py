"""Find what has limited a consumer's rate in the last seconds, for its heartbeat."""

import time
from collections import Counter, deque
from typing import NamedTuple

from postroom.abilities.workers import Bottleneck
from postroom.consumer.attempts.stats import Success, Totals
from postroom.consumer.options import ConsumerOptions
from postroom.store import driver_of

_WINDOW = 10.0
_MIN_WINDOW = 3.0
"""Seconds of continuous work from which the figures count."""
_BUSY = 0.6
"""The utilization from which slots, a key or a write lock count as saturated."""
_BUSY_CPU = 0.75
_QUICK_HANDLER = 0.025
_QUICK_CPU = 0.006
"""With more seconds of CPU time for a message, its transaction is the smaller part."""
_MIN_REPEATS = 3
_MIN_KEY_SHARE = 0.1


class Usage(NamedTuple):
    """Averages over the window."""

    rate: float
    """Messages that succeeded per second."""
    attempts: float
    """Attempts in progress, including their waits for a connection and their commits."""
    handlers: float
    """Handlers in progress."""
    cores: float
    """The CPU usage of the whole process."""


class UsageWindow:
    """The recent totals of a consumer, since it was last idle."""

    def __init__(self) -> None:
        self._samples: deque[Totals] = deque()

    def add(self, totals: Totals) -> None:
        """Add the current totals."""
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
            handlers=(last.handler_seconds - first.handler_seconds) / seconds,
            cores=(last.cpu_seconds - first.cpu_seconds) / seconds,
        )


def find_bottleneck(  # noqa: PLR0911 - one for each bottleneck
    usage: Usage, recent: deque[Success], options: ConsumerOptions
) -> Bottleneck | None:
    """Return what is saturated, given the last successes; None if nothing is, or handlers hang."""
    if not recent or time.monotonic() - recent[-1].at > max(2 * recent[-1].seconds, _MIN_WINDOW):
        return None
    is_full = usage.attempts >= _BUSY * options.concurrency
    is_single = options.batch == 1
    # A batch takes several messages of a key even if there are many keys.
    key_share = _hot_key_share(recent, options.concurrency) if is_single or not is_full else 0
    is_key_busy = usage.attempts * key_share >= _BUSY / 2
    is_cpu_busy = usage.cores >= _BUSY_CPU
    if not is_full and (options.rate_limit or not (is_key_busy or is_cpu_busy)):
        return None

    has_transactions = 2 * sum(success.has_transaction for success in recent) > len(recent)
    has_one_writer = has_transactions and driver_of(options.store) == "sqlite"
    is_quick = usage.handlers < usage.rate * _QUICK_HANDLER
    if is_single and has_transactions and is_quick and options.versions is None:
        # With batches, only the handlers' own time remains.
        parallel = 1 if has_one_writer or is_key_busy else options.concurrency
        if usage.handlers < parallel / 2 and usage.cores < usage.rate * _QUICK_CPU:
            return "transactions"
    if has_one_writer:
        return None if is_cpu_busy else "write_lock"
    if is_key_busy:
        return "key"
    if is_cpu_busy:
        return "cpu"
    if is_single and has_transactions and not is_quick and usage.handlers < _BUSY * usage.attempts:
        return "connections"
    return "concurrency"


def _hot_key_share(recent: deque[Success], concurrency: int) -> float:
    """Return the share of the most frequent key, if it would leave one more slot unused."""
    counts = Counter(success.key for success in recent if success.key is not None)
    repeats = max(counts.values(), default=0)
    share = repeats / len(recent)
    is_hot = repeats >= _MIN_REPEATS and share > max(1 / (concurrency + 0.5), _MIN_KEY_SHARE)
    return share if is_hot else 0
