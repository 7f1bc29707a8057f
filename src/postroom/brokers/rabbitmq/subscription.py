"""Receive deliveries from a queue, and acknowledge, retry, release or reject them."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from itertools import count
from typing import Any, NamedTuple, Self

from pamqp import commands

from postroom._internal.clock import LONGEST, to_micros
from postroom._internal.logs import get_logger
from postroom._internal.printable import printable
from postroom._internal.store_clock import store_now
from postroom._internal.tasks import wait_at_most
from postroom.brokers.rabbitmq import frames, mapping
from postroom.brokers.rabbitmq.acks import AckBuffer
from postroom.brokers.rabbitmq.channel import Channel, Closed, RawMessage
from postroom.brokers.rabbitmq.client import MAX_PREFETCH, consume
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.frames import Table
from postroom.brokers.rabbitmq.mapping import Copy
from postroom.brokers.rabbitmq.redeliveries import OrderCheck, PrefetchRecord
from postroom.brokers.rabbitmq.topology import MAX_DELAY, Names, delay_route
from postroom.brokers.subscription import BufferedSubscription
from postroom.errors import BrokerUnavailable, DeliveryLost
from postroom.message import Message

_log = get_logger(__name__)

_TIMEOUT = 5.0
_RECORD_TIMEOUT = 1.0
_QUIET = 0.025
"""Seconds without a delivery after which an empty queue is taken to have sent everything."""
_CLOCK_TOLERANCE = timedelta(milliseconds=20)
"""Tolerance for clock differences: a message this close to its due time is delivered."""
DEFAULT_DELIVERY_LIMIT = 20
"""How often a quorum queue of RabbitMQ 4 requeues a message, unless it is told otherwise."""
UNLIMITED = sys.maxsize

PublishCopy = Callable[[str, str, Copy], Awaitable[None]]
"""Publishes to an exchange with a routing key. Raises BrokerUnavailable or OversizedError."""


class OversizedError(Exception):
    """A copy's properties do not fit into one frame, or its body exceeds the server's limit."""


class QueueLimit(NamedTuple):
    """What is known of a queue's delivery limit."""

    is_counted: bool
    deliveries: int | None = None
    """`UNLIMITED` if it has none; None if the API has not told its policy."""


