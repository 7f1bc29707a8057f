"""Pull messages, deliver them in order, and acknowledge, retry, release or reject them.

The server confirms each acknowledgement. A graceful stop or a successful reconnect returns a
process's messages immediately, in order.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

from postroom._internal.clock import LONGEST, SystemClock, nearest_moment
from postroom._internal.printable import printable
from postroom._internal.store_clock import store_now
from postroom.broker import APPLY
from postroom.brokers.client import StorageFull
from postroom.brokers.nats.client import Client
from postroom.brokers.nats.connection import NoResponders
from postroom.brokers.nats.failures import FailureStore
from postroom.brokers.nats.jetstream import JetStream
from postroom.brokers.nats.mapping import (
    EncodedMessage,
    Metadata,
    ParsedMessage,
    native_id,
    parse_metadata,
)
from postroom.brokers.nats.pull_requests import PullRequests
from postroom.brokers.nats.topology import Names, check_consumer
from postroom.brokers.nats.transport import RawMessage
from postroom.brokers.subscription import BufferedSubscription
from postroom.errors import BrokerUnavailable, DeliveryLost, TopologyMissing
from postroom.message import Message

_TIMEOUT = 5.0
_SECOND = 1_000_000_000
_LONGEST_PULL = 30.0
_TICK = 2.0
"""Maximum seconds between heartbeat checks. Progress is reported three times per `ack_wait`."""
ACK, IN_PROGRESS, TERMINATE, NAK = b"+ACK", b"+WPI", b"+TERM", b"-NAK"
_CLOCK = SystemClock()
_LOST_AFTER = 0.9
"""The fraction of `ack_wait` after which a delivery counts as lost.

