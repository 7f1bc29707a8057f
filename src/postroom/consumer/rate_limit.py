"""Limit how often a consumer's processes start handlers, with tokens from the database."""

import asyncio
import math
import random
import re
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Self

from postroom._internal.arguments import check_fields
from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, convert_durations, duration
from postroom._internal.tasks import wait_at_most
from postroom.errors import SettingsError
from postroom.store import Store

_DEFAULT_BURST = timedelta(milliseconds=50)
"""Makes up for late timers and round trips at high rates."""
_STALL = 1.0
"""Seconds between a token and its start from which the wait counts as a stall."""
_POLL = 0.2
"""Seconds after which a wait notices a stop."""
_RATE = re.compile(r"\s*([0-9_.]+)\s*(?:/|per)\s*([0-9]?)(.+)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class RateLimit:
    """At most `count` handler starts `per` period, evenly spaced."""

    count: float
    per: timedelta = timedelta(seconds=1)
    burst: int | None = field(default=None, kw_only=True)
    """How many may start at once after an idle time; by default those of 50 ms, at least 1."""

    if TYPE_CHECKING:

        def __init__(
            self, count: float, per: Duration = 1, *, burst: int | None = None
        ) -> None: ...

    def __post_init__(self) -> None:
        """Reject a limit that allows nothing or everything."""
        convert_durations(self, "per")
        check_fields(self)
        if not 0 < self.count < math.inf or (self.burst is not None and self.burst < 1):
            raise ValueError("a rate limit needs a count above 0, and a burst of at least 1")
        check_span("per / count", self.per / self.count, least=timedelta.resolution)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read `50/s`, `100 per minute` or `10/5m`; raise SettingsError for anything else."""
        problem = f'rate_limit: {text[:40]!r} is not a rate such as "50/s", "100/min" or "10/5m"'
        match = _RATE.fullmatch(text)
        if match is None:
            raise SettingsError(problem)
        count, digit, rest = match.groups()
        try:
            return cls(float(count), duration((digit or "1") + rest))
        except (ValueError, OverflowError) as error:
            raise SettingsError(problem) from error


class RateLimiter:
    """Reserves a few tokens at a time, and hands each out when it is due."""

    def __init__(self, store: Store, consumer: str, limit: RateLimit) -> None:
        self._store = store
        self._consumer = consumer
        self._interval = limit.per / limit.count
        self._burst = limit.burst or math.ceil(_DEFAULT_BURST / self._interval)
        self._lifetime = max(self._interval / 2, 2 * _DEFAULT_BURST).total_seconds()
        self._due: deque[float] = deque()
        self._ask_at = -math.inf
        self._lock = asyncio.Lock()
        self._returned = asyncio.Event()
        self._next_start = -math.inf
        """When the next handler would start if all starts were evenly spaced."""
        self._stall_ended: float | None = None
        """When the first token came back from a stall; None while tokens are on time."""
        self._starting = threading.Lock()

    async def acquire(self, demand: Callable[[], int]) -> bool:
        """Wait for a token; return False once `demand`, the number that could start now, is 0."""
        async with self._lock:
            while wanted := demand():
                wait = (self._due[0] if self._due else self._ask_at) - time.monotonic()
                if wait > 0:
                    self._returned.clear()
                    await wait_at_most(self._returned.wait(), min(wait, _POLL))
                elif not self._due:
                    await self.reserve(wanted)
                else:
                    self._due.popleft()
                    if -wait <= self._lifetime:  # old tokens would add up to a burst
                        return True
            return False

    def give_back(self) -> None:
        """Offer a token that started no handler to the next message, unless that has one."""
        now = time.monotonic()
        if not self._due or self._due[0] > now:
            self._due.appendleft(now)
            self._returned.set()

    def count_start(self, acquired_at: float) -> bool:
        """Return False if delayed tokens would now start more handlers at once than a burst."""
        interval = self._interval.total_seconds()
        tolerance = (self._burst - 1) * interval + self._lifetime
        with self._starting:
            now = time.monotonic()
            if self._is_from_stall(acquired_at, now) or now < self._next_start - tolerance:
                return False
            self._next_start = max(self._next_start, now) + interval
            return True

    def _is_from_stall(self, acquired_at: float, now: float) -> bool:
        """The tokens that all processes held through a stall would add to the new ones."""
        if now - acquired_at <= max(_STALL, self._lifetime):
            self._stall_ended = None
            return False
        # Later tokens are accepted, or a database that is always this slow would stop all work.
        if self._stall_ended is None:
            self._stall_ended = now
        return acquired_at < self._stall_ended

    async def reserve(self, wanted: int) -> None:
        """Ask the store for tokens; raises StoreError."""
        tokens, delay = await self._store.take_tokens(
            self._consumer, interval=self._interval, burst=self._burst, wanted=wanted
        )
        now = time.monotonic()
        delays = (delay + number * self._interval for number in range(tokens))
        self._due.extend(now + max(wait.total_seconds(), 0) for wait in delays)
        if wanted and not tokens:
            # Without jitter, the process nearest to the database would get every token.
            self._ask_at = now + delay.total_seconds() + random.random() / 2  # noqa: S311
