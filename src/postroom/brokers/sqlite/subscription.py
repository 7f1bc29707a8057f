"""Subscriptions and deliveries of the embedded broker."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from datetime import datetime, timedelta
from functools import partial
from sqlite3 import Connection

from postroom._internal.clock import LONGEST, Clock, nearest_moment, to_micros
from postroom._internal.store_clock import store_now
from postroom.brokers.sqlite import deliveries
from postroom.brokers.sqlite.deliveries import Consumer, DeliveryRow, PollResult
from postroom.brokers.sqlite.worker import Worker
from postroom.errors import BrokerUnavailable, DeliveryLost, OutcomeUnknown

_POLL = 0.5
"""Seconds between polls of the queue when no commit is detected."""
_FEW = 4
"""While less than 1/_FEW of the prefetch is free, do not poll after every finished delivery."""
_PAUSE = 0.01
"""Seconds between polls while little of the prefetch is free."""


class Subscription(AsyncIterator["EmbeddedDelivery"]):
    """Iterates over deliveries; stops after `leave`, and raises if the file cannot be used."""

    def __init__(
        self,
        worker: Worker,
        consumer: Consumer,
        *,
        prefetch: int,
        clock: Clock,
        lock_timeout: float,
    ) -> None:
        """Keep at most `prefetch` deliveries in flight for this consumer."""
        self.consumer = consumer
        self.clock = clock
        self._worker = worker
        self._prefetch = prefetch
        self._lock_timeout = lock_timeout
        self._loop = asyncio.get_running_loop()
        self._changed = asyncio.Event()
        self._ready: deque[DeliveryRow] = deque()
        self._in_flight: set[EmbeddedDelivery] = set()
        self._polling: asyncio.Future[PollResult] | None = None
        self._stale = True
        self._poll_at = 0.0
        self._next_at: int | None = None
        self._notified = False
        self._closed = False
        self._failure: BaseException | None = None

    async def __anext__(self) -> EmbeddedDelivery:
        """Wait for the next message."""
        while True:
            if self._failure is not None:
                raise self._failure
            if self._closed:
                raise StopAsyncIteration
            if self._ready:
                delivery = EmbeddedDelivery(self, self._ready.popleft())
                self._in_flight.add(delivery)
                return delivery
            if self._stale and self._polling is None:
                self._poll()
            await self._wait()

    def now(self) -> int:
        """Return the time in microseconds."""
        return to_micros(self.clock.now())

    def notify(self) -> None:
        """Signal that there may be new messages; safe to call from any thread."""
        if self._notified or self._stale:  # a poll is already due and will see the commit
            return
        self._notified = True
        try:
            self._loop.call_soon_threadsafe(self._poll_again)
        except RuntimeError:  # the loop was closed without leaving the subscription
            self._closed = True

    def fail(self, failure: BrokerUnavailable) -> None:
        """Make the iterator raise `failure` from now on."""
        self._failure = failure
        self._changed.set()

    def leave(self) -> Future[None]:
        """Stop the iteration and requeue the deliveries in flight."""
        self._closed = True
        self._changed.set()
        work = partial(deliveries.leave, consumer=self.consumer, unseen=tuple(self._ready))
        return self._worker.write(work, lock_timeout=self._lock_timeout)

    async def settle(self, delivery: EmbeddedDelivery, work: Callable[[Connection], None]) -> None:
        """End a delivery; the write completes even if the caller is cancelled."""
        future = asyncio.wrap_future(self._worker.write(work, lock_timeout=self._lock_timeout))
        future.add_done_callback(partial(self._settled, delivery))
        try:
            await asyncio.shield(future)
        except OutcomeUnknown as unknown:
            raise BrokerUnavailable(unknown.reason) from unknown

    def _settled(self, delivery: EmbeddedDelivery, future: asyncio.Future[None]) -> None:
        if future.cancelled():
            return
        failure = future.exception()
        if failure is None or isinstance(failure, DeliveryLost):
            self._in_flight.discard(delivery)
            if self._stale and self._polling is None:
                self._changed.set()  # prefetch has room; the commit signals unblocked messages

    def _poll_again(self) -> None:
        self._notified = False
        self._stale = True
        self._changed.set()

    def _poll(self) -> None:
        room = self._prefetch - len(self._in_flight)
        now = self._loop.time()
        if room < 1 or (room * _FEW < self._prefetch and now < self._poll_at):
            return
        self._stale = False
        self._poll_at = now + _PAUSE
        job = self._worker.write_unless(
            self._nothing_to_take,
            partial(self._take, room, to_micros(store_now(self.clock))),
            lock_timeout=self._lock_timeout,
        )
        self._polling = asyncio.wrap_future(job)
        self._polling.add_done_callback(self._polled)

    def _nothing_to_take(self, connection: Connection) -> PollResult | None:
        found = deliveries.peek(connection, self.consumer, self.now())
        return None if found.more else found

    def _take(self, room: int, store_time: int, connection: Connection) -> PollResult:
        return deliveries.take(connection, self.consumer, room, self.now(), store_time)

    def _polled(self, future: asyncio.Future[PollResult]) -> None:
        self._polling = None
        self._changed.set()
        if future.cancelled():
            return
        if (failure := future.exception()) is not None:
            if isinstance(failure, OutcomeUnknown):
                failure = BrokerUnavailable(failure.reason)
            self._failure = failure
            return
        taken = future.result()
        if taken.gone:
            self.fail(
                BrokerUnavailable(
                    f"the subscription of group {self.consumer.group} is gone: the file was "
                    "replaced, the group dropped, or its lease expired; subscribe again"
                )
            )
            return
        self._ready.extend(taken.delivered)
        self._stale = self._stale or taken.more
        self._next_at = taken.next_at

    async def _wait(self) -> None:
        seconds = _POLL
        if self._next_at is not None:
            seconds = min(seconds, max((self._next_at - self.now()) / 1_000_000, 0.001))
        if self._stale and self._polling is None and len(self._in_flight) < self._prefetch:
            seconds = min(seconds, max(self._poll_at - self._loop.time(), 0.001))
        try:
            async with asyncio.timeout(seconds):
                await self._changed.wait()
        except TimeoutError:
            self._stale = True
        self._changed.clear()


class EmbeddedDelivery:
    """One message delivered to a consumer.

    If `ack`, `retry`, `release` or `reject` raises BrokerUnavailable, the delivery is still open.
    Call it again, or leave the subscription, which requeues the message.
    """

    def __init__(self, subscription: Subscription, delivered: DeliveryRow) -> None:
        """Bind the delivery to its subscription."""
        self._subscription = subscription
        self._row = delivered
        self.message = delivered.message
        self.attempt = delivered.attempts + 1
        """The attempt number: 1 plus the number of earlier `retry` calls."""
        self.redelivered = delivered.number > 1
        """Whether the message was delivered before, and so may already have been handled."""

    @property
    def published_at(self) -> datetime | None:
        """When the message was written to the file."""
        return nearest_moment(self._row.sent_at)

    @property
    def native_id(self) -> str | None:
        """The position in the file, plus the publish time in case the file is recreated."""
        return f"{self._row.position}@{self._row.sent_at}"

    async def ack(self) -> None:
        """Acknowledge the message."""
        await self._settle(deliveries.ack)

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Redeliver the message after the delay, and count a failed attempt."""
        free_at = self._subscription.now() + min(delay, LONGEST) // timedelta(microseconds=1)
        await self._settle(partial(deliveries.retry, free_at=free_at, reason=printable(reason)))

    async def release(self) -> None:
        """Requeue the message immediately, without counting an attempt."""
        await self._settle(deliveries.release)

    async def reject(self, reason: str) -> None:
        """Move the message to its group's dead letters, with the reason."""
        now = self._subscription.now()
        await self._settle(partial(deliveries.reject, reason=printable(reason), now=now))

    async def _settle(self, work: Callable[..., None]) -> None:
        consumer = self._subscription.consumer
        await self._subscription.settle(self, partial(work, consumer=consumer, delivered=self._row))


def printable(reason: str) -> str:
    """Return the text with backslash escapes for characters that UTF-8 cannot encode."""
    return reason.encode("utf-8", "backslashreplace").decode()
