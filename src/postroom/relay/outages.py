"""Track outages of the broker and the database, and schedule probes with backoff."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta

from postroom._internal.clock import Clock
from postroom._internal.tasks import wait_at_most
from postroom.errors import StoreError, StoreUnavailable
from postroom.events import StoreBack, StoreLost
from postroom.events.observers import Observers
from postroom.policies.retry import Backoff


class Outage:
    """Counts consecutive failures; the backoff grows with the count."""

    def __init__(self, probe: Backoff, clock: Clock) -> None:
        """Start with no outage."""
        self._backoff = probe
        self._clock = clock
        self.failures = 0
        self.active = False
        """Whether an outage is in progress."""
        self._since = 0.0
        self._next = 0.0

    @property
    def next_in(self) -> float:
        """Seconds until the next probe; 0 or less when it is due."""
        return self._next - self._clock.elapsed()

    def fail(self, *, immediately: bool, at_most: timedelta = timedelta.max) -> timedelta:
        """Record a failure and return the backoff; with `immediately`, the first has none."""
        now = self._clock.elapsed()
        if not self.active:
            self.active = True
            self._since = now
        self.failures += 1
        pause = min(self._backoff.delay(self.failures), at_most)
        if immediately and self.failures == 1:
            pause = timedelta(0)
        self._next = now + pause.total_seconds()
        return pause

    def end(self) -> timedelta:
        """End the outage after a successful probe, and return its duration."""
        since = self._since if self.active else self._clock.elapsed()
        self.active = False
        return timedelta(seconds=self._clock.elapsed() - since)

    def limit(self, failures: int) -> None:
        """Continue the backoff as if there had been at most this many failures."""
        self.failures = min(self.failures, failures)

    def confirmed(self) -> None:
        """Reset the backoff after a success, such as a confirmed message."""
        self.failures = 0


class StoreOutageGuard:
    """Pauses all loops of a relay during a database outage.

    The backoff grows with each failed probe, regardless of the number of loops.
    """

    def __init__(
        self,
        relay: str,
        probe_store: Callable[[], Awaitable[None]],
        outage: Outage,
        observers: Observers,
        renewal: timedelta,
    ) -> None:
        """Use `probe_store` as the probe; it raises StoreError on failure.

        The probe must write, because a locked database can still be read. A working relay
        writes once per `renewal`, so a longer backoff would only delay the recovery.
        """
        self.relay = relay
        self._probe_store = probe_store
        self._observers = observers
        self._outage = outage
        self._renewal = renewal
        self._probing = asyncio.Lock()
        self._probes = 0
        self._failed_route: str | None = None
        self.started = False
        """Whether the database has worked once. Before that, most errors mean a wrong setup."""

    def tolerates(self, error: StoreError) -> bool:
        """Return whether the relay should wait out this error instead of raising it."""
        return self.started or isinstance(error, StoreUnavailable)

    async def guard[T](
        self,
        work: Callable[[], Awaitable[T]],
        stop: asyncio.Event,
        route: str | None = None,
        recovered: Callable[[], bool] = lambda: True,
    ) -> T | None:
        """Run `work` and return its result, or None if the database is unavailable.

        During a known outage, skip the work and return None after the next probe. Once `stop` is
        set, the work is tried anyway, because there is no later chance.

        After a round of `route` fails, recovery is reported only when another one succeeds and
        `recovered` agrees: the lease can be renewed while the outbox table is locked or missing.
        """
        if self._outage.active and not stop.is_set():
            await self._await_probe(stop)
            return None
        probes = self._probes
        try:
            result = await work()
        except StoreError as error:
            if not self.tolerates(error):
                raise
            # Another loop may already have recorded this outage, or even its end.
            if not self._outage.active and self._probes == probes:
                self._failed_route = route or self._failed_route
                self._record_failure(error)
            return None
        current = not self._outage.active and self._probes == probes
        if current and route is not None and route == self._failed_route:
            self._outage.confirmed()
            if recovered():
                self._failed_route = None
                self._observers.emit(StoreBack(relay=self.relay))
        return result

    def succeeded(self) -> None:
        """Record a successful round, so that the next outage starts with a short backoff."""
        if self._failed_route is None:
            self._outage.confirmed()

    async def _await_probe(self, stop: asyncio.Event) -> None:
        """Wait for the next probe's result; the first caller runs the probe after the backoff."""
        probes = self._probes
        async with self._probing:
            if self._probes != probes or not self._outage.active:
                return
            await wait_at_most(stop.wait(), max(self._outage.next_in, 0))
            if stop.is_set():
                return
            self._probes += 1
            try:
                await self._probe_store()
            except StoreError as error:
                if not self.tolerates(error):
                    raise
                self._record_failure(error)
            else:
                self._outage.end()
                if self._failed_route is None:
                    self._observers.emit(StoreBack(relay=self.relay))

    def _record_failure(self, error: StoreError) -> None:
        delay = self._outage.fail(immediately=False, at_most=self._renewal)
        self._observers.emit(StoreLost(relay=self.relay, error=error.reason, delay=delay))