The margin is needed because the server's timer starts before ours.
"""


class Subscription(BufferedSubscription["NatsDelivery"]):
    """Iterates over deliveries until `leave`. Raises BrokerUnavailable if the broker is lost."""

    def __init__(
        self, client: Client, names: Names, group: str, *, prefetch: int, returned: set[int]
    ) -> None:
        """Consume for `group`, holding at most `prefetch` messages.

        `leave` adds the sequences of the messages that it returns to `returned`.
        """
        super().__init__()
        self._client = client
        self._names = names
        self.partition = names.partition
        self._group = group
        self._prefetch = prefetch
        self._returned = returned
        self._inbox = f"{client.options.inbox_prefix}.{uuid4().hex}"
        self.failure_store = FailureStore(names, group, client.api)
        self._loop = asyncio.get_running_loop()
        self._unknown: set[NatsDelivery] = set()
        """Deliveries whose failed attempts are being looked up."""
        self._failed_before: set[int] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._pull_requests: PullRequests | None = None
        self._pulling = False
        self._sid = 0
        self.ack_wait = 0.0
        """The consumer's `ack_wait` in seconds, after which the server redelivers a message."""

    async def join(self) -> None:
        """Start pulling. Raises BrokerUnavailable, or SettingsError for an unsuitable consumer."""
        api = await self._client.api()
        name = self._names.consumer(self._group)
        found = await required_consumer(api, self._names, self._group)
        if not self._names.source.stream:
            await require_streams(api, self._names)
        # The server saves its delivery counts late. After a crash it may report a first delivery
        # for a message that has already failed.
        self._failed_before = await self.failure_store.failed_sequences()
        self.ack_wait = found["config"]["ack_wait"] / _SECOND
        self._pull_requests = PullRequests(
            api.connection,
            stream=self._names.consumed_stream,
            consumer=name,
            config=found["config"],
            inbox=self._inbox,
            prefetch=self._prefetch,
            lost=self.fail,
            longest=self._longest_pull(),
        )
        self._sid = api.connection.subscribe(self._inbox.encode(), self._arrived)
        self._spawn(self._tasks, self._tick())
        self._spawn(self._tasks, self._watch(api))
        self._schedule_pull()

    async def leave(self) -> None:
        """Stop pulling, and return unacknowledged messages to the server."""
        if self.closed:
            return
        await self._wait_for_moves(_TIMEOUT)
        self.closed = True
        self._changed.set()
        for task in tuple(self._tasks):
            task.cancel()
        with suppress(BrokerUnavailable, TimeoutError):
            async with asyncio.timeout(_TIMEOUT):
                await self._requeue_all()

    def _longest_pull(self) -> float:
        return _LONGEST_PULL

    async def _requeue_all(self) -> None:
        connection = self._client.current
        if connection is not None and connection.ended is None:
            connection.unsubscribe(self._sid)
            # A round trip: messages sent before the UNSUB arrive before this reply.
            api = await self._client.api()
            with suppress(BrokerUnavailable):
                await api.consumer(self._names.consumed_stream, self._names.consumer(self._group))
        rest = sorted((*self._ready, *self._in_flight), key=lambda one: one.metadata.sequence)
        held = [one for one in rest if not one.lost]
        self._ready.clear()
        self._in_flight.clear()
        self._returned.update(delivery.metadata.sequence for delivery in held)
        if held:
            connection = await self._client.connection()
            connection.write(b"".join(_ack_command(one, NAK) for one in held))

    def _next(self) -> NatsDelivery | None:
        while self._ready and self._ready[0] not in self._unknown:
            if self._ready[0].lost:
                self._drop_lost()
                continue
            delivery = self._ready.pop(0)
            if delivery.expired and not self._names.source.stream:
                delivery.deliver()
                self._spawn(self._moves, delivery.dead_letter("expired", delivery.failures))
            else:
                return delivery.deliver()
        return None

    def _drop_lost(self) -> None:
        self._ready = [one for one in self._ready if not one.lost]
        self._schedule_pull()

    # Delivery callbacks

    def has_revoked(self, delivery: NatsDelivery) -> bool:  # noqa: ARG002 - for `Partition`
        """Whether it has ended. If one overdue delivery were skipped, later ones would pass it."""
        return self.closed

    def untrack(self, delivery: NatsDelivery) -> None:
        """Stop counting a delivery as in flight, and pull another."""
        self._in_flight.discard(delivery)
        self._schedule_pull()

    def requeue(self, delivery: NatsDelivery) -> None:
        """Redeliver a message locally, ahead of all later ones.

        After a `-NAK`, the messages that the server has already sent would overtake it.
        """
        redelivery = delivery.redelivery()
        at = sum(other.metadata.sequence < redelivery.metadata.sequence for other in self._ready)
        self._ready.insert(at, redelivery)
        self._changed.set()

    async def acknowledge(self, delivery: NatsDelivery, ack: bytes) -> None:
        """Send an acknowledgement, and wait for the server's confirmation.

        Any connection will do, because JetStream acknowledges messages, not deliveries.
        """
        connection = await self._client.connection()
        reply = delivery.arrived.reply
        after = b" %d\r\n%b\r\n" % (len(ack), ack)
        try:
            await connection.deliver(
                EncodedMessage(b"PUB %b " % reply, after, reply.decode()), _TIMEOUT
            )
        except NoResponders as error:
            raise DeliveryLost("its consumer was deleted") from error

    # Connection callbacks

    def _arrived(self, arrived: RawMessage) -> None:
        if self._pull_requests is None or not self._pull_requests.is_message(
            arrived, self._loop.time()
        ):
            self._schedule_pull()
            return
        metadata = parse_metadata(arrived.reply)
        if metadata is not None:
            self._accept(NatsDelivery(self, arrived, metadata))
            self._schedule_pull()  # one request may be limited to less than the prefetch

    def _accept(self, delivery: NatsDelivery) -> None:
        metadata = delivery.metadata
        self._ready.append(delivery)
        if (metadata.delivered > 1 or metadata.sequence in self._failed_before) and not self.closed:
            self._unknown.add(delivery)
            self._spawn(self._tasks, self._look_up(delivery))
        self._changed.set()

    async def _look_up(self, delivery: NatsDelivery) -> None:
        """Look up a delivery's failed attempts; later messages wait until that is done."""
        delivery.failures = await self.failure_store.failures(delivery.metadata)
        self._unknown.discard(delivery)
        self._changed.set()

    async def _watch(self, api: JetStream) -> None:
        await api.connection.done.wait()
        if api.connection.ended is not None:
            self.fail(api.connection.ended.reason)

    async def _tick(self) -> None:
        """Report progress on held messages periodically, and detect missing heartbeats."""
        pause = min(self.ack_wait / 3, _TICK)
        extended = self._loop.time()
        while True:
            await asyncio.sleep(pause)
            if self._pull_requests is not None:
                self._pull_requests.check(self._loop.time())
            self._drop_lost()
            if self._loop.time() - extended >= self.ack_wait / 3 - pause / 2:
                extended = self._loop.time()
                self._extend_deadlines()

    def _extend_deadlines(self) -> None:
        connection = self._client.current
        held = [one for one in (*self._ready, *self._in_flight) if not one.lost]
        if held and connection is not None and connection.ended is None:
            connection.write(b"".join(_ack_command(one, IN_PROGRESS) for one in held))
            for one in held:
                one.extended()

    def _schedule_pull(self) -> None:
        """Schedule a single pull request for all deliveries that end in this loop iteration."""
        if not self._pulling:
            self._pulling = True
            self._loop.call_soon(self._pull)

    def _pull(self) -> None:
        self._pulling = False
        if self._pull_requests is not None and self._failure is None and not self.closed:
            with suppress(BrokerUnavailable):  # `_watch` fails the subscription
                self._pull_requests.request(self._occupied(), self._loop.time())

    def _occupied(self) -> int:
        """Return how much of the prefetch is not to be requested."""
        return self.unacknowledged