class Subscription(BufferedSubscription["RabbitmqDelivery"]):
    """Iterates over deliveries until `leave`. Raises BrokerUnavailable if the channel is lost."""

    def __init__(
        self,
        names: Names,
        group: str,
        publish_copy: PublishCopy,
        record: PrefetchRecord,
        partition: int = 0,
    ) -> None:
        """Consume for `group`; retries and dead letters are published with `publish_copy`."""
        super().__init__()
        self.names = names
        self.group = group
        self.partition = partition
        self.queues = names.queue(group, partition), names.dead(group)
        self.publish_copy = publish_copy
        self.is_foreign = names.has_foreign_queue(group)
        """Whether the queue may lack a dead-letter exchange, so that a reject drops a message."""
        self.has_retry_queues = names.has_retry_queues(group)
        self.limit: QueueLimit | None = None
        """What the management API has told."""
        self._channel: Channel | None = None
        self._acks: AckBuffer | None = None
        self._prefetch = 0
        self._window = 0
        """The channel's prefetch, which exceeds `_prefetch` if more messages were requeued."""
        self.version = (0, 0)
        self._connection: Connection | None = None
        self._record = record
        self._unsorted = names.queue_type == "quorum" and names.single_active
        """Whether deliveries are held back for `_restore_order`."""
        self._sorting: set[asyncio.Task[None]] = set()
        self._arrival = asyncio.Event()
        self._only_redeliveries = True
        self._order_check: OrderCheck | None = None

    @property
    def ended(self) -> bool:
        """Whether the subscription has ended, so that its deliveries cannot be acknowledged."""
        return self.closed or self._channel is None or self._channel.ended is not None

    async def start(self, connection: Connection, prefetch: int) -> None:
        """Start consuming on a channel of its own. Raises BrokerUnavailable."""
        self._connection, self.version = connection, connection.version
        self._prefetch = prefetch
        channel = await self._consume(connection, min(prefetch, MAX_PREFETCH))
        if self._unsorted:
            self._spawn(self._sorting, self._restore_order(connection, channel))

    async def _consume(self, connection: Connection, window: int) -> Channel:
        if self._unsorted:
            await self._record.raise_to(connection, window)
        return await self._open(connection, window)

    async def _open(
        self, connection: Connection, window: int, *, exclusive: bool = False, tag: str = ""
    ) -> Channel:
        self._window = window
        channel = self._channel = await connection.channel(self)
        self._acks = AckBuffer(channel)
        await consume(channel, self.queues[0], window, exclusive=exclusive, tag=tag)
        return channel

    async def _requeue_all(self, channel: Channel) -> None:
        """Close the channel without ending the subscription."""
        channel.listener = None
        self._ready.clear()
        self._arrival.clear()
        self._only_redeliveries = True
        await channel.close()

    async def _restore_order(self, connection: Connection, channel: Channel) -> None:
        """Once this consumer is active, receive all requeued messages and sort them."""
        while True:
            await self._arrival.wait()
            # Again, because the active consumer may have lowered it while this was a standby.
            await self._record.raise_to(connection, self._window)
            if await self._receive_redeliveries(channel):
                break
            if (recorded := await self._record.read(connection)) <= self._window:
                break
            _log.warning(
                "subscribing to queue %s again with an earlier consumer's prefetch of %d, to keep "
                "the order of requeued messages",
                self.queues[0],
                recorded,
            )
            # A consumer's prefetch cannot change, and `basic.cancel` would let a standby overtake.
            await self._requeue_all(channel)
            channel = await self._consume(connection, recorded)
        if not self.ended:
            await self._record.lower_to(connection, self._window)
            self._order_check = OrderCheck(self.queues[0])
            self._sort()

    async def _receive_redeliveries(self, channel: Channel) -> bool:
        """Wait for the requeued messages; return False if they fill the window."""
        status = commands.Queue.Declare(queue=self.queues[0], passive=True)
        while self._only_redeliveries:
            if len(self._ready) >= self._window:
                return False
            self._arrival.clear()
            queue = await channel.call(status, commands.Queue.DeclareOk)
            await wait_at_most(self._arrival.wait(), _TIMEOUT if queue.message_count else _QUIET)
            # The first reply can overtake deliveries. This one follows those that the channel has.
            await channel.call(status, commands.Queue.DeclareOk)
            if not self._arrival.is_set():
                break
        return True

    def _sort(self) -> None:
        self._ready.sort(key=lambda delivery: -delivery.requeues(self.version))
        for position, delivery in enumerate(self._ready):
            delivery.position = position
            if self._order_check is not None:
                self._order_check.add(delivery.message, delivery.requeues(self.version))
        self._unsorted = False
        self._changed.set()

    def untrack(self, delivery: RabbitmqDelivery) -> None:
        """Stop counting a delivery as in flight, which makes room for a buffered one."""
        super().untrack(delivery)
        if self._ready:
            self._changed.set()

    def _next(self) -> RabbitmqDelivery | None:
        while self._ready and not self._unsorted and len(self._in_flight) < self._prefetch:
            delivery = self._ready.pop(0)
            if (move := delivery.move_if_untimely()) is None:
                return delivery.deliver()
            self._spawn(self._moves, move)
        return None

    def requeue(self, delivery: RabbitmqDelivery) -> None:
        """Redeliver a message locally, ahead of all later ones.

        A requeue in RabbitMQ would put it behind the prefetched messages and count as a failure.
        """
        redelivery = delivery.redelivery()
        at = sum(other.position < redelivery.position for other in self._ready)
        self._ready.insert(at, redelivery)
        self._changed.set()

    @property
    def acks(self) -> AckBuffer:
        """Acknowledges and rejects its deliveries. Raises DeliveryLost."""
        if self.ended or self._acks is None:
            raise _lost()
        return self._acks

    def flush(self) -> None:
        """Send the delayed acknowledgements."""
        if not self.ended:
            self.acks.flush()

    async def leave(self) -> None:
        """Close the channel; RabbitMQ requeues unacknowledged deliveries."""
        for task in self._sorting:
            task.cancel()
        try:
            if self._unsorted and self._connection is not None and not self.ended:
                # A standby can become active just before it leaves, as when a whole group pauses.
                with suppress(BrokerUnavailable, TimeoutError):
                    async with asyncio.timeout(_RECORD_TIMEOUT):
                        await self._record.raise_to(self._connection, self._window)
            await self._wait_for_moves(_TIMEOUT)
        finally:
            self.flush()
            self.closed = True
            self._changed.set()
            closing = self._channel.drop() if self._channel is not None else None
        if self._channel is not None and closing is not None:
            await asyncio.wait((closing,), timeout=_TIMEOUT)
            if not closing.done():
                self._channel.connection.abort("the broker did not answer in time")

    # Channel callbacks

    def arrived(self, content: RawMessage) -> None:
        """Buffer a delivery. Postroom's own queue dead-letters a malformed one unchanged."""
        if self.ended:
            return
        self.acks.received(content.tag)
        try:
            delivery = RabbitmqDelivery(self, content)
        except frames.Malformed:
            if not self.is_foreign:
                self.acks.reject(content.tag)
                return
            _log.warning("ignoring the malformed properties of a message in %s", self.queues[0])
            delivery = RabbitmqDelivery(self, replace(content, header=frames.NO_PROPERTIES))
        if not content.redelivered:
            self._only_redeliveries = False
        elif self._only_redeliveries and self._order_check is not None:
            self._order_check.add_late(delivery.message, delivery.requeues(self.version))
        self._ready.append(delivery)
        self._arrival.set()
        self._changed.set()

    def acknowledged(self, tag: int, *, multiple: bool, positive: bool) -> None:
        """Do nothing: this channel does not publish."""

    def cancelled(self) -> None:
        """Fail the subscription, because its queue was deleted or the queue's leader moved."""
        self.fail("the broker cancelled the consumer: its queue was deleted or has moved")

    def channel_closed(self, how: Closed) -> None:
        """Fail the subscription, unless `leave` closed the channel."""
        if not self.closed:
            self.fail(how.reason)


