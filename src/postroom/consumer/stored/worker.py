"""Handle stored messages continuously: each key in order, and different keys concurrently.

One loop makes all calls to the store, one at a time: settle, sweep, read and hold. It never waits
for a handler. The parts exchange their rows through the `ReadAhead`.
"""

import asyncio
from collections.abc import Sequence

from postroom._internal.observers import Observers
from postroom.abilities.failover import CommitsLostError, OtherServerError
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.failures import reason_of
from postroom.consumer.stored.attempts import StoredAttempts
from postroom.consumer.stored.lanes import OccupiedLanes
from postroom.consumer.stored.read_ahead import ReadAhead
from postroom.consumer.stored.reading import Reader
from postroom.consumer.stored.runners import Runners
from postroom.consumer.stored.settling import Settler
from postroom.lane import Lane
from postroom.relay import RelayOptions, Step
from postroom.relay.leases import LaneLeases
from postroom.relay.route_worker import RouteWorker
from postroom.route import Route
from postroom.store import Store, inbox_route


class InboxWorker(RouteWorker):
    """Works on one consumer's inbox route."""

    def __init__(
        self,
        parts: SharedParts,
        store: Store,
        leases: LaneLeases,
        attempts: StoredAttempts,
        *,
        options: RelayOptions,
        observers: Observers,
    ) -> None:
        consumer = parts.options
        route = Route(name=inbox_route(consumer.name), on_dead=consumer.on_dead)
        super().__init__(
            route, store, leases, options=options, clock=consumer.clock, observers=observers
        )
        leases.continuous = not consumer.handlers.has_calls  # no lane may move during a call
        self._longest_probe_delay = options.renewal
        self._consumer = consumer
        self._database = parts.database
        self._database.fence.on_change = self._forget_rows
        self._store_lock = asyncio.Lock()
        self._is_finishing = False
        self._ahead = ahead = ReadAhead()
        self._lanes = lanes = OccupiedLanes(consumer, leases, ahead)
        self._settler = settler = Settler(self, ahead, parts.database.fence)
        self._reader = Reader(
            self, consumer, ahead, lanes=lanes, settler=settler, locks=parts.database.locks
        )
        self.runners = Runners(
            self, parts, ahead, attempts=attempts, reader=self._reader, settler=settler
        )

    @property
    def idle(self) -> bool:
        """Whether no row is in memory."""
        return not self._ahead.rows

    @property
    def wants_commits(self) -> bool:
        """Whether the handlers are about to run out of rows."""
        return self._reader.is_low

    @property
    def reachable(self) -> bool:
        """False also while it stops, so that its idle lanes move while its last calls run."""
        return super().reachable and not self._is_finishing

    async def round(self) -> Step:
        """Settle, sweep and read as needed."""
        await asyncio.sleep(0)  # a store in memory never yields to the runners
        async with self._store_lock:
            self.wakeup.clear()
            if self._settler.is_due:
                await self._settle_finished()
            lanes = self._keep_lanes()
            if self.outage.active and await self._probe():
                lanes = self._keep_lanes()
            if not lanes:
                return Step()
            await self._database.fence.start()
            self.runners.start()
            ready = await self.sweeper.sweep(lanes)
            await self._reader.read(lanes, on_queued=self.runners.start)
            return Step(ready=ready)

    async def finish_calls(self) -> None:
        """Start no more handlers, and wait for the running ones."""
        self._database.stopping = True
        self._is_finishing = True
        self.wakeup.set()
        if self.runners.tasks:
            await asyncio.wait(self.runners.tasks)

    async def prepare_stop(self) -> None:
        """Drop the queued rows, and sweep to resolve dead rows that were handled just now."""
        self._database.stopping = True
        async with self._store_lock:
            self._keep_lanes()
            lanes = self.leases.lanes(self.route.name)
            if lanes:
                self.sweeper.restart()
                await self.sweeper.sweep(lanes)

    async def flush(self) -> None:
        """Wait briefly for the running handlers, and settle; the next owner finds the rest."""
        if self._ahead.running and self.runners.tasks:
            await asyncio.wait(self.runners.tasks, timeout=self._consumer.stalled_after)
        async with self._store_lock:
            await self._settle_finished()

    def _keep_lanes(self) -> Sequence[Lane]:
        lanes = () if self.runners.is_paused else self._lanes.choose(self.runners.load)
        self._lanes.keep_only(lanes)
        return lanes

    async def _settle_finished(self) -> None:
        try:
            count = await self._settler.settle()
        except (OtherServerError, CommitsLostError) as error:
            self._database.fence.note_refusal(error)
            self._forget_rows()
            self.pause(error.reason)
            return
        if count:
            self._reader.adapt_size(count)

    def _forget_rows(self) -> None:
        """Read everything again: the server may lack these rows, their commits and the lease."""
        self._ahead.forget()
        self._reader.is_outdated = True
        self.leases.invalidate()
        self.sweeper.restart()
        self.wakeup.set()

    async def _ping(self) -> str | None:
        try:
            if self.runners.limiter is not None:
                await self.runners.limiter.reserve(0)
            return await self._database.with_timeout(self._database.probe())
        except Exception as error:
            return reason_of(error)
