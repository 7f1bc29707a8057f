"""Take what waits for a stopped consumer in its broker, so that an inbox can store it."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from datetime import datetime

from postroom._internal.tasks import cancel_until_done, timeout_after
from postroom.broker import ALL_TOPICS, BacklogReader, Broker, Delivery, Keeper, QueueStatus
from postroom.errors import BrokerUnavailable, DeliveryLost, InvalidOperation
from postroom.operations.groups import queue_size
from postroom.operations.notices import counted

_BATCH = 500
_CHECK_INTERVAL = 0.25
_PATIENCE = 90.0
"""Seconds without progress; longer than any broker keeps the messages of a killed process."""


async def group_queues(broker: Broker, group: str, topics: Sequence[str] = ()) -> list[QueueStatus]:
    """Return the group's queues; on Kafka, for `topics` or else for those with an offset."""
    if isinstance(broker, Keeper):
        return [queue for queue in await broker.queues() if queue.group == group]
    if isinstance(broker, BacklogReader):
        return list(await broker.backlog({group: topics}))
    raise InvalidOperation(f"the {broker.name} broker driver cannot list the backlog of a group")


async def drain(
    broker: Broker,
    group: str,
    topics: Sequence[str],
    *,
    until: datetime,
    store: Callable[[Sequence[Delivery]], Awaitable[None]],
    progress: Callable[[int, int], object],
) -> None:
    """Pass on all that was published before `until`, in order, and acknowledge it after that."""

    async def backlog() -> int:
        queues = await group_queues(broker, group, topics)
        return sum(_older(broker, queue, until, topics) for queue in queues)

    total, taken, empty_checks = await backlog(), 0, 0
    arrived = asyncio.Queue[Delivery]()
    async with broker.subscribe(topics, group=group, prefetch=2 * _BATCH) as deliveries:
        receiving = asyncio.create_task(_receive(deliveries, arrived))
        checked_at = progressed_at = time.monotonic()
        try:
            # Two checks, because a message can be on its way here during the first.
            while empty_checks < 2:  # noqa: PLR2004
                batch = await _next_batch(arrived)
                if receiving.done():
                    raise receiving.exception() or BrokerUnavailable("the subscription ended")
                if batch:
                    await store(batch)
                    await asyncio.gather(*map(_ack, batch))
                    taken += len(batch)
                    progress(taken, max(total, taken))
                if len(batch) == _BATCH or (batch and taken <= total):
                    progressed_at = time.monotonic()
                if len(batch) < _BATCH and time.monotonic() - checked_at >= _CHECK_INTERVAL:
                    left = await backlog()
                    empty_checks += not left
                    checked_at = time.monotonic()
                    if left and checked_at - progressed_at > _PATIENCE:
                        raise BrokerUnavailable(
                            f"group {group} still has {counted(left, 'message')}: stop any process "
                            "that reads it or, if they keep arriving, pause their route"
                        )
        finally:
            cancel_until_done(receiving)
            await asyncio.wait((receiving,))


def _older(broker: Broker, queue: QueueStatus, until: datetime, topics: Sequence[str]) -> int:
    """Return the size of the queue's backlog, or 0 if none of it is from before then."""
    is_read = queue.topic == ALL_TOPICS or queue.topic in topics
    if not is_read or (queue.oldest_at is not None and queue.oldest_at >= until):
        return 0
    # Without `counts_in_flight`, `out` is only what this process has received.
    return queue_size(queue) - (0 if broker.features.counts_in_flight else queue.out)


async def _receive(deliveries: AsyncIterator[Delivery], arrived: asyncio.Queue[Delivery]) -> None:
    async for delivery in deliveries:
        arrived.put_nowait(delivery)


async def _next_batch(arrived: asyncio.Queue[Delivery]) -> list[Delivery]:
    batch = []
    with suppress(TimeoutError):
        async with timeout_after(_CHECK_INTERVAL):
            batch.append(await arrived.get())
    while len(batch) < _BATCH and not arrived.empty():
        batch.append(arrived.get_nowait())
    return batch


async def _ack(delivery: Delivery) -> None:
    with suppress(DeliveryLost):  # it comes again, and is then a duplicate
        await delivery.ack()
