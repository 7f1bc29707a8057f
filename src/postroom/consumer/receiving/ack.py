"""Report the result of a delivery to the broker, which redelivers it if the report is lost."""

import asyncio
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import contextmanager

from postroom import events
from postroom.broker import Delivery
from postroom.consumer.receiving.identity import facts_of
from postroom.errors import BrokerUnavailable, DeliveryLost, PostroomError
from postroom.events.observers import Observers
from postroom.message import Message


class SubscriptionState:
    """Signals that the current subscription must pause or end, and why; the first reason wins."""

    def __init__(self) -> None:
        self.progressed = True
        """False from a pause until the broker has received the result of a delivery."""
        self.reset()

    def reset(self) -> None:
        """Prepare for the next subscription."""
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """Resolves to the reason, or fails with a permanent error."""
        self.paused = asyncio.Event()
        """Set while the subscription keeps its deliveries, and starts none of them."""
        self.outage: str | None = None
        """The reason for the pause, unless it is only an operator's."""
        self.is_left = False
        """Whether a stop has left its running deliveries to other processes."""

    def pause(self, outage: str | None) -> None:
        """Wait in place, because of this outage or else for an operator."""
        self.outage = self.outage or outage
        self.paused.set()

    def resume(self) -> None:
        """End the pause."""
        self.outage = None
        self.paused.clear()

    def end(self, reason: str) -> None:
        """End the subscription because of a transient problem."""
        if not self.ended.done():
            self.ended.set_result(reason)

    def fail(self, error: BaseException) -> None:
        """End the subscription because of a permanent error."""
        if not self.ended.done() and not isinstance(error, asyncio.CancelledError):
            self.ended.set_exception(error)

    @contextmanager
    def ending_on_error(self) -> Iterator[None]:
        """End the subscription if the block raises, and re-raise the error."""
        try:
            yield
        except BaseException as error:
            self.fail(error)
            raise


class Acknowledger:
    """Acknowledges deliveries; ends the subscription if the broker is unreachable."""

    def __init__(self, consumer: str, observers: Observers) -> None:
        self._consumer = consumer
        self.observers = observers
        self.subscription = SubscriptionState()

    async def ack(self, delivery: Delivery) -> None:
        """Acknowledge the delivery."""
        if await self.send(delivery, delivery.ack()):
            self.observers.emit(self._acknowledged(delivery.message))

    async def ack_all(self, deliveries: Sequence[Delivery]) -> None:
        """Acknowledge the deliveries; concurrently, unless `ack` never waits for the broker."""
        if facts_of(deliveries[0]).acks_locally:
            acknowledged = [
                delivery.message
                for delivery in deliveries
                if await self.send(delivery, delivery.ack())
            ]
            self.observers.emit_each(self._acknowledged, acknowledged)
            return
        async with asyncio.TaskGroup() as group:
            for delivery in deliveries:
                group.create_task(self.ack(delivery))

    def _acknowledged(self, message: Message) -> events.Acknowledged:
        return events.Acknowledged(consumer=self._consumer, message=message)

    async def send(self, delivery: Delivery, reply: Awaitable[None]) -> bool:
        """Await an `ack`, `retry`, `release` or `reject`; return whether it succeeded."""
        try:
            await reply
        except (DeliveryLost, BrokerUnavailable) as error:
            self.report_lost(delivery, error)
            return False
        self.subscription.progressed = True
        return True

    def report_lost(self, delivery: Delivery, error: PostroomError) -> None:
        """Report that the broker did not receive the result of a delivery."""
        if self.subscription.is_left:
            return  # the process that has it now finds its inbox row
        if isinstance(error, BrokerUnavailable):
            # Until we unsubscribe, the broker counts it as in flight and its key is blocked.
            self.subscription.end(error.reason)
        self.observers.emit(
            events.AcknowledgeFailed(
                consumer=self._consumer, message=delivery.message, error=error.reason
            )
        )