class RabbitmqDelivery:
    """A message delivered to a consumer.

    If a method raises BrokerUnavailable, the delivery is still open. Call it again, or leave the
    subscription, which requeues the message.
    """

    native_id: str | None = None
    """Always None: a delivery tag changes with every delivery of a message."""
    acks_locally = True
    """`ack` does not wait for the broker."""

    def __init__(self, subscription: Subscription, content: RawMessage) -> None:
        """Parse the message. Raises Malformed."""
        self.properties = mapping.read_properties(content, subscription.queues)
        self.message: Message = mapping.message_of(
            self.properties, content.routing_key, content.body, subscription.queues
        )
        self._failed = max(self.properties.number(mapping.ATTEMPTS) or 0, 0)
        self._subscription = subscription
        self._content = content
        self._redelivered = content.redelivered
        self._open = False
        self.tag = content.tag
        self.position = content.tag
        """Increases in queue order."""

    @property
    def attempt(self) -> int | None:
        """The attempt number: 1 plus the number of earlier `retry` calls."""
        return self._failed + 1

    @property
    def redelivered(self) -> bool:
        """Whether the message was delivered before, and so may already have been handled."""
        return self._redelivered or self._failed > 0

    @property
    def partition_index(self) -> int:
        """Its index in `QueueStatus.ready_by_partition`."""
        return self._subscription.partition

    @property
    def is_revoked(self) -> bool:
        """Whether its channel has closed, so that RabbitMQ has requeued it."""
        return self._subscription.ended

    @property
    def delivery_count(self) -> int | None:
        """How often a quorum queue has delivered it; None in a classic queue, without limits."""
        # Whatever the queue's type was when it was asked: its owner may have replaced it since.
        if requeues := self.requeues(self._subscription.version):
            return requeues + 1
        return 1 if self._subscription.is_counted and not self._content.redelivered else None

    @property
    def delivery_limit(self) -> int | None:
        """How often its queue delivers it at most; None for a foreign one that is unknown.

        Postroom's own queue may have the default one: from a policy, or if RabbitMQ 3 declared it.
        """
        limit = self._subscription.limit
        if limit is None and self._subscription.is_foreign:
            return None
        return (limit and limit.deliveries) or DEFAULT_DELIVERY_LIMIT + 1

    @property
    def assumes_limit(self) -> bool:
        """Whether a policy may have set a lower limit than `delivery_limit`."""
        return self._subscription.limit is None

    def requeues(self, version: tuple[int, int]) -> int:
        """Return how often a quorum queue on this server version has requeued the message."""
        return mapping.delivery_count(self.properties, version) if self._content.redelivered else 0

    def deliver(self) -> Self:
        """Mark the delivery as in flight, and return it."""
        self._open = True
        self._subscription.track(self)
        return self

    def mark_unseen(self) -> None:
        """Ignore RabbitMQ's redelivered flag, because the message was only prefetched before."""
        self._redelivered = False

    def redelivery(self) -> RabbitmqDelivery:
        """Return a redelivery of the same message."""
        other = RabbitmqDelivery(self._subscription, self._content)
        other._redelivered = True
        other.position = self.position
        return other

    def move_if_untimely(self) -> Coroutine[Any, Any, None] | None:
        """Return a coroutine that dead-letters or delays it if expired or not due, else None."""
        if self.message.expires_at is None and mapping.DUE_AT not in self.properties.headers:
            return None
        if not self._subscription.has_retry_queues:
            return None  # the consumer stores an expired message as dead
        now = store_now()
        if self.message.expires_at is not None and self.message.expires_at <= now:
            self.deliver()
            return self._dead_letter("expired", self._failed)
        due = mapping.moment_of(self.properties, mapping.DUE_AT)
        if due is not None and due - now > _CLOCK_TOLERANCE:
            self.deliver()
            return self._delay(due - now, self._failed, self.properties.header(mapping.REASON))
        return None

    async def ack(self) -> None:
        """Acknowledge the message."""
        self._end()
        self._subscription.acks.ack(self.tag)

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Count a failed attempt, and redeliver the message after the delay."""
        await self._delay(min(delay, LONGEST), self._failed + 1, printable(reason))

    async def release(self) -> None:
        """Redeliver the message immediately, without counting an attempt."""
        self._end()
        self._subscription.requeue(self)

    async def reject(self, reason: str) -> None:
        """Move the message to its group's dead-letter queue, with the reason."""
        await self._dead_letter(reason, self._failed + 1)

    async def _delay(self, delay: timedelta, failed: int, reason: str | None) -> None:
        source = self._subscription
        if not source.has_retry_queues:
            # The delay queues of other groups would accept the copy, and then drop it.
            raise BrokerUnavailable(self._kept(f"create the durable queue {source.queues[1]!r}"))
        due = None
        if delay > MAX_DELAY:
            due, delay = to_micros(store_now() + delay), MAX_DELAY
        headers = mapping.extras(
            attempts=failed, topic=self.message.topic, reason=reason, due_at=due
        )
        exchange, key = delay_route(source.names, source.group, delay, source.partition)
        await self._replace(exchange, key, headers, reason)

    async def copy_to_dead_letters(self, reason: str) -> None:
        """Store a dead letter without settling the delivery. Raises as `PublishCopy` does."""
        copy = self._copy(self._dead_headers(reason, self._failed))
        await self._subscription.publish_copy("", self._subscription.queues[1], copy)

    async def _dead_letter(self, reason: str, failed: int) -> None:
        headers = self._dead_headers(reason, failed)
        await self._replace("", self._subscription.queues[1], headers, printable(reason))

    def _dead_headers(self, reason: str, failed: int) -> Table:
        now = to_micros(store_now())
        return mapping.extras(
            attempts=failed,
            topic=self.message.topic,
            reason=printable(reason),
            died_at=now,
            position=_position(now),
        )

    def _copy(self, headers: Table) -> Copy:
        headers = headers | mapping.original_delivery_mode(self.properties)
        return mapping.copy_of(self.properties, self._content.body, headers)

    async def _replace(self, exchange: str, key: str, headers: Table, reason: str | None) -> None:
        """Publish a copy with these headers, and acknowledge the original after the confirm."""
        copy = self._copy(headers)
        self._end()
        try:
            await self._subscription.publish_copy(exchange, key, copy)
        except OversizedError as error:
            if self._subscription.is_foreign:
                self.deliver()
                raise BrokerUnavailable(self._kept(f"its copy is too large: {error}")) from error
            # The message fits only without our headers, so let RabbitMQ dead-letter it unchanged.
            self._subscription.acks.reject(self.tag)
            _log.warning(
                "message %r is dead-lettered without further attempts or a stored reason, because "
                "a copy with Postroom's headers is too large: %s. It failed with: %s",
                self.message.id,
                error,
                reason,
            )
            return
        except BaseException:
            self.deliver()
            raise
        # At once, because a crash before the acknowledgement would duplicate the copy.
        self._subscription.acks.ack(self.tag)
        self._subscription.acks.flush()

    def _kept(self, detail: str) -> str:
        queue = self._subscription.queues[0]
        return (
            f"message {self.message.id!r} cannot be dead-lettered, and stays in {queue!r}; {detail}"
        )

    def _end(self) -> None:
        if not self._open or self._subscription.ended:
            raise _lost()
        self._open = False
        self._subscription.untrack(self)


def _lost() -> DeliveryLost:
    return DeliveryLost("the broker has given this delivery to another consumer")


_last_position = count(1)


def _position(now: int) -> int:
    """Return a dead letter's position: increasing with time, and unique within the process."""
    return now * 1024 + next(_last_position) % 1024
