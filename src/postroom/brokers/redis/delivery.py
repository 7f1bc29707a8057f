"""A Redis delivery, with its ack, retry, release and reject operations."""

from collections.abc import Awaitable, Callable, Coroutine
from datetime import UTC, datetime, timedelta
from typing import Any, Protocol, Self

from postroom._clock import LONGEST as LONGEST_SPAN
from postroom.brokers.redis import mapping
from postroom.brokers.redis.consumer import Entry, GroupGone, Trimmed
from postroom.errors import DeliveryLost, printable
from postroom.message import Message

_MILLISECOND = timedelta(milliseconds=1)


class Holder(Protocol):
    """The subscription, as a delivery uses it. Async methods return whether we owned the entry."""

    @property
    def over(self) -> bool:
        """Whether the subscription has ended, so that it no longer owns its deliveries."""
        ...

    def handed_out(self, delivery: "RedisDelivery") -> None:
        """Count the delivery as in flight."""
        ...

    def ended(self, delivery: "RedisDelivery") -> None:
        """Stop counting the delivery as in flight."""
        ...

    async def give_back(self, delivery: "RedisDelivery") -> bool:
        """Requeue the delivery locally."""
        ...

    async def ack(self, entry: Entry) -> bool:
        """Acknowledge the entry."""
        ...

    async def delay(self, entry: Entry, attempt: int, milliseconds: int) -> bool:
        """Schedule the entry for a retry. Raises Trimmed."""
        ...

    async def bury(self, entry: Entry, reason: str, attempts: int) -> bool:
        """Move the entry to the dead letters."""
        ...


class RedisDelivery:
    """One message delivered to a consumer.

    If `ack`, `retry`, `release` or `reject` raises BrokerUnavailable, the delivery is still open.
    Call it again, or leave the subscription, which requeues the message.
    """

    def __init__(self, holder: Holder, entry: Entry) -> None:
        """Convert the entry to a message."""
        self.entry = entry
        self.message: Message = mapping.message_of(entry.topic, entry.fields)
        self.redelivered = entry.again
        self.lost = False
        """Whether another consumer is known to have claimed the entry."""
        self._holder = holder
        self._open = False

    @property
    def attempt(self) -> int | None:
        """The attempt number: 1 plus the number of earlier `retry` calls."""
        return self.entry.attempt

    @property
    def native_id(self) -> str | None:
        """The topic and the entry id, which starts with a timestamp."""
        return f"{self.entry.topic}/{self.entry.id.decode()}"

    @property
    def broker_position(self) -> str:
        """The topic and the entry id in its stream."""
        return f"topic {self.entry.topic}, entry {self.entry.id.decode()}"

    def hand_out(self) -> Self:
        """Mark the delivery as open and in flight, and return it."""
        self._reopen()
        return self

    def again(self) -> "RedisDelivery":
        """Return a redelivery of the same entry."""
        other = RedisDelivery(self._holder, self.entry)
        other.redelivered = True
        return other

    def expired(self) -> Coroutine[Any, Any, None] | None:
        """Return a coroutine that dead-letters the message if it has expired, otherwise None."""
        moment = self.message.expires_at
        if moment is None or moment > datetime.now(UTC):
            return None
        self._reopen()
        return self._bury("expired", self.entry.attempt - 1)

    async def ack(self) -> None:
        """Acknowledge the message."""
        await self._answer(lambda: self._holder.ack(self.entry))

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Redeliver the message after the delay, and count a failed attempt."""
        milliseconds = -(-max(min(delay, LONGEST_SPAN), timedelta(0)) // _MILLISECOND)

        async def wait() -> bool:
            attempt = self.entry.attempt + 1
            try:
                return await self._holder.delay(self.entry, attempt, milliseconds)
            except Trimmed:
                why = f"trimmed or deleted before its retry; it had failed: {printable(reason)}"
                return await self._holder.bury(self.entry, why, self.entry.attempt)

        await self._answer(wait)

    async def release(self) -> None:
        """Requeue the message within this consumer immediately, without counting an attempt."""
        await self._answer(lambda: self._holder.give_back(self))

    async def reject(self, reason: str) -> None:
        """Move the message to its group's dead letters, with the reason."""
        await self._bury(printable(reason), self.entry.attempt)

    async def _bury(self, reason: str, attempts: int) -> None:
        await self._answer(lambda: self._holder.bury(self.entry, reason, attempts))

    async def _answer(self, tell: Callable[[], Awaitable[bool]]) -> None:
        self._end()
        try:
            ours = await tell()
        except GroupGone as error:
            raise DeliveryLost("its stream or its group was deleted") from error
        except BaseException:
            self._reopen()
            raise
        if not ours:
            raise _lost()

    def _end(self) -> None:
        if not self._open or self.lost or self._holder.over:
            raise _lost()
        self._open = False
        self._holder.ended(self)

    def _reopen(self) -> None:
        self._open = True
        self._holder.handed_out(self)


def _lost() -> DeliveryLost:
    return DeliveryLost("another consumer of the group has taken this delivery over")
