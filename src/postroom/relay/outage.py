"""Track an outage of the broker or the database, and schedule probes with backoff."""

from datetime import timedelta

from postroom._clock import Clock
from postroom.retry import Backoff


class Outage:
    """Counts consecutive failures; the backoff grows with the count."""

    def __init__(self, probe: Backoff, clock: Clock) -> None:
        """Start with no outage."""
        self._probe = probe
        self._clock = clock
        self._failures = 0
        self._since: float | None = None
        self._next = 0.0

    @property
    def active(self) -> bool:
        """Whether an outage is in progress."""
        return self._since is not None

    @property
    def next_in(self) -> float:
        """Seconds until the next probe; 0 or less when it is due."""
        return self._next - self._clock.elapsed()

    def fail(self, *, at_once: bool) -> timedelta:
        """Record a failure and return the backoff; with `at_once`, the first failure has none."""
        now = self._clock.elapsed()
        if self._since is None:
            self._since = now
        self._failures += 1
        pause = self._probe.delay(self._failures)
        if at_once and self._failures == 1:
            pause = timedelta(0)
        self._next = now + pause.total_seconds()
        return pause

    def answer(self) -> timedelta:
        """End the outage after a successful probe, and return its duration."""
        since = self._clock.elapsed() if self._since is None else self._since
        self._since = None
        return timedelta(seconds=self._clock.elapsed() - since)

    def confirmed(self) -> None:
        """Reset the backoff after a success, such as a confirmed message."""
        self._failures = 0
