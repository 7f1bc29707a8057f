"""Consume from a queue that others declared, as its only consumer.

Such a queue seldom has a single active consumer, and the user may only be allowed to read it. A
classic queue enforces an exclusive consumer. A quorum queue ignores that flag, so its consumers are
counted before subscribing, and again before the first delivery is passed on.

A consumer's prefetch is fixed. To get more messages without requeuing any, a new consumer replaces
it on the same channel. RabbitMQ requeues a channel's messages consumer by consumer, in the order of
their tags or of their creation, so the tags ascend.

Workers subscribe after a random delay, so that two seldom do so within the same milliseconds; an
overloaded machine makes that more likely. If all workers stand by, `status` warns and the alert
PostroomNoWorker fires. A message with malformed properties is delivered without them.

A stream is refused, because Postroom keeps no offset in it: the consumer pauses, and `doctor`
reports a problem. To learn a queue's type, the driver asks for a stream offset once per connection,
which RabbitMQ logs as a channel error. Servers before 3.10 do not tell the type, so on 3.9 only a
subscribing consumer notices a stream.

A service that only consumes from foreign queues and exchanges does not need Postroom's exchange.
Postroom never unbinds or deletes a named queue.
"""

import asyncio
import random
from bisect import bisect_left

from pamqp import commands

from postroom._internal.logs import get_logger
from postroom.broker import APPLY
from postroom.brokers.rabbitmq.channel import Channel, Closed, RawMessage
from postroom.brokers.rabbitmq.client import (
    MAX_PREFETCH,
    QueueInUse,
    apply,
    consume,
    exists,
    passive,
    queue_missing,
    stream_problem,
)
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.subscription import (
    DEFAULT_DELIVERY_LIMIT,
    OversizedError,
    RabbitmqDelivery,
    Subscription,
)
from postroom.brokers.rabbitmq.topology import retry_route
from postroom.errors import BrokerUnavailable, TopologyMissing

_log = get_logger(__name__)

_POLL_SECONDS = 1.0
_GRACE_POLLS = 5
"""A stopping consumer cancels first, and still has messages when a classic queue counts it out."""
_CONFIRM_SECONDS = 0.1
"""The time in which a process that also counted no consumer subscribes, notices and leaves."""
_RECOVERY_WINDOW = 2000
"""What a quorum queue gives a consumer without a prefetch limit."""
_RECOVERY_STEP = _RECOVERY_WINDOW // 16
"""Keeps a channel below 32 consumers, up to which RabbitMQ 3 keeps them in order."""
_FULL_POLL_SECONDS = 0.05
_COPY_TIMEOUT = 5.0
_UNTOLD_STREAMS = (3, 9)
"""The one version that has streams, and does not tell a queue's type."""
_LAST_DELIVERY = "it was not handled in the last delivery that its queue's delivery limit allows"
_random = random.SystemRandom()


