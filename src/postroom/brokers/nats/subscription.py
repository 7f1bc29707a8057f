"""Pull messages, deliver them in order, and acknowledge, retry, release or reject them."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from uuid import uuid4

from postroom._clock import LONGEST, SystemClock
from postroom.broker import APPLY
from postroom.brokers.nats.client import Link
from postroom.brokers.nats.connection import NobodyAnswers
from postroom.brokers.nats.failures import Ledger
from postroom.brokers.nats.jetstream import Api
from postroom.brokers.nats.mapping import Packed, Place, Read, place_of
from postroom.brokers.nats.pull_requests import Pulls
from postroom.brokers.nats.topology import Names, check_consumer
from postroom.brokers.nats.transport import Arrived
from postroom.brokers.subscription import BufferedSubscription
from postroom.errors import BrokerUnavailable, DeliveryLost, TopologyMissing, printable
from postroom.message import Message

_PATIENCE = 5.0
_SECOND = 1_000_000_000
_TICK = 2.0
"""Maximum seconds between heartbeat checks. Progress is reported three times per `ack_wait`."""
ACK, IN_PROGRESS, TERMINATE, NAK = b"+ACK", b"+WPI", b"+TERM", b"-NAK"
_CLOCK = SystemClock()
_SURE = 0.9
"""The fraction of `ack_wait` after which a delivery counts as lost.

