"""Detect that a relay or consumers have nothing left to do, and count what remains."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta

from postroom.app import Postroom
from postroom.app.wiring import resources_of
from postroom.broker import ALL_TOPICS, HasDeadLetters
from postroom.consumer import Consumer
from postroom.desk.running_rows import is_handed_over, running_rows
from postroom.errors import BrokerUnavailable, InvalidOperation, ListingUnavailable
from postroom.message import State
from postroom.operations.groups import queue_size
from postroom.operations.selection import ALL
from postroom.operations.status.model import PENDING
from postroom.store import Pause, Query, Store, consumer_of, inbox_route, pauses_by_route

POLL_INTERVAL = 0.1
"""Seconds between two checks."""
_PAGE = 500
Empty = Callable[[], Awaitable[bool]]


def outbox_empty(postroom: Postroom) -> Empty:
    """Return an emptiness check for this relay's unpaused routes; others might never drain."""

    async def empty() -> bool:
        store = postroom.store
        pauses = await pauses_by_route(store)
        for route in postroom.routes:
            if route.name in pauses:
                continue
            # A held row can become ready during the second check, so the first is repeated.
            for check in (_has_work, _has_freed_rows, _has_work):
                if await check(store, route.name):
                    return False
        return True

    return empty


async def _has_freed_rows(store: Store, route: str) -> bool:
    """Return whether a key is still held although its head was released or discarded."""
    held, checked = Query(states=(State.HELD,), route=route), set[str | None]()
    while rows := await store.find(held, limit=_PAGE):
        for key in {one.message.key for one in rows} - checked:
            checked.add(key)
            heads = Query(states=(State.WAITING, State.DEAD), route=route, key=key)
            if not any(one.blocks for one in await store.find(heads, limit=ALL)):
                return True
        held = replace(held, after_seq=rows[-1].seq)
    return False


async def _has_work(store: Store, route: str) -> bool:
    """Return whether a route has messages that are ready or due; later and held ones do not count.

    A row stays ready until it is settled, including while it is in flight.
    """
    ready = Query(states=(State.READY,), route=route)
    timed = (State.WAITING, State.SCHEDULED)
    due = Query(states=timed, route=route, due_before=await store.now())
    # Order matters: a due row can become ready between the two queries.
    return bool(await store.find(due, limit=1) or await store.find(ready, limit=1))


async def remaining(postroom: Postroom) -> tuple[int, Mapping[str, int]]:
    """Return the number of waiting messages, and the unsent counts of unserved routes.

    A route is unserved if neither this relay nor any live one serves it.
    """
    stats = await postroom.store.stats()
    served = {route.name for route in postroom.routes}
    served.update(*(relay.routes for relay in stats.relays if relay.alive))
    unsent = {
        route: sum(counts.get(state, 0) for state in PENDING)
        for route, counts in sorted(stats.counts.items())
        if consumer_of(route) is None
    }
    unserved = {route: count for route, count in unsent.items() if count and route not in served}
    return sum(unsent.values()) - sum(unserved.values()), unserved


async def paused_routes(postroom: Postroom) -> list[Pause]:
    """Return the pauses that keep this relay's routes from becoming empty."""
    return [
        pause
        for route, pause in (await pauses_by_route(postroom.store)).items()
        if postroom.routes.named(route) and await _has_work(postroom.store, route)
    ]


async def paused_consumers(postroom: Postroom, consumers: Sequence[Consumer]) -> list[Pause]:
    """Return the pauses that keep these consumers' queues and inboxes from becoming empty."""
    return [
        pause
        for consumer in consumers
        if (pause := await _pause_of(consumer))
        and not await queues_empty(postroom, [consumer], skip_paused=False)()
    ]


async def _pause_of(consumer: Consumer) -> Pause | None:
    return (await pauses_by_route(consumer.store)).get(inbox_route(consumer.name))


def queues_empty(
    postroom: Postroom, consumers: Sequence[Consumer], *, skip_paused: bool = True
) -> Empty:
    """Return an emptiness check for these consumers' queues and inboxes."""
    keepers: dict[str, HasDeadLetters] = {}
    for consumer in consumers:
        broker = resources_of(postroom).broker_for(consumer)
        if broker is None or consumer.broker is None:
            continue
        if not isinstance(broker, HasDeadLetters):
            raise InvalidOperation(f"{broker.name} cannot report whether a queue is empty")
        keepers[consumer.broker] = broker
    resources_of(postroom).know(consumer.group for consumer in consumers)

    async def empty() -> bool:
        active = [
            consumer for consumer in consumers if not (skip_paused and await _pause_of(consumer))
        ]
        for name, keeper in keepers.items():
            subscribed = [consumer for consumer in active if consumer.broker == name]
            if subscribed and not await _broker_empty(subscribed, keeper):
                return False
        # Check the inboxes last: failed messages move from a queue to an inbox, never back.
        return not any([await _has_stored_work(consumer) for consumer in active])

    async def empty_twice() -> bool:
        """Check twice, because one check can miss a message that is moving between two places."""
        if not await empty():
            return False
        await asyncio.sleep(POLL_INTERVAL)
        return await empty()

    return empty_twice


async def _has_stored_work(consumer: Consumer) -> bool:
    """Return whether the consumer has stored messages that are ready, due or being handled."""
    store = consumer.store
    route = inbox_route(consumer.name)
    if await running_rows(store, Query(states=(State.WAITING,), route=route)):
        return True
    # The call of a killed worker is due within a lease; each new process then postpones it once.
    soon = await store.now() + max(2 * consumer.lease, timedelta(seconds=1))
    waiting = await store.find(
        Query(states=(State.WAITING,), route=route, due_before=soon), limit=100
    )
    if any(map(is_handed_over, waiting)):
        return True
    return await _has_work(store, route)


async def count_stored(consumers: Sequence[Consumer]) -> int:
    """Return how many messages still wait in the inboxes of these consumers."""
    count = 0
    for consumer in consumers:
        counts = (await consumer.store.stats()).counts.get(inbox_route(consumer.name), {})
        count += sum(counts.get(state, 0) for state in PENDING)
    return count


async def _broker_empty(consumers: Sequence[Consumer], broker: HasDeadLetters) -> bool:
    wanted = {(consumer.group, topic) for consumer in consumers for topic in consumer.topics}
    whole = {(consumer.group, ALL_TOPICS) for consumer in consumers}
    try:
        queues = await broker.queues()
    except ListingUnavailable as error:
        problem = f"the broker cannot report whether a queue is empty: {error.reason}"
        raise InvalidOperation(problem) from error
    except BrokerUnavailable:
        return False
    ours = [queue for queue in queues if (queue.group, queue.topic) in wanted | whole]
    if any(one.mode == "broker" for one in consumers) and any(q.delayed is None for q in ours):
        return False
    # A group is listed only once it has subscribed; until then its backlog is unknown.
    listed = {(queue.group, queue.topic) for queue in ours}
    complete = all({one, (one[0], ALL_TOPICS)} & listed for one in wanted)
    return complete and not any(map(queue_size, ours))
