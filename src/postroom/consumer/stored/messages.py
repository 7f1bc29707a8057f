"""Process the messages that a consumer has stored in its inbox.

The rows are in the outbox table. They have lanes and leases like a relay's rows, and an
`InboxWorker` handles them where a relay would publish them.
"""

import asyncio
from collections.abc import Coroutine, Mapping
from dataclasses import replace

from postroom import events
from postroom._internal.tasks import task_group, wait_at_most
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.receiving.catch_up import CatchUp
from postroom.consumer.stored.gaps import GapScheduler
from postroom.consumer.stored.reidentification import Reidentification
from postroom.consumer.stored.worker import InboxWorker
from postroom.errors import (
    StoreError,
    StoreUnavailable,
)
from postroom.events import Event, Observer
from postroom.events.observers import Observers
from postroom.message import State
from postroom.relay import RelayOptions
from postroom.relay.lane_owner import LaneOwner
from postroom.store import Query, inbox_route
from postroom.store.lane import Load

_CANCEL_SECONDS = 0.1


class StoredMessages(LaneOwner):
    """Handles the stored messages, concurrently with new deliveries."""

    def __init__(self, parts: SharedParts, catch_up: CatchUp, identities: Reidentification) -> None:
        options = parts.options
        name = options.name
        store = options.store
        self._gaps = GapScheduler(parts, store, catch_up)
        listeners = [_event_translator(name, parts.observers)]
        super().__init__(store, _relay_options(options), listeners, options.clock, parts.name)
        # Each renewal reads the pauses anyway, so it updates the subscription's too.
        self._leases.pauses[inbox_route(name)] = parts.database.pause
        self._worker = InboxWorker(
            parts,
            store,
            self._leases,
            self._gaps,
            identities,
            options=self._options,
            observers=self._observers,
        )
        self._workers = [self._worker]
        self._leases.load = self._load
        self._begin = options.begin
        self._stopper = parts.stopper
        parts.versions.wake = lambda: self.wake(due=True)

    async def run(self, stop: asyncio.Event) -> None:
        """Run until `stop` is set; slow handlers may still be running afterwards."""
        # The lease is renewed until the calls have ended, or a peer would make them too.
        calls_ended = asyncio.Event()
        async with task_group() as group:
            group.create_task(self._gaps.run_beside(super().run(calls_ended)))
            await stop.wait()
            await self._worker.finish_calls()
            calls_ended.set()

    def _background_loops(self) -> list[Coroutine[None, None, None]]:
        return [*super()._background_loops(), self._worker.handovers.keep_alive()]

    def _reachable(self) -> Mapping[str, bool]:
        if self._worker.is_finishing:
            return {}  # gives up each idle lane, and does not look like an outage
        return super()._reachable()

    def _load(self) -> Load:
        """Report the load, so that waiting lanes move to a process with a free slot."""
        worker = self._worker
        return worker.load if worker.reachable and not worker.is_finishing else Load.AVAILABLE

    async def _leave(self, *, silently: bool) -> None:
        """Let the lease expire if a cancelled call continues, so that the process exits first."""
        has_call = False
        if self._stopper.has_running_call():
            await asyncio.sleep(_CANCEL_SECONDS)
            has_call = self._stopper.has_running_call()
        if not (silently or has_call or self._worker.has_tasks):
            await self._worker.handovers.release()
        silently |= has_call and self._worker.has_running_rows
        await super()._leave(silently=silently)


async def wait_for_stored_messages(options: ConsumerOptions, stop: asyncio.Event) -> bool:
    """Wait until the inbox needs a worker in the mode `broker`; return False if `stop` is first.

    Another mode may have left messages there, and a producer's route may write to it at any time.
    """
    store = options.store
    query = Query(route=inbox_route(options.name))
    if any(options.name in route.consumers for route in options.routes or ()):
        return True
    while not stop.is_set():
        interval = options.lease / 3
        try:
            if await store.find(query, limit=1):
                return True
            query = replace(query, states=(State.READY, State.SCHEDULED, State.WAITING))
        except StoreUnavailable:
            interval = options.poll
        except StoreError:  # this mode works without an open or readable store
            interval = options.lease * 4
        await wait_at_most(stop.wait(), interval.total_seconds())
    return False


def _relay_options(options: ConsumerOptions) -> RelayOptions:
    third = options.lease / 3
    return RelayOptions(
        lease=options.lease,
        renewal=third,
        publish_timeout=third,
        overlap=1,
        poll=options.poll,
        sweep=options.poll,
        idle_poll=options.idle_poll or RelayOptions().idle_poll,
        probe=options.probe,
        keep_sent=options.keep_handled,
    )


def _event_translator(consumer: str, observers: Observers) -> Observer:
    """Return an observer that translates the inbox relay's events into consumer events."""

    def translate(event: Event) -> None:
        match event:
            case (
                events.Paused(error=error, delay=delay) | events.StoreLost(error=error, delay=delay)
            ):
                event = events.ConsumerPaused(
                    consumer=consumer, error=error, delay=delay, stored=True
                )
            case events.Resumed() | events.StoreBack():
                event = events.ConsumerResumed(consumer=consumer, stored=True)
            case events.RelayStarted() | events.RelayStopped() | events.Retried():
                return  # consumer events cover them, or they are of no interest
        observers.emit(event)

    return translate