The margin is needed because the server's timer starts before ours.
"""


class Subscription(BufferedSubscription["NatsDelivery"]):
    """Iterates over deliveries until `leave`. Raises BrokerUnavailable if the broker is lost."""

    def __init__(
        self, link: Link, names: Names, group: str, *, prefetch: int, inbox_prefix: str
    ) -> None:
        """Consume for `group`, holding at most `prefetch` messages."""
        super().__init__()
        self._link = link
        self._names = names
        self._group = group
        self._prefetch = prefetch
        self._inbox = f"{inbox_prefix}.{uuid4().hex}"
        self.ledger = Ledger(names, group, link.api)
        self._loop = asyncio.get_running_loop()
        self._unknown: set[NatsDelivery] = set()
        """Deliveries whose failed attempts are being looked up."""
        self._failed_before: set[int] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._pulls: Pulls | None = None
        self._pulling = False
        self._sid = 0
        self.patience = 0.0
        """The consumer's `ack_wait` in seconds, after which the server redelivers a message."""

    async def join(self) -> None:
        """Start pulling. Raises BrokerUnavailable, or SettingsError for an unsuitable consumer."""
        api = await self._link.api()
        name = self._names.consumer(self._group)
        found = await api.consumer(self._names.stream, name)
        if found is None:
            raise TopologyMissing(
                f"stream {self._names.stream!r} has no consumer {name!r}; {APPLY}"
            )
        check_consumer(found["config"])
        for stream in (self._names.dead, self._names.tries):
            if await api.stream(stream) is None:
                raise TopologyMissing(f"the stream {stream!r} does not exist; {APPLY}")
        # The server saves its delivery counts late. After a crash it may report a first delivery
        # for a message that has already failed.
        self._failed_before = await self.ledger.failed_sequences()
        self.patience = found["config"]["ack_wait"] / _SECOND
        self._pulls = Pulls(
            api.connection,
            stream=self._names.stream,
            consumer=name,
            config=found["config"],
            inbox=self._inbox,
            prefetch=self._prefetch,
            lost=self.fail,
        )
        self._sid = api.connection.listen(self._inbox.encode(), self._arrived)
        self._spawn(self._tasks, self._tick())
        self._spawn(self._tasks, self._watch(api))
        self._ask()

    async def leave(self) -> None:
        """Stop pulling, and return unacknowledged messages to the server."""
        if self.closed:
            return
        await self._wait_for_moves(_PATIENCE)
        self.closed = True
        self._changed.set()
        for task in tuple(self._tasks):
            task.cancel()
        with suppress(BrokerUnavailable, TimeoutError):
            async with asyncio.timeout(_PATIENCE):
                await self._give_all_back()

    async def _give_all_back(self) -> None:
        connection = self._link.current
        if connection is not None and connection.ended is None:
            connection.unlisten(self._sid)
            # A round trip: messages sent before the UNSUB arrive before this reply.
            api = await self._link.api()
            with suppress(BrokerUnavailable):
                await api.consumer(self._names.stream, self._names.consumer(self._group))
        rest = sorted((*self._ready, *self._in_flight), key=lambda one: one.place.sequence)
        held = [one for one in rest if not one.lost]
        self._ready.clear()
        self._in_flight.clear()
        if held:
            connection = await self._link.connection()
            connection.write(b"".join(_said(one, NAK) for one in held))

    def _next(self) -> "NatsDelivery | None":
        while self._ready and self._ready[0] not in self._unknown:
            delivery = self._ready.pop(0)
            if delivery.lost:
                self._ask()
            elif delivery.expired:
                delivery.hand_out()
                self._spawn(self._moves, delivery.bury("expired", delivery.failures))
            else:
                return delivery.hand_out()
        return None

    # Delivery callbacks

    def untrack(self, delivery: "NatsDelivery") -> None:
        """Stop counting a delivery as in flight, and pull another."""
        self._in_flight.discard(delivery)
        self._ask()

    def give_back(self, delivery: "NatsDelivery") -> None:
        """Redeliver a message locally, ahead of all later ones.

        After a `-NAK`, the messages that the server has already sent would overtake it.
        """
        again = delivery.again()
        at = sum(other.place.sequence < again.place.sequence for other in self._ready)
        self._ready.insert(at, again)
        self._changed.set()

    async def tell(self, delivery: "NatsDelivery", word: bytes) -> None:
        """Send an acknowledgement, and wait for the server's confirmation.

        Any connection will do, because JetStream acknowledges messages, not deliveries.
        """
        connection = await self._link.connection()
        reply = delivery.arrived.reply
        after = b" %d\r\n%b\r\n" % (len(word), word)
        try:
            await connection.deliver(Packed(b"PUB %b " % reply, after, reply.decode()), _PATIENCE)
        except NobodyAnswers as error:
            raise DeliveryLost("its consumer was deleted") from error

    # Connection callbacks

    def _arrived(self, arrived: Arrived) -> None:
        if self._pulls is None or not self._pulls.is_message(arrived, self._loop.time()):
            self._ask()
            return
        place = place_of(arrived.reply)
        if place is None:
            return
        delivery = NatsDelivery(self, arrived, place)
        self._ready.append(delivery)
        self._ask()  # one request may be limited to less than the prefetch
        if (place.delivered > 1 or place.sequence in self._failed_before) and not self.closed:
            self._unknown.add(delivery)
            self._spawn(self._tasks, self._look_up(delivery))
        self._changed.set()

    async def _look_up(self, delivery: "NatsDelivery") -> None:
        """Look up a delivery's failed attempts; later messages wait until that is done."""
        try:
            delivery.failures = await self.ledger.failures(delivery.place)
        except BrokerUnavailable as error:
            self.fail(error.reason)
        else:
            self._unknown.discard(delivery)
            self._changed.set()

    async def _watch(self, api: Api) -> None:
        await api.connection.done.wait()
        if api.connection.ended is not None:
            self.fail(api.connection.ended.reason)

    async def _tick(self) -> None:
        """Report progress on held messages periodically, and detect missing heartbeats."""
        pause = min(self.patience / 3, _TICK)
        touched = self._loop.time()
        while True:
            await asyncio.sleep(pause)
            if self._pulls is not None:
                self._pulls.check(self._loop.time())
            self._ready = [one for one in self._ready if not one.lost]
            self._ask()
            if self._loop.time() - touched >= self.patience / 3 - pause / 2:
                touched = self._loop.time()
                self._touch()

    def _touch(self) -> None:
        connection = self._link.current
        held = [one for one in (*self._ready, *self._in_flight) if not one.lost]
        if held and connection is not None and connection.ended is None:
            connection.write(b"".join(_said(one, IN_PROGRESS) for one in held))
            for one in held:
                one.touched()

    def _ask(self) -> None:
        """Schedule a single pull request for all deliveries that end in this loop iteration."""
        if not self._pulling:
            self._pulling = True
            self._loop.call_soon(self._ask_now)

    def _ask_now(self) -> None:
        self._pulling = False
        if self._pulls is not None and self._failure is None and not self.closed:
            with suppress(BrokerUnavailable):  # `_watch` fails the subscription
                self._pulls.ask(self.unacknowledged, self._loop.time())


