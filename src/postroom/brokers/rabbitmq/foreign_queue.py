"""Consume from a queue that others declared, as its only consumer.

Such a queue seldom has a single active consumer, and the user may only be allowed to read it. A
classic queue enforces an exclusive consumer. A quorum queue ignores that flag, so its consumers are
counted before subscribing, and again before the first delivery is passed on.
"""

import asyncio
import logging
import random

from postroom.broker import APPLY
from postroom.brokers.rabbitmq.channel import Channel, Closed, RawMessage
from postroom.brokers.rabbitmq.client import (
    MAX_PREFETCH,
    QueueInUse,
    apply,
    exists,
    passive,
    queue_missing,
)
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.subscription import Subscription
from postroom.brokers.rabbitmq.topology import retry_route
from postroom.errors import TopologyMissing

_log = logging.getLogger(__name__)

_POLL_SECONDS = 1.0
_GRACE_POLLS = 5
"""A stopping consumer cancels first, and still has messages when a classic queue counts it out."""
_CONFIRM_SECONDS = 0.1
"""The time in which a process that also counted no consumer subscribes, notices and leaves."""
_RECOVERY_WINDOW = 2000
"""What a quorum queue gives a consumer without a prefetch limit."""
_random = random.SystemRandom()


class ForeignSubscription(Subscription):
    """Stands by while the queue has another consumer, unless `single_active` is off."""

    is_standing_by = False
    _has_warned = False

    async def start(self, connection: Connection, prefetch: int) -> None:
        """Start consuming or standing by. Raises BrokerUnavailable."""
        self._version = connection.version
        self._prefetch = prefetch
        self._unsorted = self.names.single_active
        await self._consumers(connection)
        if self.has_retry_queues:
            if not await exists(connection, "queue", self.queues[1]):
                raise TopologyMissing(f"the queue {self.queues[1]!r} does not exist; {APPLY}")
            # Each time, because the owner may have recreated the queue, and retries would be lost.
            await apply(connection, [retry_route(self.names, self.queues[0])])
        if not self.names.single_active:
            await self._open(connection, min(prefetch, MAX_PREFETCH))
            return
        is_active = await self._take_over(connection)
        self._spawn(self._sorting, self._watch(connection, is_active=is_active))

    async def _watch(self, connection: Connection, *, is_active: bool) -> None:
        if not is_active:
            await self._stand_by(connection)
        while await self._consumers(connection) <= 1:  # noqa: ASYNC110 - AMQP has no such event
            await asyncio.sleep(_POLL_SECONDS * _GRACE_POLLS)
        self._warn_of_order("another consumer has joined")

    async def _stand_by(self, connection: Connection) -> None:
        _log.warning(
            "%s is standing by, because queue %s has another consumer and two would reorder keys; "
            "it takes over when that one stops (?single_active_consumer=false shares the queue)",
            self.group,
            self.queues[0],
        )
        self.is_standing_by = True
        idle_polls = 0
        while idle_polls < _GRACE_POLLS or not await self._take_over(connection):
            await asyncio.sleep(_POLL_SECONDS * _random.uniform(0.5, 1.5))
            idle_polls = 0 if await self._consumers(connection) else idle_polls + 1
        self.is_standing_by = False
        _log.info("%s has taken over queue %s", self.group, self.queues[0])

    async def _take_over(self, connection: Connection) -> bool:
        """Become the only consumer, with requeued messages in order; see `redeliveries`."""
        queues = await passive(connection, self.queues[0])
        if any(queue.message_count and not queue.consumer_count for queue in queues):
            # Keeps processes that start together from subscribing at the same moment.
            await asyncio.sleep(_POLL_SECONDS * _random.random())
        channel = await self._consume_alone(connection, min(self._prefetch, MAX_PREFETCH))
        while channel is not None:
            has_all = await self._receive_redeliveries(channel)
            # A classic queue has no delivery counts, and keeps the order by itself.
            is_counted = any(delivery.requeues(self._version) for delivery in self._ready)
            if has_all or not is_counted or self._window >= _RECOVERY_WINDOW:
                self._sort()
                return True
            await self._requeue_all(channel)
            await asyncio.sleep(_CONFIRM_SECONDS)  # until the queue has counted this consumer out
            channel = await self._consume_alone(connection, _RECOVERY_WINDOW)
        return False

    async def _consume_alone(self, connection: Connection, window: int) -> Channel | None:
        # A classic queue with a single active consumer refuses every exclusive one.
        for exclusive in (True, False):
            if await self._consumers(connection):
                break
            try:
                channel = await self._open(connection, window, exclusive=exclusive)
            except QueueInUse:
                continue
            if await self._consumers(connection) <= 1:
                await asyncio.sleep(_CONFIRM_SECONDS)
                return channel
            if self._ready:
                self._warn_of_order("another consumer subscribed at the same moment")
            await self._requeue_all(channel)
            break
        return None

    async def _consumers(self, connection: Connection) -> int:
        for queue in await passive(connection, self.queues[0]):
            return queue.consumer_count or 0
        raise queue_missing(self.names, self.group)

    def _warn_of_order(self, cause: str) -> None:
        _log.warning("keys of queue %s may be out of order, because %s", self.queues[0], cause)

    def arrived(self, content: RawMessage) -> None:
        """Buffer a delivery, and report one that newer messages may have overtaken."""
        if content.redelivered and not (self._only_redeliveries or self._has_warned):
            self._has_warned = True
            if self.names.single_active:
                self._warn_of_order("another reader has requeued messages after the takeover")
        super().arrived(content)

    def channel_closed(self, how: Closed) -> None:
        """Fail the subscription, unless it only has to stand by."""
        if not how.is_in_use:
            super().channel_closed(how)
