"""Report the result of a delivery to the broker, which redelivers it if the report is lost."""

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

from postroom import events
from postroom.broker import Delivery
from postroom.errors import BrokerUnavailable, DeliveryLost, PostroomError
from postroom.observers import Observers


class Trouble:
    """Records what went wrong during the current subscription; the first reason wins."""

    def __init__(self) -> None:
        self.told: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """Resolves to the reason, or fails with a permanent error."""
        self.worked = False
        """Whether any delivery was processed during this subscription."""

    def over(self) -> None:
        """Reset for the next subscription."""
        self.told = asyncio.get_running_loop().create_future()
        self.worked = False

    def leave(self, reason: str) -> None:
        """End the subscription because of a transient problem."""
        if not self.told.done():
            self.told.set_result(reason)

    def fail(self, error: BaseException) -> None:
        """End the subscription because of a permanent error."""
        if not self.told.done() and not isinstance(error, asyncio.CancelledError):
            self.told.set_exception(error)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """End the subscription if the block raises, and re-raise the error."""
        try:
            yield
        except BaseException as error:
            self.fail(error)
            raise


class Telling:
    """Acknowledges or requeues the deliveries of one consumer."""

    def __init__(self, consumer: str, *, observers: Observers, trouble: Trouble) -> None:
        """Use `trouble` to end the subscription if the broker is unreachable."""
        self.consumer = consumer
        self.observers = observers
        self.trouble = trouble

    async def done(self, delivery: Delivery) -> None:
        """Acknowledge the delivery."""
        if await self.tell(delivery, delivery.ack()):
            self.observers.emit(
                events.Acknowledged(consumer=self.consumer, message=delivery.message)
            )

    async def give_back(self, delivery: Delivery, reason: str) -> None:
        """Requeue the delivery without counting an attempt, and end the subscription."""
        await self.tell(delivery, delivery.release())
        self.trouble.leave(reason)

    async def tell(self, delivery: Delivery, telling: Coroutine[Any, Any, None]) -> bool:
        """Await an `ack`, `retry`, `release` or `reject`; return whether it succeeded."""
        try:
            await telling
        except (DeliveryLost, BrokerUnavailable) as error:
            self.missed(delivery, error)
            return False
        return True

    def missed(self, delivery: Delivery, error: PostroomError) -> None:
        """Report that the broker did not receive the result of a delivery."""
        if isinstance(error, BrokerUnavailable):
            # Until we unsubscribe, the broker counts it as in flight and its key is blocked.
            self.trouble.leave(error.reason)
        self.observers.emit(
            events.AcknowledgeFailed(
                consumer=self.consumer, message=delivery.message, error=error.reason
            )
        )