async def required_consumer(api: JetStream, names: Names, group: str) -> dict[str, Any]:
    """Describe a group's consumer. Raises TopologyMissing, or SettingsError if it is unsuitable."""
    name = names.consumer(group)
    found = await api.consumer(names.consumed_stream, name)
    if found is None:
        raise TopologyMissing(f"stream {names.consumed_stream!r} has no consumer {name!r}; {APPLY}")
    check_consumer(found["config"], foreign=names.source.stream is not None)
    return found


async def require_streams(api: JetStream, names: Names) -> None:
    """Raise TopologyMissing unless dead letters and failed attempts can be stored."""
    for stream in (names.dead, names.attempts):
        if await api.stream(stream) is None:
            raise TopologyMissing(f"the stream {stream!r} does not exist; {APPLY}")


def _ack_command(delivery: NatsDelivery, ack: bytes) -> bytes:
    return b"PUB %b %d\r\n%b\r\n" % (delivery.arrived.reply, len(ack), ack)


class NatsDelivery:
    """A message delivered to a consumer.

    If a method raises BrokerUnavailable, the delivery is still open. Call it again, or leave the
    subscription, which returns the message to the server.
    """

    def __init__(self, subscription: Subscription, arrived: RawMessage, metadata: Metadata) -> None:
        """Parse the message."""
        self.read = ParsedMessage(arrived.subject, arrived.headers, arrived.data)
        self.message: Message = self.read.message
        self.arrived = arrived
        self.metadata = metadata
        self.failures = 0
        """The number of failed attempts; 0 until it has been looked up."""
        self._subscription = subscription
        self._redelivered = False
        self._open = False
        self._extended_at = _CLOCK.elapsed()

    @property
    def attempt(self) -> int | None:
        """The attempt number: 1 plus the number of earlier `retry` calls."""
        return self.failures + 1

    @property
    def redelivered(self) -> bool:
        """Whether the message was delivered before, and so may already have been handled."""
        return self._redelivered or self.metadata.delivered > 1 or self.failures > 0

    @property
    def native_id(self) -> str | None:
        """The stream and sequence, plus the timestamp in case the stream is recreated."""
        return native_id(self.metadata.stream, self.metadata.sequence, self.metadata.timestamp)

    @property
    def is_partitioned(self) -> bool:
        """False in partition 0, which has all the messages of other programs in their order."""
        return bool(self._subscription.partition)

    @property
    def is_revoked(self) -> bool:
        """Whether another consumer may have the message."""
        return self._subscription.has_revoked(self)

    @property
    def published_at(self) -> datetime | None:
        """When the stream stored the message."""
        return nearest_moment(int(self.metadata.timestamp) // 1000)

    @property
    def broker_position(self) -> str:
        """The stream and the sequence number in it."""
        return f"stream {self.metadata.stream}, sequence {self.metadata.sequence}"

    @property
    def expired(self) -> bool:
        """Whether the message's `expires_at` has passed."""
        at = self.message.expires_at
        return at is not None and at <= store_now()

    @property
    def lost(self) -> bool:
        """Whether the server may have redelivered it to another consumer by now.

        Measured by the local clock, which keeps running while the process is frozen.
        """
        return _CLOCK.elapsed() - self._extended_at > self._subscription.ack_wait * _LOST_AFTER

    def extended(self) -> None:
        """Record that an in-progress acknowledgement was sent."""
        self._extended_at = _CLOCK.elapsed()

    def deliver(self) -> NatsDelivery:
        """Mark the delivery as in flight, and return it."""
        self._open = True
        self._subscription.track(self)
        return self

    def redelivery(self) -> NatsDelivery:
        """Return a redelivery of the same message."""
        other = NatsDelivery(self._subscription, self.arrived, self.metadata)
        other.failures, other._redelivered, other._extended_at = (
            self.failures,
            True,
            self._extended_at,
        )
        return other

    async def ack(self) -> None:
        """Acknowledge the message, and wait for the server's confirmation."""
        with self._settling():
            await self._clear_failures()
            await self._subscription.acknowledge(self, ACK)

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Count a failed attempt, and redeliver the message after the delay."""
        nanos = round(min(delay, LONGEST).total_seconds() * 1_000_000_000)
        with self._settling():
            with suppress(StorageFull):  # the attempt is not counted, but consuming continues
                await self._subscription.failure_store.record_failure(
                    self.metadata, self.message.id, self.failures + 1, printable(reason)
                )
            await self._subscription.acknowledge(self, NAK + b' {"delay": %d}' % max(nanos, 1))

    async def release(self) -> None:
        """Redeliver the message to this consumer immediately, without counting an attempt."""
        with self._settling():
            self._subscription.requeue(self)

    async def reject(self, reason: str) -> None:
        """Move the message to its group's dead letters, with the reason."""
        await self.dead_letter(reason, self.failures + 1)

    async def dead_letter(self, reason: str, failures: int) -> None:
        """Store a dead letter, and terminate the original only after the PubAck."""
        with self._settling():
            await self._subscription.failure_store.dead_letter(
                self.metadata, self.read, self.arrived.data, failures, printable(reason)
            )
            await self._clear_failures()
            await self._subscription.acknowledge(self, TERMINATE)

    async def _clear_failures(self) -> None:
        """Delete the failure count before acknowledging, so that no record outlives its message.

        If the acknowledgement then fails, only the count is lost.
        """
        if self.failures:
            await self._subscription.failure_store.clear(self.metadata)

    @contextmanager
    def _settling(self) -> Iterator[None]:
        """End the delivery, and reopen it if the block fails with anything but DeliveryLost."""
        self._subscription.untrack(self)
        if not self._open or self._subscription.closed or self.lost:
            self._open = False
            raise DeliveryLost("the server may have given this delivery to another consumer")
        self._open = False
        try:
            yield
        except DeliveryLost:
            raise
        except BaseException:
            self.deliver()
            raise
