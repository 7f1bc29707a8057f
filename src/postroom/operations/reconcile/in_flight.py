"""Estimate which unhandled messages a broker can still deliver; none tells their ids."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import timedelta

from postroom._internal.clock import to_micros
from postroom.broker import ALL_TOPICS, Broker, HasBacklog, HasDeadLetters, QueueStatus
from postroom.consumer import Consumer
from postroom.errors import ListingUnavailable
from postroom.observe.worker_reports import WATCH, read_stalls
from postroom.operations.groups import queue_size
from postroom.operations.reconcile.candidates import Candidates
from postroom.store import Store, inbox_route, pauses_by_route

_POLL = 0.25
_QUIET = 1.0
"""Seconds in which no candidate may arrive, if the broker counts unacknowledged messages."""
_MAX_WAITS = 3
"""A consumer that is not quiet after this many such periods is still catching up."""
_SKEW = timedelta(minutes=1)
"""How far a broker's clock may be ahead of the database's."""


@dataclass(slots=True)
class InFlight:
    """The most that a consumer's broker can still have of the candidates."""

    size: int
    sent_since: int = 0
    is_open_ended: bool = False
    """Whether candidates kept arriving, or workers may hold deliveries that are not counted."""
    has_dead: bool = False


async def watch_backlog(
    broker: Broker,
    consumer: Consumer,
    inbox: Store,
    candidates: Candidates,
    recheck: Callable[[], Awaitable[None]],
) -> InFlight:
    """Read the queues and recheck the candidates in turn, until no more of them arrive.

    All candidates were sent before the first reading, so the smallest reading bounds them.
    """
    backlog = InFlight(len(candidates))
    began = arrived_at = time.monotonic()
    while True:
        queues, before = await _queues(broker, consumer), len(candidates)
        waiting = [queue for queue in queues if queue_size(queue)]
        backlog.size = min(backlog.size, sum(map(queue_size, waiting)))
        backlog.has_dead = any(queue.dead for queue in queues)
        times = [queue.oldest_at for queue in waiting if queue.oldest_at]
        is_dated = bool(times) and len(times) == len(waiting)
        backlog.sent_since = to_micros(min(times) - _SKEW) if is_dated else 0
        await recheck()
        if not candidates or all(queue.consumers == 0 for queue in queues):
            return backlog
        is_counted, now = broker.features.counts_in_flight, time.monotonic()
        quiet = _QUIET if is_counted else WATCH
        arrived_at = now if len(candidates) < before else arrived_at
        if now - arrived_at >= quiet:
            stalls = {} if is_counted else await read_stalls(inbox, [consumer.name])
            backlog.is_open_ended = any(stalls.get(consumer.name, ()))
            if not is_counted and any(queue.consumers for queue in queues):
                pauses = await pauses_by_route(inbox)
                backlog.is_open_ended |= inbox_route(consumer.name) in pauses
            return backlog
        if arrived_at - began >= _MAX_WAITS * quiet:
            backlog.is_open_ended = True
            return backlog
        await asyncio.sleep(_POLL)


async def _queues(broker: Broker, consumer: Consumer) -> list[QueueStatus]:
    """Return the consumer's queues, and those that keep its topics for a first subscriber."""
    group, topics = consumer.group, consumer.topics
    if isinstance(broker, HasDeadLetters):
        return [
            queue
            for queue in await broker.queues()
            if queue.group in {group, ""} and queue.topic in {ALL_TOPICS, *topics}
        ]
    if isinstance(broker, HasBacklog) and (queues := await broker.backlog({group: topics})):
        return list(queues)
    raise ListingUnavailable(f"{broker.name} does not report the backlog of {group}")
