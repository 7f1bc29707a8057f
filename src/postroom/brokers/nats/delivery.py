"""Acknowledge, retry, release or reject one delivered message."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple, Protocol

from postroom._clock import LONGEST, SystemClock
from postroom.brokers.nats.mapping import Read
from postroom.brokers.nats.transport import Arrived
from postroom.errors import DeliveryLost, printable
from postroom.message import Message

ACK, IN_PROGRESS, TERMINATE, NAK = b"+ACK", b"+WPI", b"+TERM", b"-NAK"
_CLOCK = SystemClock()
_SURE = 0.9
"""The fraction of `ack_wait` after which a delivery counts as lost.

The margin is needed because the server's timer starts before ours.
"""
_TOKENS, _LONG_TOKENS = 9, 11


class Place(NamedTuple):
    """The metadata in a delivery's reply subject."""

    stream: str
    delivered: int
    """The server's delivery count, including this delivery."""
    sequence: int
    """The message's stream sequence number."""
    stamp: str
    """When it was stored. With `sequence`, it identifies a message even in a recreated stream."""


def place_of(reply: bytes) -> Place | None:
    """Parse a reply subject; return None if it is not a JetStream acknowledgement subject."""
    words = reply.decode("ascii", "replace").split(".")
    # $JS.ACK.<stream>.<consumer>.<delivered>.<sequence>..., or with domain and account before.
    at = 4 if len(words) == _TOKENS else 6 if len(words) >= _LONG_TOKENS else 0
    try:
        if not at or words[:2] != ["$JS", "ACK"]:
            return None
        return Place(words[at - 2], int(words[at]), int(words[at + 1]), words[at + 3])
    except ValueError:
        return None


class Hands(Protocol):
    """The subscription interface that a delivery uses."""

    @property
    def patience(self) -> float:
        """The consumer's `ack_wait` in seconds, after which the server redelivers a message."""

    @property
    def left(self) -> bool:
        """Whether the subscription has ended and returned its messages."""

    async def tell(self, delivery: "NatsDelivery", word: bytes) -> None:
        """Send an acknowledgement and await its reply. Raises BrokerUnavailable, DeliveryLost."""

    def handed_out(self, delivery: "NatsDelivery") -> None:
        """Count a delivery as in flight."""

    def ended(self, delivery: "NatsDelivery") -> None:
        """Stop counting a delivery as in flight."""

    def give_back(self, delivery: "NatsDelivery") -> None:
        """Redeliver a message locally, ahead of all later ones."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Books:
    """Callbacks that record failures and dead letters. Each raises BrokerUnavailable."""

    failed: Callable[["NatsDelivery", int, str], Awaitable[None]]
    """Record the number of failed attempts and the last reason."""
    forget: Callable[["NatsDelivery"], Awaitable[None]]
    """Delete that record."""
    bury: Callable[["NatsDelivery", int, str], Awaitable[None]]
    """Store a dead letter."""


class NatsDelivery:
    """A message delivered to a consumer.

    If a method raises BrokerUnavailable, the delivery is still open. Call it again, or leave the
    subscription, which returns the message to the server.
    """

    def __init__(self, hands: Hands, books: Books, arrived: Arrived, place: Place) -> None:
        """Parse the message."""
        self.read = Read(arrived.subject, arrived.headers, arrived.data)
        self.message: Message = self.read.message
        self.arrived = arrived
        self.place = place
        self.failures = 0
        """The number of failed attempts; 0 until it has been looked up."""
        self._hands = hands
        self._books = books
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
        return _CLOCK.elapsed() - self._heard_at > self._hands.patience * _SURE

    def touched(self) -> None:
        """Record that an in-progress acknowledgement was sent."""
        self._heard_at = _CLOCK.elapsed()

    def hand_out(self) -> "NatsDelivery":
        """Mark the delivery as in flight, and return it."""
        self._open = True
        self._hands.handed_out(self)
        return self

    def again(self) -> "NatsDelivery":
        """Return a redelivery of the same message."""
        other = NatsDelivery(self._hands, self._books, self.arrived, self.place)
        other.failures, other._again, other._heard_at = self.failures, True, self._heard_at
        return other

    async def ack(self) -> None:
        """Acknowledge the message, and wait for the server's confirmation."""
        with self._ending():
            await self._forget()
            await self._hands.tell(self, ACK)

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Count a failed attempt, and redeliver the message after the delay."""
        nanos = round(min(delay, LONGEST).total_seconds() * 1_000_000_000)
        with self._ending():
            await self._books.failed(self, self.failures + 1, printable(reason))
            await self._hands.tell(self, NAK + b' {"delay": %d}' % max(nanos, 1))

    async def release(self) -> None:
        """Redeliver the message to this consumer immediately, without counting an attempt."""
        with self._ending():
            self._hands.give_back(self)

    async def reject(self, reason: str) -> None:
        """Move the message to its group's dead letters, with the reason."""
        await self.bury(reason, self.failures + 1)

    async def bury(self, reason: str, failures: int) -> None:
        """Store a dead letter, and terminate the original only after the PubAck."""
        with self._ending():
            await self._books.bury(self, failures, printable(reason))
            await self._forget()
            await self._hands.tell(self, TERMINATE)

    async def _forget(self) -> None:
        """Delete the failure count before acknowledging, so that no record outlives its message.

        If the acknowledgement then fails, only the count is lost.
        """
        if self.failures:
            await self._books.forget(self)

    @contextmanager
    def _ending(self) -> Iterator[None]:
        """End the delivery, and reopen it if the block fails with anything but DeliveryLost."""
        self._hands.ended(self)
        if not self._open or self._hands.left or self.lost:
            self._open = False
            raise DeliveryLost("the server may have given this delivery to another consumer")
        self._open = False
        try:
            yield
        except DeliveryLost:
            raise
        except BaseException:
            self._open = True
            self._hands.handed_out(self)
            raise
