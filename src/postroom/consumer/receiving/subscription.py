"""Keep a subscription alive through outages of the broker and of the consumer's database."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from datetime import timedelta

from postroom import events
from postroom._internal.store_clock import REFRESH_SECONDS, StoreClock
from postroom._internal.tasks import cancel_until_done, unless_stopped, wait_at_most
from postroom.broker import APPLY, Delivery, Subscriber, with_defaults
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.derived import introduce_consumer, stalled_after
from postroom.consumer.handler_functions import is_async
from postroom.consumer.receiving.ack import Acknowledger
from postroom.consumer.receiving.catch_up import CatchUp
from postroom.consumer.receiving.checks import SubscriptionChecks
from postroom.consumer.receiving.delivery import (
    DeliveryProcessor,
    StoreFirstWriter,
)
from postroom.consumer.receiving.held import HeldDeliveries
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.identity import identity_error
from postroom.consumer.receiving.ordering import KeyScheduler
from postroom.consumer.receiving.prefetch import PrefetchWindow
from postroom.consumer.receiving.pruned_ids import PrunedIds
from postroom.errors import (
    BrokerUnavailable,
    CodecUnavailable,
    StoreError,
    StoreUnavailable,
)

_BY_OPERATOR = "an operator paused the consumer"
_Worker = KeyScheduler | StoreFirstWriter
_RESTORE_GROUP = (
    "if it was deleted, its messages are lost, so pause the consumer and follow "
    f"docs/guides/runbook.md#postroomnosubscription; otherwise {APPLY}"
)
"""Once a deleted queue exists again, new messages overtake the lost ones."""


class Subscription:
    """Waits out an outage in place, and resubscribes if the subscription has ended meanwhile.

    Neither costs a message an attempt. `HeldDeliveries` decides when a pause unsubscribes.
    """

    def __init__(
        self,
        parts: SharedParts,
        processor: DeliveryProcessor,
        identify: Identifier,
        *,
        acks: Acknowledger,
        catch_up: CatchUp,
    ) -> None:
        self._options = parts.options
        self._consumer = parts.options.name
        self._database = parts.database
        self._processor = processor
        self._identify = identify
        self._acks = acks
        self._capacity = parts.slots
        self._active = parts.active
        self._running = parts.running
        self._state = acks.subscription
        self._observers = acks.observers
        self._held = HeldDeliveries(parts, acks)
        self._window = PrefetchWindow(parts, acks, self._held)
        self._catch_up = catch_up
        self._operator_pause = parts.database.pause
        self._pruned_ids = PrunedIds(parts.options, parts.database.pause)
        self._clock = StoreClock(parts.options.clock)
        self._has_subscribed = False
        self._paused = False
        self._failures = 0
        """The pauses and failed probes since the consumer last made progress."""
        self._unidentified: list[Delivery] = []
        """The delivery that waits for its rules or for the check of its age, if any."""
        self._ending = False
        """Whether the subscription has stopped receiving, and waits for its handlers."""

    async def run(
        self,
        broker: Subscriber,
        checks: SubscriptionChecks,
        stop: asyncio.Event,
        prepare: Callable[[], Awaitable[None]],
    ) -> None:
        """Consume until `stop` is set; running handlers finish, and the rest is requeued.

        `prepare` runs before the first subscription, once the database can be used.
        """
        introduce_consumer(self._options, broker)
        reason = await unless_stopped(self._probe(), stop)
        if reason is not None:
            await self._pause(reason, stop)
        while not stop.is_set():
            try:
                await unless_stopped(prepare(), stop)
                break
            except CodecUnavailable as error:
                await self._pause(error.reason, stop)
        while not stop.is_set():
            reason = await self._consume(broker, checks, stop)
            if reason is None:
                break
            if reason != _BY_OPERATOR:
                await self._pause(reason, stop)

    async def _probe(self) -> str | None:
        """Return why the database cannot be used; a pool can wait half a minute to connect."""
        reason = await self._database.probe() or await self._operator_pause.read()
        return reason or await self._read_clock()

    async def _read_clock(self) -> str | None:
        """Read the store's clock, by which deliveries expire; return the reason for an outage."""
        store = self._options.store
        try:
            await self._clock.synchronize(store.now)
        except StoreError as error:
            # Only the mode `broker` works without a readable store.
            if isinstance(error, StoreUnavailable) or self._options.mode != "broker":
                return error.reason
        return None

    async def _refresh_clock(self) -> None:
        while True:
            await asyncio.sleep(REFRESH_SECONDS)
            await self._read_clock()  # after a failure, the last reading stays in use

    async def _consume(
        self, broker: Subscriber, checks: SubscriptionChecks, stop: asyncio.Event
    ) -> str | None:
        """Consume until `stop` or an outage; return the reason for an outage."""
        state = self._state
        state.reset()
        self._ending = False
        self._unidentified = []
        with self._clock.as_current():
            receiving = asyncio.ensure_future(self._receive(broker, checks, stop))
        refreshing = asyncio.ensure_future(self._refresh_clock())
        stopping = asyncio.ensure_future(stop.wait())
        try:
            await asyncio.wait(
                (receiving, stopping, state.ended), return_when=asyncio.FIRST_COMPLETED
            )
        finally:
            stopping.cancel()
            cancel_until_done(refreshing)
            cancel_until_done(receiving, is_cleaning_up=lambda: self._ending)
            await asyncio.wait((receiving, refreshing))
        reason = state.ended.result() if state.ended.done() else None
        error = None if receiving.cancelled() else receiving.exception()
        if error is not None and not isinstance(error, BrokerUnavailable):
            raise error
        if reason is not None:
            return reason
        if error is not None:
            return error.reason
        return None if stop.is_set() else "the subscription ended"

    async def _receive(
        self, broker: Subscriber, checks: SubscriptionChecks, stop: asyncio.Event
    ) -> None:
        warnings = await checks.before_subscribing()
        while self._operator_pause.current:
            await self._wait_for_resume(broker)
        await self._operator_pause.until_repaired()
        self._pruned_ids.expire()
        prefetch = self._window.prefetch
        subscription = broker.subscribe(
            self._options.topics, group=self._options.group, prefetch=prefetch
        )
        async with subscription as deliveries:
            self._report_subscribed(warnings)
            self._report_recovery()
            is_counted = self._held.note_subscribed(deliveries)
            if self._operator_pause.current and not is_counted:  # since the broker was asked
                self._ending = True
                self._state.end(_BY_OPERATOR)
                # `_consume` now cancels this task, which must not interrupt the unsubscribe.
                await asyncio.Event().wait()
            worker = self._worker()
            if self._operator_pause.current:
                await worker.pause()
            watching = asyncio.create_task(self._watch(worker))
            binding = asyncio.create_task(self._keep_bound(checks))
            self._running.deliveries = deliveries
            self._running.held = lambda: [*self._unidentified, *worker.pending()]
            following = asyncio.create_task(self._follow_operator())
            pausing = asyncio.create_task(self._wait_in_place(worker, stop))
            try:
                with self._catch_up.receiving(broker, worker.pending) as position:
                    async for delivery in deliveries:
                        position.received += 1
                        identified = await self._identify.of_delivery(delivery)
                        if identity_error(identified) is not None:
                            await self._add_unidentified(delivery, identified, worker)
                            continue
                        if self._pruned_ids.needs_check(identified):
                            await self._check_age(identified)
                        checks.received(identified.message)
                        worker.add(identified)
            finally:
                self._ending = True
                self._running.deliveries = None
                cancel_until_done(watching)
                cancel_until_done(binding)
                following.cancel()
                cancel_until_done(pausing)
                if self._operator_pause.current:
                    await unless_stopped(worker.end(), self._operator_pause.resumed)
                # Within the subscription, so that running handlers can acknowledge. A hung one
                # must not hold up the next subscription.
                await worker.end(within=stalled_after(self._options))
                if stop.is_set() and not self._may_redeliver_running():
                    await worker.end()
                self._state.is_left = stop.is_set()
                self._running.held = tuple

    async def _check_age(self, delivery: Delivery) -> None:
        """Hold the delivery, and all later ones, until it cannot repeat an effect unnoticed."""
        self._unidentified = [delivery]
        while (reason := await self._pruned_ids.admit(delivery)) is not None:
            self._state.pause(reason)
            await asyncio.sleep(self._options.probe.delay(self._failures + 1).total_seconds())
        self._unidentified = []

    async def _add_unidentified(
        self, delivery: Delivery, identified: Delivery, worker: _Worker
    ) -> None:
        """Apply `errors`. Any later delivery may have the same key, so all wait during a retry."""
        options = self._options
        attempt = 1
        self._unidentified = [delivery]
        while (error := identity_error(identified)) is not None:
            if error.action == "pause":
                delay = options.probe.delay(attempt)
            elif error.action == "retry" and attempt < options.retry.max_attempts:
                delay = options.retry.backoff.delay(attempt)
            else:
                break
            self._paused = True
            self._observers.emit(
                events.ConsumerPaused(consumer=self._consumer, error=error.reason, delay=delay)
            )
            await asyncio.sleep(delay.total_seconds())
            attempt += 1
            identified = await self._identify.of_delivery(delivery)
        if not self._state.paused.is_set():
            self._report_recovery()
        await self._operator_pause.resumed.wait()
        self._unidentified = []
        if error is not None and error.action == "ignore":
            await self._acks.ack(identified)
        else:
            worker.add(identified)

    def _may_redeliver_running(self) -> bool:
        """Return whether a peer could take the other keys: it waits for the running inbox rows."""
        if not (self._running.are_recorded and self._database.locks.has_row_locks):
            return False
        deliveries = (delivery for job in self._active.jobs for delivery in job.deliveries)
        return all(self._options.handlers.uses_inbox(delivery.message) for delivery in deliveries)

    async def _follow_operator(self) -> None:
        while True:
            await self._operator_pause.paused.wait()
            self._state.pause(None)
            await self._operator_pause.resumed.wait()

    async def _wait_in_place(self, worker: _Worker, stop: asyncio.Event) -> None:
        """Keep the deliveries through each pause, until one of them ends the subscription."""
        state = self._state
        with suppress(Exception), state.ending_on_error():  # `run` raises it
            while await state.paused.wait():
                await worker.pause(within=0)
                if not (self._database.stopping or state.ended.done()):
                    await self._hold(worker, stop)
                if self._database.stopping or state.ended.done() or stop.is_set():
                    return
                state.resume()
                worker.resume()

    async def _hold(self, worker: _Worker, stop: asyncio.Event) -> None:
        """Wait for the end of one pause, or end the subscription to hand its messages over."""
        state = self._state
        if state.outage is None and not self._operator_pause.current:
            return  # the pause has ended before this subscription noticed it
        paused_at = asyncio.get_running_loop().time()

        def held() -> Sequence[Delivery]:
            return [*worker.pending(), *self._unidentified]

        async def hand_over() -> None:
            await self._held.until_return(held, paused_at)
            state.end(state.outage or _BY_OPERATOR)

        if state.outage is not None:
            self._held.note_failure(held())
        if await self._held.should_return(held(), paused_at):
            state.end(state.outage or _BY_OPERATOR)
            return
        handing_over = asyncio.create_task(hand_over())
        try:
            await worker.pause(within=stalled_after(self._options))
            await self._held.protect(worker, held)
            if state.outage is not None:
                await self._pause(state.outage, stop)
                state.outage = None
            if not stop.is_set():
                self._report_recovery()
            while self._operator_pause.current:
                await self._operator_pause.resumed.wait()
            await self._operator_pause.until_repaired()
        finally:
            cancel_until_done(handing_over)

    async def _wait_for_resume(self, broker: Subscriber) -> None:
        if not self._has_subscribed:
            # Without its queue and bindings, the group would miss what is published meanwhile.
            options = self._options
            await with_defaults(broker).prepare_group(options.topics, group=options.group)
            self._report_subscribed(())
        self._report_recovery()
        await self._operator_pause.resumed.wait()

    def _report_subscribed(self, warnings: tuple[str, ...]) -> None:
        self._has_subscribed = True
        self._observers.emit(events.Subscribed(consumer=self._consumer, warnings=warnings))

    def _report_recovery(self) -> None:
        if self._paused:
            self._paused = False
            self._observers.emit(events.ConsumerResumed(consumer=self._consumer))

    def _worker(self) -> _Worker:
        """Return a new worker for the deliveries of one subscription."""
        if self._options.mode == "store-first":
            return StoreFirstWriter(self._options, self._database, self._acks, self._active)
        return KeyScheduler(
            self._processor.work,
            capacity=self._capacity,
            active=self._active,
            end_subscription=self._state.end,
            batch=self._options.batch,
            batch_work=self._processor.batch_work,
            staggers=any(map(is_async, self._options.handlers)),
        )

    async def _watch(self, worker: _Worker) -> None:
        if isinstance(worker, KeyScheduler):
            with suppress(Exception), self._state.ending_on_error():  # `run` raises it
                await self._window.watch(worker)

    async def _keep_bound(self, checks: SubscriptionChecks) -> None:
        with suppress(Exception), self._state.ending_on_error():  # `run` raises it
            try:
                await checks.keep_bound()
            except BrokerUnavailable as error:
                self._state.end(error.reason)

    async def _pause(self, error: str, stop: asyncio.Event) -> None:
        """Wait until the database can be used again.

        The broker and other services are not probed: the next delivery shows whether they are back.
        """
        if self._state.progressed:
            self._state.progressed = False
            self._failures = 0
        self._paused = True
        shortest = timedelta(seconds=self._held.takeover_seconds)
        self._held.takeover_seconds = 0
        longest = timedelta.max
        error = error.replace(APPLY, _RESTORE_GROUP)
        while not stop.is_set():
            self._failures += 1
            delay = min(max(self._options.probe.delay(self._failures), shortest), longest)
            self._observers.emit(
                events.ConsumerPaused(consumer=self._consumer, error=error, delay=delay)
            )
            await wait_at_most(stop.wait(), delay.total_seconds())
            reason = await unless_stopped(self._probe(), stop)
            if reason is None:
                break
            error = reason
            longest = self._options.lease / 3  # a working consumer renews that often anyway
