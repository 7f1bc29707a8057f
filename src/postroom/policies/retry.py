"""Backoff and retry policies for the relay and the consumer. Does no I/O."""

import math
import random
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Self

from postroom._internal.arguments import check_arguments, check_fields
from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, convert_durations, to_timedelta
from postroom.errors import PostroomError
from postroom.store.outcome import Dead, Retry

_MAX_STEPS = 64
_INSTEAD_OF_ZERO = timedelta(seconds=1)
_UNIX_TIME = 10**9
"""Some services send a Unix time in place of a number of seconds."""
_UNITS_PER_SECOND = (10**9, 10**6, 10**3, 1)
_MAX_DELAY = timedelta(days=366)
_MAX_DELAY_WITH_UNIT = timedelta(seconds=_UNIX_TIME)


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
        steps = min(max(attempts, 1) - 1, _MAX_STEPS)
        try:
            seconds = min(self.initial.total_seconds() * self.factor**steps, ceiling)
        except OverflowError:
            seconds = ceiling
        return timedelta(seconds=seconds * (1 - self.jitter * chance()))


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """The number of attempts for a failing message, and the delay between them."""

    max_attempts: int = 25
    """Attempts until it is dead, the first included; outages do not count. With the default
    backoff, 25 attempts take about twelve hours."""
    backoff: Backoff = field(default_factory=lambda: Backoff(maximum=timedelta(hours=1)))
    period: timedelta | None = field(default=None, init=False, repr=False, compare=False)
    """The argument of `lasting`, which also limits the delays that a webhook endpoint asks for."""

    def __post_init__(self) -> None:
        """Reject a policy with no attempts."""
        check_fields(self)
        if self.max_attempts < 1:
            raise ValueError("max_attempts must be at least 1")

    @classmethod
    def lasting(cls, period: timedelta | str, *, backoff: Backoff | None = None) -> Self:
        """Return the policy with enough attempts to keep retrying for at least this period.

        By default, the delay grows from 5 seconds to an hour.
        """
        check_arguments(cls.lasting, ValueError, period=period, backoff=backoff)
        remaining = length = to_timedelta("period", period)
        check_span("period", remaining)
        backoff, attempts = backoff or Backoff(initial="5s", maximum="1h"), 1
        while remaining > timedelta(0):
            shortest = max(backoff.delay(attempts, lambda: 1.0), timedelta.resolution)
            retries = math.ceil(remaining / shortest) if attempts > _MAX_STEPS else 1
            remaining, attempts = remaining - retries * shortest, attempts + retries
        policy = cls(max_attempts=attempts, backoff=backoff)
        object.__setattr__(policy, "period", length)
        return policy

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


DEFAULT_RETRY = RetryPolicy()
SHORT_RETRY = RetryPolicy(max_attempts=10, backoff=Backoff())
"""Replaces the default where long retries do harm: in `broker` mode, because brokers limit
deliveries and their duration, and for ticks, because the next one waits."""


class RetryAfter(PostroomError):
    """Raised by a handler to choose the delay before its message's next try; the key waits too.

    raise RetryAfter(60, "HTTP 429", count_attempt=False)
    """

    def __init__(self, delay: Duration, reason: str = "", *, count_attempt: bool = True) -> None:
        """Without `count_attempt`, the message never becomes a dead letter because of this.

        `delay` may also be the value of a `Retry-After` header: seconds, an HTTP date or a Unix
        time. Raises ValueError if that is more than a year away.

        Zero or a past time means one second, and a number above a billion is a Unix time.
        """
        check_arguments(RetryAfter.__init__, TypeError, delay=delay, count_attempt=count_attempt)
        super().__init__(delay, reason)
        length = delay_of(delay)
        has_unit = _header_delay(delay) is None
        if length > (_MAX_DELAY_WITH_UNIT if has_unit else _MAX_DELAY):
            raise ValueError(
                f"delay: {delay!r} would stop the message's key for {length.days} days; check its "
                "unit, or limit it with min()"
            )
        self.delay = length if length > timedelta(0) else _INSTEAD_OF_ZERO
        self.count_attempt = count_attempt

    def __str__(self) -> str:
        """Return the reason; without the delay, so that equal causes have equal texts."""
        return str(self.args[1]) or "the handler asked for a retry"


def delay_of(given: Duration) -> timedelta:
    """Return the length of a duration, or the time until a header's value; it may be negative."""
    delay = _header_delay(given)
    return to_timedelta("delay", given) if delay is None else delay


def _header_delay(given: Duration) -> timedelta | None:
    if isinstance(given, timedelta):
        return None
    with suppress(ValueError, OverflowError):
        number = float(given)
        for units in _UNITS_PER_SECOND:
            if number / units > _UNIX_TIME:
                return timedelta(seconds=number / units - time.time())
        return timedelta(seconds=number)
    from email.utils import parsedate_to_datetime  # noqa: PLC0415 - slow to import

    with suppress(ValueError, OverflowError):
        moment = parsedate_to_datetime(str(given))
        return moment.replace(tzinfo=moment.tzinfo or UTC) - datetime.now(UTC)
    return None
