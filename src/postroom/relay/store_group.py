"""One heartbeat, one listener and one poll for the relays and consumers that share a store.

Invariant: a route skips its own polls and sweeps only for a moment after the group has polled for
it. If the group's poll fails or hangs, each route reads by itself again, so no message is stuck.

If each worked alone, 30 idle consumers would read all 1,984 lane rows 30 times a second, and each
commit would cause 30 reads. Each member keeps its own lease row.

An idle route still sweeps every `idle_poll`, or every twentieth `sweep` if that is sooner. Two rare
things can wait that long: a held row whose head was deleted with plain SQL, and the removal of a
dead letter whose duplicate has taken effect.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta

from postroom._internal.clock import Clock, aligned, from_micros, nearest_moment
from postroom.errors import StoreError
from postroom.message import State
from postroom.relay.intervals import Intervals
from postroom.relay.leases import LaneLeases
from postroom.relay.new_rows import NewRows
from postroom.relay.route_worker import RouteWorker
from postroom.store import Store
from postroom.store.finding_work import PendingWork, WaitResult

Guard = Callable[[Callable[[], Awaitable[bool]]], Awaitable[bool | None]]
"""Runs a call to the store; returns None during an outage."""
_FREQUENT = 0.01
_LONGEST_PAUSE = 0.04
"""Seconds by which a put may be noticed later, while commits without puts follow that closely."""
_LATE_WAKE = 0.25
"""The same for any other change, such as a replay, which only a read of all lanes finds."""


@dataclass(slots=True, eq=False)
class Member:
    """A relay, or a consumer's stored messages."""

    leases: LaneLeases
    workers: Sequence[RouteWorker]
    intervals: Intervals
    begin: object
    """What opens the transactions of a consumer; None for a relay."""
    polled_at: float = -math.inf


