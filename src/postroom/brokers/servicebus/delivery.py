"""One delivery of a locked message to a consumer."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta

from postroom.brokers.servicebus.buffer import Locked
from postroom.brokers.servicebus.mapping import native_id_of
from postroom.brokers.servicebus.receiver import Receiver, lost


class ServiceBusDelivery:
    """Implements `Delivery`. The service counts lock losses too, so attempts are not reported."""

    attempt = None

    def __init__(
        self,
        locked: Locked,
        receiver: Receiver,
        done: Callable[[ServiceBusDelivery], None],
        delivery_limit: int | None,
    ) -> None:
        """Take the message; `done` is called when the consumer has answered."""
        self.message = locked.message
        self.delivery_limit = delivery_limit
        self.redelivered = locked.redelivered or locked.delivered
        locked.out = locked.delivered = True
        self._locked = locked
        self._receiver = receiver
        self._done = done
        self._answered = False

    @property
    def native_id(self) -> str:
        """The entity, sequence number and enqueue time."""
        return native_id_of(self._locked.raw, self.message.topic)

    @property
    def delivery_count(self) -> int | None:
        """How often it was delivered; None in a session, whose closing is not counted."""
        return None if self._receiver.has_session else (self._locked.raw.delivery_count or 0) + 1

    @property
    def is_partitioned(self) -> bool:
        """Whether its queue or subscription uses sessions."""
        return self._receiver.has_session

    @property
    def is_revoked(self) -> bool:
        """Whether its lock, or that of its session, was lost."""
        return not self._receiver.holds(self._locked)

    @property
    def broker_position(self) -> str:
        """Where operators find the message."""
        return f"{self._receiver.source}, sequence number {self._locked.raw.sequence_number}"

    async def ack(self) -> None:
        """Complete the message."""
        with self._answer():
            await self._receiver.complete(self._locked)

    async def reject(self, reason: str) -> None:
        """Move the message to the dead-letter queue."""
        with self._answer():
            await self._receiver.dead_letter(self._locked, reason)

    async def retry(self, delay: timedelta, reason: str) -> None:  # noqa: ARG002 - not stored
        """Keep the lock, and deliver the message again after the delay."""
        with self._answer():
            self._locked.out = False
            self._locked.failures += 1
            self._locked.due = self._receiver.now() + delay.total_seconds()

    async def release(self) -> None:
        """Keep the lock, and deliver the message again."""
        with self._answer():
            self._locked.out = False

    @contextmanager
    def _answer(self) -> Iterator[None]:
        if self._answered:
            raise lost()
        self._answered = True
        try:
            if not self._receiver.holds(self._locked):
                self._receiver.drop(self._locked)
                raise lost()
            yield
        finally:
            self._receiver.wake()
            self._done(self)
