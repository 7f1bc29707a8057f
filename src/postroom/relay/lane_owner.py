"""The loops that a relay and a consumer's stored messages share: lease, listen and work."""

import asyncio
import math
import os
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress

from postroom import events
from postroom._internal.clock import Clock, SystemClock
from postroom._internal.printable import printable
from postroom._internal.tasks import cancel_until_done, task_group
from postroom.errors import PostroomError, StoreError
from postroom.events import Observer
from postroom.events.observers import Observers
from postroom.message.chain import outside_chain_block
from postroom.relay.intervals import Intervals
from postroom.relay.leases import LaneLeases
from postroom.relay.names import unique_name
from postroom.relay.options import RelayOptions
from postroom.relay.outages import Outage, StoreOutageGuard
from postroom.relay.route_worker import RouteWorker
from postroom.relay.store_group import Member, StoreGroup, joined
from postroom.store import Store
from postroom.tracing import tracer

_HEARTBEAT = 1.0
"""Seconds between two heartbeat events of a loop."""
_FINAL_SWEEP = 2.0
"""Seconds by which the last sweep may delay a stop."""
_SLOW_FAILURE = 0.5
"""Seconds after which a database call that failed at shutdown is not followed by another."""


class LaneOwner:
    """Leases lanes, and runs a `RouteWorker` for each route through outages of the store."""

    name: str
    _group: StoreGroup
    """Set while it runs."""

    def __init__(
        self,
        store: Store,
        options: RelayOptions | None,
        observers: Iterable[Observer],
        clock: Clock | None,
        name: str | None = None,
    ) -> None:
        """A subclass then sets `_workers`."""
        self.name = name or unique_name(f"{socket.gethostname()}-{os.getpid()}")
        self._pid = os.getpid()
        self._name_prefix = name or socket.gethostname()
        self._store = store
        self._options = options or RelayOptions()
        self._intervals = Intervals(store, self._options)
        self._clock = clock or SystemClock()
        self._observers = Observers(observers)
        self._leases = LaneLeases(
            store,
            self.name,
            options=self._options,
            clock=self._clock,
            observers=self._observers,
            reachable=self._reachable,
        )
        outage = Outage(self._options.probe, self._clock)
        self._store_outage = StoreOutageGuard(
            self.name, self._renew, outage, self._observers, self._options.renewal
        )
        self._workers: Sequence[RouteWorker] = ()
        self._begin: object = None
        self._stopping = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None

    async def run(self, stop: asyncio.Event) -> None:
        """Run until `stop` is set; then finish the batches in flight and give up the lanes.

        Outages of the broker and of the database are waited out. Other database errors, such as
        SchemaMismatch, are raised until the first lease is granted, and waited out after that.
        """
        self._rename_if_forked()
        member = Member(self._leases, self._workers, self._intervals, self._begin)
        # The caller's span and chain, such as those of a web app's startup, are unrelated.
        with (
            tracer().detached(),
            outside_chain_block(),
            joined(member, self._store, self._clock) as self._group,
        ):
            await self._run(stop)

    async def _run(self, stop: asyncio.Event) -> None:
        self._loop = asyncio.get_running_loop()
        self._stopping = asyncio.Event()
        self._observers.emit(events.RelayStarted(relay=self.name, routes=tuple(self._reachable())))
        failure: str | None = None
        store_hangs = False
        try:
            async with task_group() as group:
                background = [group.create_task(loop) for loop in self._background_loops()]
                loops = [
                    group.create_task(self._serve(worker, number))
                    for worker in self._workers
                    for number in range(self._options.overlap)
                ]
                try:
                    await stop.wait()
                    self._stopping.set()
                    self._wake_all()
                    store_hangs = await self._shut_down()
                    if loops:
                        await asyncio.wait(loops)
                finally:
                    # The group cancels once, and a database client can swallow that cancellation.
                    self._stopping.set()
                    for task in background:
                        cancel_until_done(task)
        except Exception as error:
            failure = error.reason if isinstance(error, PostroomError) else printable(repr(error))
            raise
        finally:
            self._loop = None
            try:
                await self._leave(silently=store_hangs)
            finally:
                self._observers.emit(events.RelayStopped(relay=self.name, error=failure))

    def _background_loops(self) -> list[Coroutine[None, None, None]]:
        """Return the loops that run until the workers have stopped."""
        return [self._renew_loop(), self._group.listen(self._guarded)]

    def wake(self, *, due: bool = False) -> None:
        """Poll the outbox now. Call it after a commit in the same process, from any thread.

        With `due`, also sweep for waiting rows that the commit made due. Does nothing if the relay
        is not running.
        """
        loop = self._loop
        if loop is not None:
            # The loop may have closed; that must not make the caller's commit look failed.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(self._sweep_now if due else self._wake_all)

    def _rename_if_forked(self) -> None:
        """Take a new name in a forked process: relays with one name would own the same lanes."""
        if self._pid != os.getpid():
            self._pid = os.getpid()
            self.name = unique_name(f"{self._name_prefix}-{self._pid}")
            self._store_outage.relay = self.name
            self._leases.rename(self.name)

    def _reachable(self) -> Mapping[str, bool]:
        return {worker.route.name: worker.reachable for worker in self._workers}

    def _sweep_now(self) -> None:
        for worker in self._workers:
            worker.sweeper.immediately()
        self._wake_all()

    def _wake_all(self) -> None:
        for worker in self._workers:
            worker.wakeup.set()

    async def _serve(self, worker: RouteWorker, number: int) -> None:
        """Run rounds until stopped; the first loop of a route also probes its broker."""
        last_heartbeat = last_probe = -math.inf
        is_waiting = False
        while not self._stopping.is_set():
            now = self._clock.elapsed()
            if number == 0 and self._is_probe_due(worker, now - last_probe):
                await worker.check_broker()
                last_probe = now
            if now - last_heartbeat >= _HEARTBEAT:
                self._emit_heartbeat(f"{worker.route.name}-{number}")
                last_heartbeat = now
            if is_waiting and worker.may_skip_round:
                await self._wait_for_work(worker)
                continue
            step = await self._store_outage.guard(
                worker.round, self._stopping, worker.route.name, worker.can_sweep
            )
            is_waiting = step is not None and (step.idle or worker.is_caught_up)
            if step is None:
                continue
            self._store_outage.succeeded()
            if is_waiting and not self._stopping.is_set():
                await self._wait_for_work(worker)

    def _is_probe_due(self, worker: RouteWorker, age: float) -> bool:
        if age < self._options.probe.maximum.total_seconds():
            return False
        return math.isinf(age) or not self._group.is_probed_for(worker, self._begin)

    def _emit_heartbeat(self, loop: str) -> None:
        """Emit the loop's heartbeat, with the deadline for the next one.

        The deadline allows for a round (less than a lease to publish, plus the settle), for idle
        loops that wait in turn, and for the backoff during a database outage.
        """
        options = self._options
        poll = self._intervals.poll
        within = 2 * options.lease + options.probe.maximum + (1 + options.overlap) * poll
        self._observers.emit(events.Turned(relay=self.name, loop=loop, within=within))

    async def _wait_for_work(self, worker: RouteWorker) -> None:
        # `next_in` is infinite while the route has no lanes here.
        if worker.wants_commits and math.isfinite(worker.next_in):
            self._group.note_waiting(worker)
        await worker.wait_for_work(self._intervals.poll)

    async def _renew_loop(self) -> None:
        while True:
            self._emit_heartbeat("lease")
            if self._leases.due:
                if self._leases.is_periodic:
                    self._group.renew_with(self._leases, self._intervals.renewal)
                await self._guarded(self._renew)
            await self._leases.wait_until_due()

    async def _renew(self) -> None:
        if await self._leases.renew():
            self._wake_all()
        self._store_outage.started = True

    async def _guarded[T](self, work: Callable[[], Awaitable[T]]) -> T | None:
        return await self._store_outage.guard(work, self._stopping)

    async def _shut_down(self) -> bool:
        """Give up idle lanes, and retry the settles that failed during an outage.

        Returns True if a database call failed after a long wait.
        """
        with suppress(StoreError, TimeoutError):  # the next owner of the lanes sweeps too
            async with asyncio.timeout(_FINAL_SWEEP):
                for worker in self._workers:
                    await worker.prepare_stop()
        began = self._clock.elapsed()
        try:
            await self._leases.give_up_idle()
            for worker in self._workers:
                await worker.flush()
        except StoreError as error:
            self._report_shutdown_error(error)
            return self._clock.elapsed() - began >= _SLOW_FAILURE
        return False

    async def _leave(self, *, silently: bool) -> None:
        """Give up the lanes; `silently` skips the database, where a call has just failed slowly."""
        try:
            await self._leases.leave(silently=silently)
        except StoreError as error:
            self._report_shutdown_error(error)

    def _report_shutdown_error(self, error: StoreError) -> None:
        if not self._store_outage.tolerates(error):
            raise error
        # Harmless: other relays take the lanes when the lease expires.
        self._observers.emit(
            events.StoreLost(relay=self.name, error=error.reason, delay=self._options.lease)
        )