class ForeignSubscription(Subscription):
    """Stands by while the queue has another consumer, unless the group gives up order."""

    is_standing_by = False
    takeover_seconds = _POLL_SECONDS * _GRACE_POLLS * 2
    """The time that a standby needs to take over after this subscription has ended."""
    _has_warned = False
    _is_exclusive = False
    _consumer_window = 0
    _last_tags: tuple[int, ...] = ()
    """The last delivery tag of each consumer that has been replaced."""

    @property
    def _is_ordered(self) -> bool:
        return self.names.single_active and self.names.ordered.get(self.group, True)

    async def start(self, connection: Connection, prefetch: int) -> None:
        """Start consuming or standing by. Raises BrokerUnavailable."""
        self.version = connection.version
        self._prefetch = prefetch
        self._unsorted = self._is_ordered
        await self._consumers(connection)
        if self.has_retry_queues:
            if not await exists(connection, "queue", self.queues[1]):
                raise TopologyMissing(f"the queue {self.queues[1]!r} does not exist; {APPLY}")
            # Each time, because the owner may have recreated the queue, and retries would be lost.
            await apply(connection, [retry_route(self.names, self.queues[0])])
        if not self._is_ordered:
            await self._open_first(connection, exclusive=False)
            return
        is_active = await self._take_over(connection)
        self._spawn(self._sorting, self._watch(connection, is_active=is_active))

    async def resize(self, prefetch: int) -> bool:
        """Raise the prefetch without requeuing; a lower one needs a new subscription."""
        if prefetch < self._prefetch:
            return False
        self._prefetch = prefetch
        self._changed.set()
        self._spawn(self._sorting, self._widen_when_full(prefetch))
        return True

    async def leave(self) -> None:
        """Also save the messages that the queue deletes when it gets them back."""
        held = sorted(self._held(), key=lambda delivery: delivery.position)
        try:
            await self._save([delivery for delivery in held if self._is_last(delivery)])
        finally:
            await super().leave()

    def _is_last(self, delivery: RabbitmqDelivery) -> bool:
        limit = self.limit and self.limit.deliveries
        if self.limit is None and self.version >= (4, 0):
            limit = DEFAULT_DELIVERY_LIMIT + 1
        return limit is not None and delivery.delivery_count == limit

    async def _save(self, deliveries: list[RabbitmqDelivery]) -> None:
        try:
            async with asyncio.timeout(_COPY_TIMEOUT):
                while deliveries:
                    await deliveries[0].copy_to_dead_letters(_LAST_DELIVERY)
                    deliveries.pop(0)
        except (BrokerUnavailable, OversizedError, TimeoutError) as error:
            _log.error(
                "queue %s removes %d messages at its delivery limit, and %s cannot take them (%r): "
                "have their producer send them again. Their ids: %r",
                self.queues[0],
                len(deliveries),
                self.queues[1],
                error,
                [delivery.message.id for delivery in deliveries],
            )

    async def _widen_when_full(self, prefetch: int) -> None:
        """Wait for a full window: RabbitMQ requeues what is on its way to a cancelled consumer."""
        while self._channel is not None and self._prefetch == prefetch:
            consumers = list(map(self._consumer_of, self._held()))
            if consumers.count(len(self._last_tags)) >= self._consumer_window:
                await self._replace_consumer(self._channel, prefetch)
                return
            await asyncio.sleep(_FULL_POLL_SECONDS)

    async def _open_first(self, connection: Connection, *, exclusive: bool) -> Channel:
        self._is_exclusive = exclusive
        self._consumer_window = window = min(self._prefetch, MAX_PREFETCH)
        channel = await self._open(connection, window, exclusive=exclusive, tag=self._tag)
        # Only a stream does not count this consumer.
        if self.version == _UNTOLD_STREAMS and not await self._consumers(connection):
            stream = stream_problem(self.queues[0])
            raise TopologyMissing(f"{stream.problem}; {stream.fix}")
        return channel

    async def _replace_consumer(self, channel: Channel, window: int) -> None:
        """Receive up to `window` further messages, and keep those that have arrived."""
        self._consumer_window = window
        self._window += window
        cancel = commands.Basic.Cancel(consumer_tag=self._tag)
        self._last_tags += (max(delivery.tag for delivery in self._held()),)
        await channel.call(cancel, commands.Basic.CancelOk)
        await consume(channel, self.queues[0], window, exclusive=self._is_exclusive, tag=self._tag)

    @property
    def _tag(self) -> str:
        return f"postroom-{len(self._last_tags):04}"

    async def _watch(self, connection: Connection, *, is_active: bool) -> None:
        if not is_active:
            await self._stand_by(connection)
        earlier = self._own_consumers()
        while await self._consumers(connection) <= max(earlier, self._own_consumers()):
            earlier = self._own_consumers()
            await asyncio.sleep(_POLL_SECONDS * _GRACE_POLLS)
        self._warn_of_order("another consumer has joined")

    def _own_consumers(self) -> int:
        """A quorum queue counts a replaced consumer until its messages are acknowledged."""
        return len({len(self._last_tags), *map(self._consumer_of, self._held())})

    def _consumer_of(self, delivery: RabbitmqDelivery) -> int:
        return bisect_left(self._last_tags, delivery.tag)

    def _held(self) -> list[RabbitmqDelivery]:
        return [*self._in_flight, *self._ready]

    async def _stand_by(self, connection: Connection) -> None:
        _log.warning(
            "%s is standing by, because queue %s has another consumer and two would reorder keys; "
            "it takes over when that one stops (ordered=False shares the queue)",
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
        channel = await self._consume_alone(connection)
        step = self._consumer_window
        while channel is not None:
            has_all = await self._receive_redeliveries(channel)
            # A classic queue has no delivery counts, and keeps the order by itself.
            is_counted = any(delivery.requeues(self.version) for delivery in self._ready)
            if has_all or not is_counted or self._window >= _RECOVERY_WINDOW:
                self._sort()
                return True
            await self._replace_consumer(channel, step)
            step = max(step, _RECOVERY_STEP)
        return False

    async def _consume_alone(self, connection: Connection) -> Channel | None:
        # A classic queue with a single active consumer refuses every exclusive one.
        for exclusive in (True, False):
            if await self._consumers(connection):
                break
            try:
                channel = await self._open_first(connection, exclusive=exclusive)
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
            if self._is_ordered:
                self._warn_of_order("another reader has requeued messages after the takeover")
        super().arrived(content)

    def channel_closed(self, how: Closed) -> None:
        """Fail the subscription, unless it only has to stand by."""
        if not how.is_in_use:
            super().channel_closed(how)
