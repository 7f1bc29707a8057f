"""Schedule and run the sweeps of a route's lanes.

Held rows become ready in order and in chunks, the first in the transaction that settles their head.
A sweep frees those that nothing blocks, as after a crash between chunks. Commands do not free rows
themselves, because the lane's owner may be about to hold another row that it has read.
"""

import math
from collections.abc import Callable, Collection, Sequence
from datetime import datetime, timedelta

from postroom import events
from postroom._internal.clock import Clock
from postroom._internal.store_clock import REFRESH_SECONDS, StoreClock
from postroom.errors import StoreError
from postroom.events.observers import Observers
from postroom.relay.intervals import Intervals
from postroom.relay.options import RelayOptions
from postroom.store import Store
from postroom.store.lane import Lane

_LOCKED_RETRY = timedelta(milliseconds=20)
"""The wait for a due row that a caller's transaction has locked, as a debounced put does."""


class Sweeper:
    """Sweeps when a row is due, and periodically to free held rows that nothing blocks."""

    def __init__(
        self, store: Store, *, options: RelayOptions, clock: Clock, observers: Observers
    ) -> None:
        """Sweep `store` at least once per `options.sweep`."""
        self._store = store
        self._options = options
        self._intervals = Intervals(store, options)
        self._clock = clock
        self._observers = observers
        self._lanes: Sequence[Lane] = ()
        self._attended: Collection[Lane] = ()
        """The lanes that have been swept without an interruption."""
        self.store_clock = StoreClock(clock)
        self._next_at = 0.0
        self._needed_at = 0.0
        """When a sweep is known to have work; `defer` does not move it."""
        self._deferred_until = -math.inf
        self._orphans_at = 0.0
        self._last_due: datetime | None = None
        self._immediately = False
        self.failing = False
        """Whether the last sweep failed, so that retries and scheduled messages wait."""

    @property
    def next_in(self) -> float:
        """Seconds until the next sweep; may be negative."""
        next_at = self._next_at
        if self.is_deferred:
            latest = self._orphans_at + self._intervals.longest_deferral
            next_at = min(max(next_at, min(self._deferred_until, latest)), self._needed_at)
        return next_at - self._clock.elapsed()

    @property
    def is_deferred(self) -> bool:
        """Whether a shared poll has recently looked at the route."""
        return not self.failing and self._clock.elapsed() < self._deferred_until

    def defer(self, store_time: datetime) -> None:
        """Skip the periodic sweeps until the next shared poll is overdue."""
        self._deferred_until = self._clock.elapsed() + 1.5 * self._intervals.shared_poll
        self.store_clock.set(store_time)

    def stop_deferring(self) -> None:
        """Sweep periodically again."""
        self._deferred_until = -math.inf

    def now(self) -> datetime:
        """Return the time by the store's clock, which decides what is due and what has expired."""
        return self.store_clock.now()

    def within(self, delay: timedelta) -> None:
        """Schedule the next sweep no later than `delay` from now."""
        deadline = self._clock.elapsed() + delay.total_seconds()
        self._needed_at = min(self._needed_at, deadline)
        self._next_at = min(self._next_at, deadline)

    def immediately(self) -> None:
        """Sweep in the next round, because a row is due earlier than the last sweep found."""
        # A separate flag, because a running sweep overwrites `_next_at` when it ends.
        self._immediately = True

    def soon(self) -> None:
        """Sweep within the normal interval, not the idle one, because rows have changed."""
        if self._intervals.watched or self.is_deferred:
            self.within(self._options.sweep)

    def restart(self) -> None:
        """Make the next sweep immediate and complete."""
        self._lanes = ()
        self.stop_deferring()

    def suspend(self) -> None:
        """Note that a pause or an outage keeps the lanes from being swept."""
        self._lanes = self._attended = ()

    async def sweep(
        self, lanes: Sequence[Lane], busy: Callable[[], Collection[int]] | None = None
    ) -> int:
        """If a sweep is due, make the due rows of these lanes ready; return their number.

        `busy` returns the numbers of the lanes with rows in memory. In the others, a row that
        became due while they were not swept goes before the later rows of its key.
        """
        # Rows are also read, and may expire, while the first sweep runs or after it failed.
        await self._read_clock(max_age=math.inf)
        now = self._clock.elapsed()
        resumed: Sequence[Lane] = ()
        if lanes != self._lanes and set(lanes) != set(self._lanes):
            self._lanes = lanes
            self._next_at = self._needed_at = self._orphans_at = now
            resumed = self._resumed(lanes, busy)
        if self.next_in > 0 and not self._immediately:
            return 0
        self._immediately = False
        self._needed_at = math.inf
        orphans = now >= self._orphans_at
        interval = self._intervals.sweep
        if self._intervals.watched:
            # Or the route's other loops would see a sweep due meanwhile, and each read in vain.
            self._next_at = now + interval.total_seconds()
        try:
            swept = await self._store.sweep(
                lanes, limit=self._options.batch, orphans=orphans, resumed=resumed
            )
        except StoreError:
            # Rounds sweep first, so a sweep that always fails must not block their reads.
            self._next_at = self._clock.elapsed() + self._options.sweep.total_seconds()
            self.failing = True
            raise
        self.failing = False
        if orphans:
            is_idle = self._intervals.watched or self.is_deferred
            await self._read_clock(max_age=REFRESH_SECONDS if is_idle else 0)
            self._orphans_at = now + self._options.sweep.total_seconds()
        ready = swept.due + swept.scheduled + swept.freed
        if ready:
            interval = self._options.sweep
        self._next_at = min(now + interval.total_seconds(), self._needed_at)
        if ready:
            self._observers.emit(
                events.Swept(due=swept.due, scheduled=swept.scheduled, freed=swept.freed)
            )
        if swept.freed:  # there may be more than one sweep's limit
            self._next_at = self._needed_at = self._orphans_at = now
        elif swept.next_due is not None:
            delay = swept.next_due - self.now()
            is_locked = delay <= timedelta(0) and not ready and swept.next_due == self._last_due
            self._last_due = swept.next_due if delay <= timedelta(0) else None
            self.within(_LOCKED_RETRY if is_locked else delay)
        return ready

    def _resumed(
        self, lanes: Sequence[Lane], busy: Callable[[], Collection[int]] | None
    ) -> Sequence[Lane]:
        attended, self._attended = self._attended, set(lanes)
        if busy is None or self.failing:  # the ordering itself may be what fails
            return ()
        numbers = busy()
        return [lane for lane in lanes if lane not in attended and lane.number not in numbers]

    async def _read_clock(self, *, max_age: float) -> None:
        if self.store_clock.age >= max_age:
            await self.store_clock.synchronize(self._store.now)
