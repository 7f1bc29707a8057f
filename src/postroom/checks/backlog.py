"""Tell whether an old message may still be on its way to a consumer."""

from collections.abc import Mapping
from datetime import datetime

from postroom.broker import Broker, HasDeadLetters, QueueStatus
from postroom.errors import BrokerError
from postroom.message import State
from postroom.policies.route import Routes
from postroom.store import Query, Store, inbox_route

_PENDING = tuple(state for state in State if state not in {State.SENT, State.DEAD})


class DrainCheck:
    """Reads the places where the messages of one application wait."""

    def __init__(self, outbox: Store, routes: Routes, brokers: Mapping[str, Broker]) -> None:
        self._outbox = outbox
        self._routes = routes
        self._brokers = brokers

    async def is_drained(self, consumer: str, inbox: Store, before: datetime) -> bool:
        """Return whether it is certain that no message from before then waits for the consumer."""
        # In the order in which a message moves, so that none passes unseen.
        if await self._outbox.find(Query(states=_PENDING, created_before=before), limit=1):
            return False
        if not await self._has_empty_queues(consumer):
            return False
        # No guard refuses the replay of a consumer's dead row, so those count too.
        stored = Query(route=inbox_route(consumer), states=(*_PENDING, State.DEAD))
        return not await inbox.find(stored, limit=1)

    async def _has_empty_queues(self, consumer: str) -> bool:
        queues: list[QueueStatus] = []
        for broker in self._brokers.values():
            # One that needs group names may omit groups, or deliveries that other processes hold.
            if not isinstance(broker, HasDeadLetters) or broker.needs_group_names:
                return False
            try:
                listed = await broker.queues()
            except BrokerError:
                return False
            queues += [queue for queue in listed if queue.group.partition("@")[0] == consumer]
        if not queues:  # it may belong to another service, with another broker
            return any(consumer in route.consumers for route in self._routes)
        return all(queue.ready == queue.out == queue.delayed == queue.dead == 0 for queue in queues)