class StoreGroup:
    """The members that use one store on one event loop."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self.members: list[Member] = []
        self._store = store
        self._clock = clock
        self._new_rows = NewRows(store, clock)
        self._listening = asyncio.Lock()
        self._waiting: set[RouteWorker] = set()
        self._has_waiting = asyncio.Event()
        self._polled_at = -math.inf
        self._poll_shortening = 0.0
        self._unexplained_at = -math.inf
        self._pause = 0.0
        self._late_wake: asyncio.TimerHandle | None = None

    def renew_with(self, leases: LaneLeases, interval: timedelta) -> None:
        """Bring the renewals of the next interval forward; the store commits them together."""
        for member in self.members:
            if member.leases is not leases and member.leases.due_in <= interval.total_seconds():
                member.leases.hurry()

    def is_probed_for(self, worker: RouteWorker, begin: object) -> bool:
        """Return whether an earlier consumer probes the same `begin`, and finds it working."""
        for member in self.members if begin is not None else ():
            if member.begin == begin and (first := member.workers[0]).idle:
                return first is not worker and first.reachable
        return False

    def note_waiting(self, worker: RouteWorker) -> None:
        """Listen for commits until this worker is woken; a busy one polls anyway."""
        self._waiting.add(worker)
        self._has_waiting.set()

    def remove(self, member: Member) -> None:
        """Wake the others, because the member may have consumed their wake-up."""
        self.members.remove(member)
        for worker in member.workers:
            worker.sweeper.stop_deferring()
        self._waiting.difference_update(member.workers)
        self._wake(self._workers())
        if self._late_wake is not None and not self.members:
            self._late_wake.cancel()

    async def listen(self, guard: Guard) -> None:
        """Listen for all members; another takes over at an error or a cancellation."""
        while True:
            async with self._listening:
                await self._has_waiting.wait()
                while await guard(self._wait):
                    await self._wake_for_commits()
                    await self._poll_if_due()
                    await self._has_waiting.wait()
                self._wake_all()

    def _workers(self) -> list[RouteWorker]:
        return [worker for member in self.members for worker in member.workers]

    @property
    def _is_watched(self) -> bool:
        return self.members[0].intervals.watched

    @property
    def _poll_interval(self) -> float:
        return min(member.intervals.shared_poll for member in self.members)

    @property
    def _poll_in(self) -> float:
        poll_at = self._polled_at + self._poll_interval - self._poll_shortening
        return poll_at - asyncio.get_running_loop().time()

    async def _wait(self) -> bool:
        if self._is_watched:
            timeout = min(member.intervals.wait for member in self.members)
        else:
            timeout = timedelta(seconds=max(self._poll_in, 0.001))
        await self._store.wait(timeout)
        return True

    async def _wake_for_commits(self) -> None:
        """Wake the owners of the new rows, or everyone if those do not explain the wake-up."""
        result = self._store.last_wait
        if result is WaitResult.TIMEOUT:
            return
        try:
            rows, is_complete = await self._new_rows.read()
        except StoreError:  # the routes' own reads report it
            rows, is_complete = (), False
        routes = {row.route for row in rows}
        for worker in self._workers():
            route = worker.route.name
            if route not in routes:
                continue
            numbers = {lane.number for lane in worker.leases.lanes(route)}
            owned = [row for row in rows if row.route == route and row.lane in numbers]
            if due_times := [row.due_at for row in owned if row.due_at is not None]:
                worker.sweeper.within(nearest_moment(min(due_times)) - worker.sweeper.now())
                worker.update_timer()
            if ready_lanes := frozenset(row.lane for row in owned if row.state == State.READY):
                worker.wakeup.set_for(ready_lanes)
                self._note_woken([worker])
        is_unexplained = result is WaitResult.COMMIT and not rows
        if self._is_watched or not is_complete:
            self._wake_all()
        if is_unexplained:
            await self._wake_unless_frequent()

    async def _wake_unless_frequent(self) -> None:
        """SQLite reports every commit, and reading after each one would slow the handlers."""
        loop = asyncio.get_running_loop()
        if loop.time() - self._unexplained_at < _FREQUENT:
            if self._late_wake is None or self._late_wake.when() <= loop.time():
                self._late_wake = loop.call_later(_LATE_WAKE, self._wake_all)
            self._pause = min(self._pause + _FREQUENT / 4, _LONGEST_PAUSE)
            await asyncio.sleep(self._pause)
        else:
            self._pause = 0
            self._wake_all()
        self._unexplained_at = loop.time()

    async def _poll_if_due(self) -> None:
        """Poll for the idle routes; this finds what no notification has announced."""
        if self._is_watched or self._poll_in > 0:
            return
        self._polled_at = now = asyncio.get_running_loop().time()
        self._poll_shortening = self._poll_interval - aligned(self._poll_interval)
        due_before = now + self._poll_interval / 2
        workers: list[RouteWorker] = []
        for member in self.members:
            if member.polled_at + member.intervals.shared_poll < due_before:
                member.polled_at = now
                workers += [worker for worker in member.workers if worker.only_polls]
        lanes = [lane for worker in workers for lane in worker.leases.lanes(worker.route.name)]
        if not lanes:
            return
        try:
            pending = await self._store.pending_work(lanes)
        except StoreError:  # the routes' own reads report it
            for worker in workers:
                worker.sweeper.stop_deferring()
            self._wake(workers)
        else:
            self._assign(pending, workers)

    def _assign(self, pending: PendingWork, workers: Iterable[RouteWorker]) -> None:
        now = from_micros(pending.now)
        for worker in workers:
            route = worker.route.name
            if route in pending.needs_sweeps:
                worker.sweeper.stop_deferring()
            else:
                worker.sweeper.defer(now)
            if route in pending.next_due:
                worker.sweeper.within(nearest_moment(pending.next_due[route]) - now)
            worker.update_timer()
            if route in pending.ready:
                self._wake([worker])

    def _wake_all(self) -> None:
        workers = self._workers()
        if self._is_watched:
            for worker in workers:
                worker.sweeper.soon()  # the commit may have scheduled a message
        self._wake(workers)

    def _wake(self, workers: Collection[RouteWorker]) -> None:
        for worker in workers:
            worker.wakeup.set()
        self._note_woken(workers)

    def _note_woken(self, workers: Collection[RouteWorker]) -> None:
        self._waiting.difference_update(workers)
        if not self._waiting:
            self._has_waiting.clear()


_groups: dict[tuple[asyncio.AbstractEventLoop, int], StoreGroup] = {}


@contextmanager
def joined(member: Member, store: Store, clock: Clock) -> Iterator[StoreGroup]:
    """Yield the store's group."""
    key = asyncio.get_running_loop(), id(store)
    if key not in _groups:
        _groups[key] = StoreGroup(store, clock)
    group = _groups[key]
    group.members.append(member)
    try:
        yield group
    finally:
        group.remove(member)
        if not group.members:
            del _groups[key]
