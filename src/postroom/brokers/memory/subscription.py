"""Subscriptions and deliveries of the memory broker."""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection
from datetime import timedelta

from postroom._internal.clock import LONGEST, Clock, to_micros
from postroom._internal.store_clock import store_now
from postroom.brokers.memory.group import Group, Pending
from postroom.codecs import received
from postroom.errors import BrokerUnavailable, DeliveryLost
from postroom.message import Message


class Subscription(AsyncIterator["MemoryDelivery"]):
    """Iterates over deliveries; stops after `leave`, and raises once the broker is closed."""

    def __init__(
        self,
        group: Group,
        topics: Collection[str],
        *,
        prefetch: int,
        clock: Clock,
        changed: Callable[[], None],
    ) -> None:
        """Consume from `group`; call `changed` when messages may be ready for other consumers."""
        self.group = group
        self.clock = clock
        self._topics = topics
        self._prefetch = prefetch
        self._changed = changed
        self._in_flight: dict[MemoryDelivery, Pending] = {}
        self._lost: set[MemoryDelivery] = set()
        self._woken = asyncio.Event()
        self._closed = False
        self._failure: BrokerUnavailable | None = None

    async def __anext__(self) -> MemoryDelivery:
        """Wait for the next message."""
        while True:
            if self._failure is not None:
                raise self._failure
            if self._closed:
                raise StopAsyncIteration
            self._woken.clear()
            if (delivery := self._take()) is not None:
                return delivery
            await self._wait()

    def wake(self) -> None:
        """Wake the iterator to check the queue again."""
        self._woken.set()

    def fail(self, failure: BrokerUnavailable) -> None:
        """Requeue the deliveries in flight, and raise `failure` from now on."""
        self._failure = failure
        self.requeue()
        self.wake()

    def leave(self) -> None:
        """Requeue the deliveries in flight, and stop the iteration."""
        self._closed = True
        self.requeue()
        self.wake()

    def requeue(self) -> None:
        """Requeue the deliveries in flight; ending one of them later raises DeliveryLost."""
        lost, self._in_flight = self._in_flight, {}
        self._lost.update(lost)
        for pending in lost.values():
            self.group.requeue(pending)
        self._changed()

    def end(self, delivery: MemoryDelivery) -> Pending:
        """End the delivery; raise DeliveryLost if this consumer no longer owns it."""
        pending = self._in_flight.pop(delivery, None)
        self._lost.discard(delivery)
        self._changed()
        if pending is None or not self.group.has(pending):
            raise DeliveryLost("the broker has given this delivery to another consumer")
        return pending

    def _take(self) -> MemoryDelivery | None:
        if len(self._in_flight) + len(self._lost) >= self._prefetch:
            return None
        pending = self.group.take(
            self._topics, now=store_now(self.clock), elapsed=micros(self.clock)
        )
        if pending is None:
            return None
        delivery = MemoryDelivery(self, pending)
        self._in_flight[delivery] = pending
        return delivery

    async def _wait(self) -> None:
        waits: list[asyncio.Task[object]] = [asyncio.create_task(self._woken.wait())]
        if (due := self.group.next_delay()) is not None:
            seconds = max(due - micros(self.clock), 0) / 1_000_000
            waits.append(asyncio.create_task(self.clock.sleep(seconds)))
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
            await asyncio.gather(*waits, return_exceptions=True)


def micros(clock: Clock) -> int:
    """Return `elapsed` in whole microseconds, whose sums are exact."""
    return round(clock.elapsed() * 1_000_000)


class MemoryDelivery:
    """One message delivered to a consumer."""

    def __init__(self, subscription: Subscription, pending: Pending) -> None:
        """Record the message's attempt count and redelivery flag at the time of delivery."""
        self._subscription = subscription
        self.message: Message = received(pending.message, typed=bool(pending.message.id))
        self.attempt: int | None = pending.failed + 1
        self.redelivered = pending.deliveries > 1
        self.native_id: str | None = f"{pending.position}@{to_micros(pending.published_at)}"
        self.published_at = pending.published_at

    async def ack(self) -> None:
        """Acknowledge the message."""
        pending = self._subscription.end(self)
        self._subscription.group.finish(pending)

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Redeliver the message after the delay, and count a failed attempt."""
        del reason  # only the reason given to `reject` is kept
        pending = self._subscription.end(self)
        due = micros(self._subscription.clock) + min(delay, LONGEST) // timedelta(microseconds=1)
        self._subscription.group.delay(pending, due)

    async def release(self) -> None:
        """Requeue the message immediately, without counting an attempt."""
        pending = self._subscription.end(self)
        self._subscription.group.requeue(pending)

    async def reject(self, reason: str) -> None:
        """Move the message to its group's dead letters, with the reason."""
        pending = self._subscription.end(self)
        pending.failed += 1
        self._subscription.group.dead_letter(pending, reason, store_now(self._subscription.clock))
