"""Keep a subscription alive through outages of the broker and of the consumer's database."""

import asyncio
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from postroom import events
from postroom.broker import Delivery, Subscriber
from postroom.consumer.ack import Telling, Trouble
from postroom.consumer.checks import SubscriptionChecks
from postroom.consumer.deduplication import Applying
from postroom.consumer.delivery import event_of, row_of
from postroom.consumer.options import Declaration
from postroom.consumer.ordering import ActiveTasks, Job, KeyedWork, slot_of
from postroom.errors import BrokerUnavailable
from postroom.observers import Observers
from postroom.store import driver_of

_GROWTH = 4
_MAX_PREFETCH = 4096
_MAX_BYTES = 64 * 2**20
_SHRINK_AFTER = 60.0
"""Seconds without a stall after which the window returns to its normal size."""
_NEXT_CHECK = 0.005
"""Seconds until the next check after messages were moved; doubles while there are none."""
_FIX = "set `timeout` on the handler if it can hang"


class StallRelief:
    """Frees the prefetch window of one consumer."""

    def __init__(
        self, declared: Declaration, applying: Applying, telling: Telling, active: ActiveTasks
    ) -> None:
        self._declared = declared
        self._applying = applying
        self._telling = telling
        self._active = active
        self._normal = declared.prefetch or declared.concurrency * max(8, declared.batch * 2)
        self.prefetch = self._normal
        """The window of the next subscription."""
        self._last_stall = 0.0
        self._reported: set[Job] = set()

    async def watch(self, work: KeyedWork) -> None:
        """Watch the deliveries of one subscription until cancelled."""
        threshold = self._declared.stalled_after
        delay = threshold / 4
        while True:
            await asyncio.sleep(delay)
            delay = min(delay * 2, threshold / 4)
            now = time.monotonic()
            stalled = {job for job in self._active.jobs if now - job.started > threshold}
            self._reported &= stalled
            if stalled:
                self._last_stall = now
                if await self._relieve(work, stalled):
                    delay = _NEXT_CHECK
            elif self.prefetch > self._normal and now - self._last_stall > _SHRINK_AFTER:
                self._resize(self._normal)

    async def _relieve(self, work: KeyedWork, stalled: set[Job]) -> bool:
        """Act if half of the window waits for these jobs; return whether messages were moved."""
        waiting = [one for job in stalled for slot in job.slots for one in work.waiting(slot)]
        if len(waiting) < max(1, self.prefetch // 2):
            return False
        for job in stalled - self._reported:
            self._report(job)
        if driver_of(self._declared.store) == "sqlite":
            return False  # the handler holds the only write lock
        if self._declared.mode == "broker":
            self._widen(waiting)
            return False
        moved = False
        for job in stalled:
            for slot in tuple(job.slots):
                if job in self._active.jobs:
                    moved |= await work.offload(slot, partial(self._store, job))
        return moved

    async def _store(self, job: Job, waiting: Sequence[Delivery]) -> bool:
        """Store and acknowledge what waits for one key; return False if that failed."""
        # The running messages go first, so that the order holds if they fail or the process dies.
        running = [one for one in job.deliveries if slot_of(one) == slot_of(waiting[0])]
        for one in running:
            self._active.note_stored(one.message.id, job.task)
        rows = [row_of(self._declared, one) for one in (*running, *waiting)]
        try:
            await self._applying.write(self._declared.store.keep(rows))
        except Exception:
            return False  # they keep waiting; the inbox worker reports an outage
        for one in waiting:
            self._telling.observers.emit(event_of(self._declared.name, one))
            await self._telling.done(one)
        return True

    def _widen(self, waiting: Sequence[Delivery]) -> None:
        size = sum(len(one.message.payload) for one in waiting) // len(waiting) + 1
        wider = min(self.prefetch * _GROWTH, _MAX_PREFETCH)
        if self._declared.prefetch is None and self.prefetch < wider <= _MAX_BYTES // size:
            self._resize(wider)

    def _resize(self, prefetch: int) -> None:
        if not self._telling.trouble.told.done():
            self.prefetch = prefetch
            self._telling.trouble.leave(f"subscribing again with a prefetch of {prefetch}")

    def _report(self, job: Job) -> None:
        self._reported.add(job)
        message = job.deliveries[0].message
        name, _ = self._declared.handlers.name_and_timeout(message)
        problem = (
            f"handler {name} has been running for "
            f"{time.monotonic() - job.started:.0f} s on message {message.id}, and later messages "
            "of its key are waiting"
        )
        about = f"consumer {self._declared.name}"
        self._telling.observers.emit(events.Warned(about=about, problem=problem, cure=_FIX))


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
