"""`Relay`: publish the messages of an outbox."""

import asyncio
from collections.abc import Coroutine, Iterable, Mapping

from postroom._internal.arguments import check_arguments
from postroom._internal.clock import Clock
from postroom.errors import SettingsError
from postroom.events import Observer
from postroom.message import State
from postroom.policies.route import DEFAULT_BROKER, Route, Routes
from postroom.relay.dispatcher import Dispatcher
from postroom.relay.lane_owner import LaneOwner
from postroom.relay.options import RelayOptions
from postroom.relay.publisher import Carrier, RelayBroker, TopicGate, carrier_of
from postroom.relay.results import Step
from postroom.relay.server_watch import ServerWatch
from postroom.store import Query, Store

_DRAIN_POLL = 0.02
"""Seconds between two checks of `drain`."""


class Relay(LaneOwner):
    """Publishes the messages in the outbox: at least once, in order per key.

    Any number of relays can run at once. They share the lanes, and only the owner of a lane
    publishes its messages. A message is published first and settled afterwards, so a crash can
    cause a duplicate but never a loss.
    """

    name: str

    def __init__(  # noqa: PLR0913
        self,
        store: Store,
        broker: RelayBroker | Carrier,
        *,
        brokers: Mapping[str, RelayBroker | Carrier] | None = None,
        routes: Iterable[Route] | None = None,
        options: RelayOptions | None = None,
        observers: Iterable[Observer] = (),
        clock: Clock | None = None,
        name: str | None = None,
        outbox: str | None = None,
        gate: TopicGate | None = None,
    ) -> None:
        """Create a relay from `store` to `broker`; both must already be open.

        `brokers` holds the additional brokers that routes refer to by name. An outage of one broker
        does not stop the routes of the others.

        `name` must be unique among all relays that ever run. The default consists of the host name,
        the process id and a suffix: a random part and the release, which `doctor` reads. A forked
        process adds its own id and suffix to either.
        `outbox` is sent in the header `postroom-outbox`. `Postroom` passes a `gate` that holds back
        the types which a group does not receive yet.
        """
        check_arguments(
            Relay.__init__,
            SettingsError,
            store=store,
            broker=broker,
            brokers=brokers,
            routes=routes,
            options=options,
            observers=observers,
            clock=clock,
            name=name,
            outbox=outbox,
        )
        super().__init__(store, options, observers, clock, name)
        by_name = {DEFAULT_BROKER: broker, **(brokers or {})}
        self._workers = [
            self._dispatcher(route, carrier_of(_broker_of(route, by_name), route, outbox, gate))
            for route in (Routes() if routes is None else routes)
            if route.uses_broker
        ]

    async def step(self) -> Step:
        """Do the work that is ready in every route, and return the counts. Never sleeps.

        Each route processes up to `overlap` batches concurrently, and all finish before the call
        returns. Raises StoreUnavailable while the database is unavailable.
        """
        self._rename_if_forked()
        if self._leases.due:
            await self._leases.renew()
        total = Step()
        for dispatcher in self._workers:
            total += await dispatcher.step()
        return total

    async def drain(self) -> bool:
        """While `run` runs, wait until any relay has settled the messages that are ready now.

        Returns False if some are paused or their broker is down. The caller sets the deadline.
        """
        began, drained = await self._store.now(), True
        self._wake_all()
        for dispatcher in self._workers:
            ready = Query(states=(State.READY,), route=dispatcher.route.name)
            while oldest := await self._store.find(ready, limit=1):
                if (oldest[0].created_at or began) > began:
                    break
                if not dispatcher.reachable or self._leases.is_paused(dispatcher.route.name):
                    drained = False
                    break
                await asyncio.sleep(_DRAIN_POLL)
        return drained

    async def leave(self) -> None:
        """Give up all lanes. Call this at shutdown if you drive the relay with `step`."""
        self._rename_if_forked()
        await self._leases.leave()

    def _background_loops(self) -> list[Coroutine[None, None, None]]:
        watch = ServerWatch(self._store, self._observers, lease=self._options.lease)
        return [*super()._background_loops(), watch.run()]

    def _dispatcher(self, route: Route, broker: RelayBroker | Carrier) -> Dispatcher:
        return Dispatcher(
            route,
            self._store,
            broker,
            self._leases,
            options=self._options,
            clock=self._clock,
            observers=self._observers,
        )


def _broker_of(route: Route, brokers: Mapping[str, RelayBroker | Carrier]) -> RelayBroker | Carrier:
    if route.broker not in brokers:
        raise SettingsError(
            f"route {route.name!r} goes to the broker {route.broker!r}, which this relay was not "
            f"given: Relay(..., brokers={{{route.broker!r}: ...}})"
        )
    return brokers[route.broker]
