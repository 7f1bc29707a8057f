"""Track the lanes that a relay owns, and when its lease expires."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta

from postroom._internal.clock import Clock, SystemClock, aligned
from postroom._internal.tasks import wait_at_most
from postroom.events import LanesGiven, LanesLost, LanesTaken, Renewed
from postroom.events.observers import Observers
from postroom.relay.intervals import Intervals
from postroom.relay.options import RelayOptions
from postroom.relay.pauses import PauseState
from postroom.store import Store
from postroom.store.lane import Lane, Lease, Load, Pause

_TIMER_PRECISION = 0.001
"""Seconds by which uvloop's timers may fire early."""


class LaneLeases:
    """Renews the lease and tracks the owned lanes.

    The database decides who may take a lane. The owner measures the lease on its own clock, from
    before it sent the renewal, so it stops before another relay can start.
    """

    def __init__(
        self,
        store: Store,
        relay: str,
        *,
        options: RelayOptions,
        clock: Clock,
        observers: Observers,
        reachable: Callable[[], Mapping[str, bool]],
    ) -> None:
        """Lease lanes as `relay`; `reachable` returns, per route, whether its broker is up."""
        self._store = store
        self._relay = relay
        self._options = options
        self._intervals = Intervals(store, options)
        self._clock = clock
        self._observers = observers
        self._reachable = reachable
        self._lanes: dict[tuple[str, int], Lane] = {}
        self._by_route: dict[str, list[Lane]] = {}
        self._valid_until = 0.0
        self._granted_until = 0.0
        self._renew_at: float | None = None
        self.reported: Mapping[str, bool] = {}
        """By route: what the last renewal told the store."""
        self.load: Callable[[], Load] = lambda: Load.AVAILABLE
        self.reported_load = Load.AVAILABLE
        self._lock = asyncio.Lock()
        self._closing = False
        self._hurried = asyncio.Event()
        self._busy: Counter[Lane] = Counter()
        """The number of rounds in flight per lane; such lanes are not handed over."""
        self._unconfirmed: set[Lane] = set()
        """The lanes that a failed renewal may have handed over; unused until one succeeds."""
        self.retained: Callable[[Mapping[str, bool], Load], Iterable[Lane]] = lambda *_: ()
        """Returns the lanes that a renewal keeps even if they are idle."""
        self.surplus = 0
        """How many lanes the last renewal would have handed over, had they been idle."""
        self.abandoned: set[Lane] = set()
        """The owned lanes whose previous owner may have died."""
        self.pauses: dict[str, PauseState] = {}
        """By route; each renewal updates them."""
        self.pause_changes = 0
        """How many renewals have found a new pause, or the end of one."""

    @property
    def due(self) -> bool:
        """Whether a renewal is due, or the load or the reachability of a broker has changed."""
        if self._closing:
            return False
        late = self._renew_at is None or self._clock.elapsed() >= self._renew_at
        return late or self.reported != self._reachable() or self.reported_load is not self.load()

    @property
    def is_periodic(self) -> bool:
        """Whether the next renewal is due by its timer, and not because something has changed."""
        return self._renew_at is not None and self.due_in <= 0

    @property
    def due_in(self) -> float:
        """Seconds until it is time to renew."""
        return 0.0 if self._renew_at is None else self._renew_at - self._clock.elapsed()

    @property
    def remaining(self) -> float:
        """Seconds for which the lease is known to be valid; 0 or less once it has expired."""
        return self._valid_until - self._clock.elapsed()

    def hurry(self) -> None:
        """Renew now, so that the lanes which should move do."""
        self._renew_at = None
        self._hurried.set()

    async def wait_until_due(self) -> None:
        """Wait until it is time to renew."""
        self._hurried = asyncio.Event()  # another run may have another event loop
        await wait_at_most(self._hurried.wait(), max(self.due_in + _TIMER_PRECISION, 0.01))

    def lanes(self, route: str) -> Sequence[Lane]:
        """Return a route's lanes to work on; none without a lease, at shutdown or in a pause."""
        if self.remaining <= 0 or self._closing or self.is_paused(route):
            return ()
        lanes = self._by_route.get(route, [])
        if self._unconfirmed:
            return [lane for lane in lanes if lane not in self._unconfirmed]
        return lanes

    def is_paused(self, route: str) -> bool:
        """Return whether an operator has paused the route; its lanes stay owned."""
        return route in self.pauses and self.pauses[route].current is not None

    def owns(self, lane: Lane) -> bool:
        """Return whether the lane is still owned with the same epoch and a valid lease."""
        if self._unconfirmed and lane in self._unconfirmed:
            return False
        return self.remaining > 0 and self.is_current(lane)

    def granted_for(self, lane: Lane) -> float:
        """Return the seconds in which no other relay takes the lane, even after `invalidate`."""
        return self._granted_until - self._clock.elapsed() if self.is_current(lane) else 0

    def is_current(self, lane: Lane) -> bool:
        """Return whether the last renewal granted the lane with this epoch."""
        granted = self._lanes.get((lane.route, lane.number))
        return granted is not None and granted.epoch == lane.epoch

    async def occupy(self, lanes: Iterable[Lane]) -> set[Lane]:
        """Protect these lanes from being handed over; return those that are still owned.

        Waits for a running renewal, which may hand over lanes that were idle when it started.
        """
        async with self._lock:
            kept = {lane for lane in lanes if self.owns(lane)}
            self._busy.update(kept)
            return kept

    def vacate(self, lanes: Iterable[Lane]) -> None:
        """Undo `occupy`; a lane can be handed over once no round occupies it."""
        if counts := Counter(lanes):
            self._busy -= counts

    async def renew(self) -> bool:
        """Renew the lease and rebalance lanes; return whether the routes have to act on it."""
        async with self._lock:
            reachable, load = dict(self._reachable()), self.load()
            sent_at = self._clock.elapsed()
            interval = self._next_interval()
            lapsed = self._valid_until <= sent_at
            pauses_before = {route: state.current for route, state in self.pauses.items()}
            lease = await self._request(reachable, load)
            had_unconfirmed = bool(self._unconfirmed)
            self._unconfirmed.clear()
            had_surplus = self.surplus
            self.surplus = lease.surplus
            self._valid_until = sent_at + self._options.lease.total_seconds()
            self._granted_until = self._valid_until
            self._renew_at = sent_at + interval
            self.reported, self.reported_load = reachable, load
            remaining = timedelta(seconds=max(self.remaining, 0))
            self._observers.emit(Renewed(relay=self._relay, remaining=remaining))
            acquired = self._replace(lease, lapsed=lapsed)
            toggled = self._update_pauses(lease, reachable, pauses_before)
            self.pause_changes += toggled
            usable_again = lapsed or had_unconfirmed
            return acquired or toggled or usable_again or self.surplus != had_surplus

    def rename(self, relay: str) -> None:
        """Continue as a new relay, which owns no lanes."""
        self._relay = relay
        self._own(())
        self._valid_until = 0.0
        self._renew_at = None

    async def leave(self, *, silently: bool = False) -> None:
        """Give up all lanes; with `silently`, skip the database and let the lease expire."""
        async with self._lock:
            given = tuple(self._lanes.values())
            self._own(())
            self._valid_until = 0.0
            self._renew_at = None
            self.pauses.clear()  # another run reports them again
            self._closing = False
            if silently:
                return
            await self._store.leave(self._relay)
        if given:
            self._observers.emit(LanesGiven(relay=self._relay, lanes=given))

    async def give_up_idle(self) -> None:
        """Give up every lane with nothing in flight, and stop acquiring lanes."""
        async with self._lock:
            idle = tuple(lane for lane in self._lanes.values() if lane not in self._busy)
            self._own([lane for lane in self._lanes.values() if lane in self._busy])
            self._closing = True
            if idle:
                await self._store.give(idle)
        if idle:
            self._observers.emit(LanesGiven(relay=self._relay, lanes=idle))

    def invalidate(self) -> None:
        """Treat the lease as expired until the next renewal confirms which lanes are owned."""
        self._valid_until = 0.0
        self._renew_at = None

    def _next_interval(self) -> float:
        seconds = self._intervals.renewal.total_seconds()
        # `aligned` reads the real time, which says nothing about a test's clock.
        return aligned(seconds) if isinstance(self._clock, SystemClock) else seconds

    async def _request(self, reachable: Mapping[str, bool], load: Load) -> Lease:
        busy = tuple(self._busy)
        busy += tuple(lane for lane in self.retained(reachable, load) if lane not in self._busy)
        try:
            return await self._store.lease(
                self._relay,
                routes=reachable,
                lease=self._options.lease,
                renewal=self._options.renewal,
                busy=busy,
                load=load,
            )
        except BaseException:
            # It may have committed, and a peer takes a handed-over lane without waiting.
            self._unconfirmed |= set(self._lanes.values()).difference(busy)
            raise

    def _update_pauses(
        self, lease: Lease, routes: Iterable[str], before: Mapping[str, Pause | None]
    ) -> bool:
        changed = False
        for route in routes:
            state = self.pauses.setdefault(route, PauseState(route, self._observers))
            # What a consumer has read during the renewal may be newer than the report.
            if state.current == before.get(route):
                changed |= state.update(lease.pauses)
        return changed

    def _own(self, lanes: Sequence[Lane]) -> None:
        self._lanes = {(lane.route, lane.number): lane for lane in lanes}
        self._by_route = {}
        for lane in self._lanes.values():
            self._by_route.setdefault(lane.route, []).append(lane)

    def _replace(self, lease: Lease, *, lapsed: bool) -> bool:
        lanes = lease.lanes
        if list(lanes) == list(self._lanes.values()):
            return False
        before = set(self._lanes.values())
        self._own(lanes)
        after = set(lanes)
        self.abandoned &= after
        self.abandoned |= lease.abandoned
        gone = tuple(sorted(before - after))
        if gone:
            kind = LanesLost if lapsed else LanesGiven
            self._observers.emit(kind(relay=self._relay, lanes=gone))
        if after - before:
            taken = tuple(sorted(after - before))
            self._observers.emit(LanesTaken(relay=self._relay, lanes=taken))
        return bool(after - before)
