"""Keep a subscription alive through outages of the broker and of the consumer's database."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Protocol

from postroom import events
from postroom.broker import Delivery, Subscriber
from postroom.consumer.declaration import Declaration
from postroom.consumer.keys import KeyedWork
from postroom.consumer.stalls import StallRelief
from postroom.consumer.subscription_checks import SubscriptionChecks
from postroom.consumer.trouble import Trouble
from postroom.errors import BrokerUnavailable
from postroom.observers import Observers


class Worker(Protocol):
    """Processes the deliveries of one subscription."""

    def add(self, delivery: Delivery) -> None:
        """Accept a delivery."""
        ...

    async def end(self, *, within: float | None = None) -> None:
        """Start no new work and wait for running work; for handlers, at most `within` seconds."""
        ...


class Receiving:
    """Subscribes, and resubscribes after an outage without costing any message an attempt."""

    def __init__(
        self,
        declared: Declaration,
        worker: Callable[[], Worker],
        *,
        named: Callable[[Delivery], Delivery],
        away: Callable[[], Coroutine[Any, Any, str | None]],
        trouble: Trouble,
        relief: StallRelief,
        observers: Observers,
    ) -> None:
        """Pass each subscription's deliveries through `named` to a new worker.

        `away` returns why the database cannot be used now, or None if it can. Other components end
        the subscription through `trouble`.
        """
        self._consumer = declared.name
        self._topics = declared.topics
        self._relief = relief
        self._stalled_after = declared.stalled_after
        self._declared = declared
        self._between_probes = declared.probe
        self._worker = worker
        self._named = named
        self._away = away
        self._trouble = trouble
        self._observers = observers
        self._paused = False

    async def run(self, broker: Subscriber, stop: asyncio.Event) -> None:
        """Consume until `stop` is set; running handlers finish, and the rest is requeued."""
        failures = 0
        checks = SubscriptionChecks(self._declared, broker, self._observers)
        if (reason := await self._away_before(stop)) is not None:
            failures = await self._pause(reason, 1, stop)
        while not stop.is_set():
            trouble, worked = await self._subscribed(broker, checks, stop)
            if trouble is None:
                break
            failures = 1 if worked else failures + 1
            failures = await self._pause(trouble, failures, stop)

    async def _away_before(self, stop: asyncio.Event) -> str | None:
        """Return why the database cannot be used; None if it can, or if `stop` is set first.

        A pool can wait half a minute for a connection, which must not delay the shutdown.
        """
        asking = asyncio.ensure_future(self._away())
        stopping = asyncio.ensure_future(stop.wait())
        try:
            await asyncio.wait((asking, stopping), return_when=asyncio.FIRST_COMPLETED)
            return asking.result() if asking.done() else None
        finally:
            for task in (asking, stopping):
                task.cancel()
            await asyncio.wait((asking, stopping))

    async def _subscribed(
        self, broker: Subscriber, checks: SubscriptionChecks, stop: asyncio.Event
    ) -> tuple[str | None, bool]:
        """Consume until `stop` or an outage; return the reason, and whether any work was done."""
        trouble = self._trouble
        trouble.over()
        receiving = asyncio.ensure_future(self._receive(broker, checks, stop))
        stopping = asyncio.ensure_future(stop.wait())
        try:
            await asyncio.wait(
                (receiving, stopping, trouble.told), return_when=asyncio.FIRST_COMPLETED
            )
        finally:
            stopping.cancel()
            receiving.cancel()
            await asyncio.wait((receiving,))
        told = trouble.told.result() if trouble.told.done() else None
        error = None if receiving.cancelled() else receiving.exception()
        if error is not None and not isinstance(error, BrokerUnavailable):
            raise error
        if told is not None:
            return told, trouble.worked
        if error is not None:
            return error.reason, trouble.worked
        return (None if stop.is_set() else "the subscription ended"), trouble.worked

    async def _receive(
        self, broker: Subscriber, checks: SubscriptionChecks, stop: asyncio.Event
    ) -> None:
        warnings = await checks.before_subscribing()
        prefetch = self._relief.prefetch
        subscription = broker.subscribe(self._topics, group=self._consumer, prefetch=prefetch)
        async with subscription as deliveries:
            self._observers.emit(events.Subscribed(consumer=self._consumer, warnings=warnings))
            if self._paused:
                self._paused = False
                self._observers.emit(events.ConsumerResumed(consumer=self._consumer))
            worker = self._worker()
            watching = asyncio.create_task(self._watch(worker))
            try:
                async for delivery in deliveries:
                    checks.received(delivery.message)
                    worker.add(self._named(delivery))
            finally:
                watching.cancel()
                # Within the subscription, so that running handlers can acknowledge. A hung one
                # must not hold up the next subscription.
                await worker.end(within=None if stop.is_set() else self._stalled_after)

    async def _watch(self, worker: Worker) -> None:
        if isinstance(worker, KeyedWork):
            with suppress(Exception), self._trouble.watching():  # `run` raises it
                await self._relief.watch(worker)

    async def _pause(self, trouble: str, failures: int, stop: asyncio.Event) -> int:
        """Wait until the database can be used again; return the number of failures so far.

        The broker is not probed: the next subscription shows whether it is back.
        """
        self._paused = True
        while not stop.is_set():
            delay = self._between_probes.delay(failures)
            self._observers.emit(
                events.ConsumerPaused(consumer=self._consumer, error=trouble, delay=delay)
            )
            with suppress(TimeoutError):
                async with asyncio.timeout(delay.total_seconds()):
                    await stop.wait()
            reason = await self._away_before(stop)
            if reason is None:
                break
            trouble, failures = reason, failures + 1
        return failures