def _said(delivery: "NatsDelivery", word: bytes) -> bytes:
    return b"PUB %b %d\r\n%b\r\n" % (delivery.arrived.reply, len(word), word)


class NatsDelivery:
    """A message delivered to a consumer.

    If a method raises BrokerUnavailable, the delivery is still open. Call it again, or leave the
    subscription, which returns the message to the server.
    """

    def __init__(self, subscription: Subscription, arrived: Arrived, place: Place) -> None:
        """Parse the message."""
        self.read = Read(arrived.subject, arrived.headers, arrived.data)
        self.message: Message = self.read.message
        self.arrived = arrived
        self.place = place
        self.failures = 0
        """The number of failed attempts; 0 until it has been looked up."""
        self._subscription = subscription
        self._again = False
        self._open = False
        self._heard_at = _CLOCK.elapsed()

    @property
    def attempt(self) -> int | None:
        """The attempt number: 1 plus the number of earlier `retry` calls."""
        return self.failures + 1

    @property
    def redelivered(self) -> bool:
        """Whether the message was delivered before, and so may already have been handled."""
        return self._again or self.place.delivered > 1 or self.failures > 0

    @property
    def native_id(self) -> str | None:
        """The stream and sequence, plus the timestamp in case the stream is recreated."""
        return f"{self.place.stream}/{self.place.sequence}@{self.place.stamp}"

    @property
    def broker_position(self) -> str:
        """The stream and the sequence number in it."""
        return f"stream {self.place.stream}, sequence {self.place.sequence}"

    @property
    def expired(self) -> bool:
        """Whether the message's `expires_at` has passed."""
        at = self.message.expires_at
        return at is not None and at <= datetime.now(UTC)

    @property
    def lost(self) -> bool:
        """Whether the server may have redelivered it to another consumer by now.

        Measured by the local clock, which keeps running while the process is frozen.
        """
        return _CLOCK.elapsed() - self._heard_at > self._subscription.patience * _SURE

    def touched(self) -> None:
        """Record that an in-progress acknowledgement was sent."""
        self._heard_at = _CLOCK.elapsed()

    def hand_out(self) -> "NatsDelivery":
        """Mark the delivery as in flight, and return it."""
        self._open = True
        self._subscription.track(self)
        return self

    def again(self) -> "NatsDelivery":
        """Return a redelivery of the same message."""
        other = NatsDelivery(self._subscription, self.arrived, self.place)
        other.failures, other._again, other._heard_at = self.failures, True, self._heard_at
        return other

    async def ack(self) -> None:
        """Acknowledge the message, and wait for the server's confirmation."""
        with self._ending():
            await self._forget()
            await self._subscription.tell(self, ACK)

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Count a failed attempt, and redeliver the message after the delay."""
        nanos = round(min(delay, LONGEST).total_seconds() * 1_000_000_000)
        with self._ending():
            await self._subscription.ledger.failed(
                self.place, self.message.id, self.failures + 1, printable(reason)
            )
            await self._subscription.tell(self, NAK + b' {"delay": %d}' % max(nanos, 1))

    async def release(self) -> None:
        """Redeliver the message to this consumer immediately, without counting an attempt."""
        with self._ending():
            self._subscription.give_back(self)

    async def reject(self, reason: str) -> None:
        """Move the message to its group's dead letters, with the reason."""
        await self.bury(reason, self.failures + 1)

    async def bury(self, reason: str, failures: int) -> None:
        """Store a dead letter, and terminate the original only after the PubAck."""
        with self._ending():
            await self._subscription.ledger.bury(
                self.place, self.read, self.arrived.data, failures, printable(reason)
            )
            await self._forget()
            await self._subscription.tell(self, TERMINATE)

    async def _forget(self) -> None:
        """Delete the failure count before acknowledging, so that no record outlives its message.

        If the acknowledgement then fails, only the count is lost.
        """
        if self.failures:
            await self._subscription.ledger.forget(self.place)

    @contextmanager
    def _ending(self) -> Iterator[None]:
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
            self._open = True
            self._subscription.track(self)
            raise
