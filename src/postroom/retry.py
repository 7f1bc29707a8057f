"""Backoff and retry policies for the relay and the consumer. Does no I/O."""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING

from postroom._internal.arguments import check_fields
from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, convert_durations
from postroom.outcome import Dead, Retry


@dataclass(frozen=True, slots=True, kw_only=True)
class Backoff:
    """A delay that grows by `factor` with every attempt, up to `maximum`."""

    initial: timedelta = timedelta(seconds=1)
    factor: float = 2.0
    maximum: timedelta = timedelta(minutes=5)
    jitter: float = 0.2
    """The random fraction of the delay, so that simultaneous failures are not retried together."""

    if TYPE_CHECKING:

        def __init__(
            self,
            *,
            initial: Duration = 1,
            factor: float = 2.0,
            maximum: Duration = "5m",
            jitter: float = 0.2,
        ) -> None: ...

    def __post_init__(self) -> None:
        """Reject values that give no delay or an unbounded one."""
        convert_durations(self, "initial", "maximum")
        check_fields(self)
        if self.initial <= timedelta(0) or self.maximum < self.initial:
            raise ValueError("backoff needs 0 < initial <= maximum")
        check_span("backoff.maximum", self.maximum)
        if not self.factor >= 1 or not 0 <= self.jitter < 1:
            raise ValueError("backoff needs factor >= 1 and 0 <= jitter < 1")

    def delay(self, attempts: int, chance: Callable[[], float] = random.random) -> timedelta:
        """Return how long to wait after that many attempts (1 or more).

        `chance` returns a random number from 0 (inclusive) to 1 (exclusive).
        """
        ceiling = self.maximum.total_seconds()
        steps = min(max(attempts, 1) - 1, 64)
        try:
            seconds = min(self.initial.total_seconds() * self.factor**steps, ceiling)
        except OverflowError:
            seconds = ceiling
        return timedelta(seconds=seconds * (1 - self.jitter * chance()))


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """The number of attempts for a failing message, and the delay between them."""

    max_attempts: int = 10
    """Attempts until it is dead, the first included; outages do not count."""
    backoff: Backoff = field(default_factory=Backoff)

    def __post_init__(self) -> None:
        """Reject a policy with no attempts."""
        check_fields(self)
        if self.max_attempts < 1:
            raise ValueError("max_attempts must be at least 1")

    def decide(
        self,
        attempts: int,
        error: str,
        *,
        blocks: bool = False,
        chance: Callable[[], float] = random.random,
    ) -> Retry | Dead:
        """Return the outcome of a failed attempt; `attempts` includes that attempt."""
        if attempts >= self.max_attempts:
            return Dead(error=error, blocks=blocks)
        return Retry(delay=self.backoff.delay(attempts, chance), error=error)
