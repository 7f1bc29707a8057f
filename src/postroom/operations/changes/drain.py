"""Take what waits for a stopped consumer in its broker, so that an inbox can store it.

A count of 0 during a subscription proves nothing: RabbitMQ does not count the messages that are on
their way to a subscriber. So a drain first counts while the group has no subscriber, and ends only
when it has received that many, or when another such count is 0.
"""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from postroom._internal.tasks import cancel_until_done
from postroom.broker import ALL_TOPICS, Broker, Delivery, DeliveryFacts, HasBacklog, QueueStatus
from postroom.errors import BrokerUnavailable, DeliveryLost, InvalidOperation
from postroom.operations.groups import queue_size
from postroom.operations.notices import counted

_BATCH, _PREFETCH = 500, 1000
_CHECK_INTERVAL = 0.25
_EMPTY_CHECKS = 2
"""More than one, because a message can be between two states during the first."""
_QUIET_CHECKS = 8
"""After this many counts of 0, count again: the messages that have not arrived may have expired."""
_PATIENCE = 90.0
"""Seconds without progress; longer than any broker keeps the messages of a killed process."""


async def group_queues(broker: Broker, group: str, topics: Sequence[str] = ()) -> list[QueueStatus]:
    """Return the group's queues; on Kafka, for `topics` or else for those with an offset."""
    if isinstance(broker, HasBacklog):
        return list(await broker.backlog({group: topics}))
    raise InvalidOperation(f"the {broker.name} broker driver cannot list the backlog of a group")


async def idle_queues(broker: Broker, group: str, topics: Sequence[str] = ()) -> list[QueueStatus]:
    """Return the group's queues once no subscriber can hold messages that the counts omit."""
    deadline = time.monotonic() + _PATIENCE
    readings: list[list[QueueStatus]] = []
    while True:
        queues = await group_queues(broker, group, topics)
        if not any(queue.ready_by_partition for queue in queues):
            return queues
        subscribers = sum(queue.consumers or 0 for queue in queues)
        # RabbitMQ reports a quorum queue as empty if it has not answered in 250 ms, so count again.
        readings = [] if subscribers else [*readings, queues]
        if len(readings) == _EMPTY_CHECKS:
            return max(reversed(readings), key=lambda reading: sum(map(queue_size, reading)))
        if subscribers and time.monotonic() > deadline:
            raise BrokerUnavailable(
                f"group {group} still has {counted(subscribers, 'subscriber')}: stop any process "
                "that reads it, and run this again"
            )
        await asyncio.sleep(_CHECK_INTERVAL)


@dataclass(kw_only=True)
class Drain:
    """Passes on all that was published before `until`, in order, and acknowledges it after that."""

    broker: Broker
    group: str
    topics: Sequence[str]
    until: datetime
    store: Callable[[Sequence[Delivery]], Awaitable[None]]
    progress: Callable[[int, int], object]
    _taken: int = 0
    _progressed_at: float = 0

    async def run(self) -> None:
        """Raise BrokerUnavailable if messages are left that cannot be taken."""
        backlog, quiet_checks = await self._count(), _QUIET_CHECKS
        self._progressed_at = time.monotonic()
        while not await self._take(backlog, quiet_checks) and (backlog := await self._count()):
            self._require_progress(backlog.total())
            quiet_checks *= 2  # they may only be slow to arrive

    async def _count(self) -> Counter[int]:
        """Return the backlog by partition, or all of it under 0 if the counts omit nothing."""
        backlog = Counter[int]()
        for queue in filter(self._is_read, await idle_queues(self.broker, self.group, self.topics)):
            backlog.update(dict(enumerate(queue.ready_by_partition or [queue_size(queue)])))
        return +backlog

    async def _take(self, backlog: Counter[int], quiet_checks: int) -> bool:
        """Return False if the group looks empty, although a part of `backlog` has not arrived."""
        arrived = asyncio.Queue[Delivery]()
        subscription = self.broker.subscribe(self.topics, group=self.group, prefetch=_PREFETCH)
        async with subscription as deliveries:
            receiving = asyncio.create_task(_receive(deliveries, arrived))
            checked_at, empty_checks, most_buffered = time.monotonic(), 0, 0
            try:
                while empty_checks < (quiet_checks if backlog else _EMPTY_CHECKS):
                    batch = await _next_batch(arrived)
                    if receiving.done():
                        raise receiving.exception() or BrokerUnavailable("the subscription ended")
                    if batch:
                        empty_checks = 0 if backlog else empty_checks
                        backlog = await self._pass_on(batch, backlog)
                    if len(batch) < _BATCH and time.monotonic() - checked_at >= _CHECK_INTERVAL:
                        left, buffered = await self._remaining()
                        checked_at = time.monotonic()
                        if buffered > most_buffered:  # a driver may hold them back to sort them
                            most_buffered, self._progressed_at = buffered, checked_at
                        left += buffered if backlog else 0
                        empty_checks += not left
                        self._require_progress(left)
            finally:
                cancel_until_done(receiving)
                await asyncio.wait((receiving,))
        return not backlog

    async def _pass_on(self, batch: Sequence[Delivery], backlog: Counter[int]) -> Counter[int]:
        """Store and acknowledge the deliveries; return the rest of the backlog."""
        await self.store(batch)
        await asyncio.gather(*map(_ack, batch))
        rest = backlog - Counter(DeliveryFacts(delivery).partition_index for delivery in batch)
        if len(batch) == _BATCH or rest != backlog:
            self._progressed_at = time.monotonic()
        self._taken += len(batch)
        self.progress(self._taken, self._taken + rest.total())
        return rest

    async def _remaining(self) -> tuple[int, int]:
        """Return the size of the queues that may have older messages, and of our buffer."""
        queues = [
            queue
            for queue in await group_queues(self.broker, self.group, self.topics)
            if self._is_read(queue) and (queue.oldest_at is None or queue.oldest_at < self.until)
        ]
        # Without `counts_in_flight`, `out` is only what this process has received.
        buffered = 0 if self.broker.features.counts_in_flight else sum(q.out for q in queues)
        # A reading that omits our own subscription is that of a queue which has not answered.
        unanswered = sum(not queue.consumers for queue in queues if queue.ready_by_partition)
        return sum(map(queue_size, queues)) - buffered + unanswered, buffered

    def _is_read(self, queue: QueueStatus) -> bool:
        return queue.topic == ALL_TOPICS or queue.topic in self.topics

    def _require_progress(self, left: int) -> None:
        patience = _PATIENCE + self.broker.features.count_lag.total_seconds()
        if left and time.monotonic() - self._progressed_at > patience:
            raise BrokerUnavailable(
                f"group {self.group} still has {counted(left, 'message')}: stop any process that "
                "reads it or, if they keep arriving, pause their route"
            )


async def _receive(deliveries: AsyncIterator[Delivery], arrived: asyncio.Queue[Delivery]) -> None:
    async for delivery in deliveries:
        arrived.put_nowait(delivery)


async def _next_batch(arrived: asyncio.Queue[Delivery]) -> list[Delivery]:
    batch = []
    with suppress(TimeoutError):
        async with asyncio.timeout(_CHECK_INTERVAL):
            batch.append(await arrived.get())
    while len(batch) < _BATCH and not arrived.empty():
        batch.append(arrived.get_nowait())
    return batch


async def _ack(delivery: Delivery) -> None:
    with suppress(DeliveryLost):  # it comes again, and is then a duplicate
        await delivery.ack()
