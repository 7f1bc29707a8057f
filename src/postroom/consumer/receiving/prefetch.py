"""Keep other keys moving while a slow handler's messages fill the prefetch window.

A wider window returns no message to the broker, except on Postroom's own quorum queues, where it
therefore grows in one step.
"""

import asyncio
import time
from collections.abc import Sequence
from functools import partial

from postroom.broker import Delivery, SubscriptionFacts
from postroom.consumer.attempts.active import Job
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.concurrency import slot_count
from postroom.consumer.failures import warning
from postroom.consumer.receiving.ack import Acknowledger
from postroom.consumer.receiving.held import HeldDeliveries, may_return
from postroom.consumer.receiving.identity import delivery_count
from postroom.consumer.receiving.ordering import KeyScheduler, slot_of

_GROWTH = 4
_MAX_PREFETCH = 4096
_MAX_BYTES = 64 * 2**20
_SHRINK_AFTER = 60.0
"""Seconds without a stall after which the window returns to its normal size."""
_NEXT_CHECK = 0.005
"""Seconds until the next check after messages were moved; doubles while there are none."""
_FIX = "set `timeout` on the handler if it can hang"


class PrefetchWindow:
    """Keeps other keys moving while messages queue up behind a slow or hung handler.

    Those messages are unacknowledged, so in the end they fill the prefetch window and nothing else
    arrives. The mode `direct` moves them to the inbox. The mode `broker` stores nothing, so it
    widens the window: in place if the driver can, or else by subscribing again.
    """

    def __init__(self, parts: SharedParts, acks: Acknowledger, held: HeldDeliveries) -> None:
        self._options = parts.options
        self._held = held
        self._acks = acks
        self._active = parts.active
        self._running = parts.running
        slots = slot_count(parts.options)
        # With 16, acknowledgements combine; with more, slow handlers would meet a broker's timeout.
        per_handler = 16 if slots == 1 and parts.options.concurrency is None else 8
        self._normal = parts.options.prefetch or slots * max(per_handler, parts.options.batch * 2)
        self.prefetch = self._normal
        """The window of this subscription, and of the next."""
        self._last_stall = 0.0
        self._reported: set[Job] = set()

    async def watch(self, work: KeyScheduler) -> None:
        """Watch the deliveries of one subscription until cancelled."""
        threshold = self._running.long_after
        delay = threshold / 4
        while True:
            await asyncio.sleep(delay)
            delay = min(delay * 2, threshold / 4)
            if self._acks.subscription.paused.is_set():
                continue
            now = time.monotonic()
            attempts = self._running.stalled_by_id()
            stalled = {
                job
                for job in self._active.jobs
                if job.postponed or any(each.message.id in attempts for each in job.deliveries)
            }
            self._reported &= stalled
            if stalled:
                self._last_stall = now
                if await self._relieve(work, stalled):
                    delay = _NEXT_CHECK
            elif self.prefetch > self._normal and now - self._last_stall > _SHRINK_AFTER:
                await self._shrink(work)

    async def _relieve(self, work: KeyScheduler, stalled: set[Job]) -> bool:
        """Act if half of the window waits for these jobs; return whether messages were moved."""
        waiting = [
            delivery for job in stalled for slot in job.slots for delivery in work.waiting(slot)
        ]
        if len(waiting) < max(1, self.prefetch // 2):
            return False
        for job in stalled - self._reported:
            self._report(job)
        has_running_handler = not all(job.postponed for job in stalled)
        if has_running_handler and self._options.store.name == "sqlite":
            return False  # the handler holds the only write lock
        if self._options.mode == "broker":
            await self._widen(waiting)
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
        running = [
            delivery for delivery in job.deliveries if slot_of(delivery) == slot_of(waiting[0])
        ]
        return await self._held.store(waiting, running, job.task)

    async def _widen(self, waiting: Sequence[Delivery]) -> None:
        size = sum(len(delivery.message.payload) for delivery in waiting) // len(waiting) + 1
        largest = min(_MAX_PREFETCH, _MAX_BYTES // size)
        wider = min(self.prefetch * _GROWTH, _MAX_PREFETCH)
        if self._options.prefetch is not None or not self.prefetch < wider <= largest:
            return
        if not await self._resize_in_place(wider):
            # One step, if each would cost the messages a delivery.
            self._subscribe_again(largest if any(map(delivery_count, waiting)) else wider)

    async def _shrink(self, work: KeyScheduler) -> None:
        if not await self._resize_in_place(self._normal) and all(map(may_return, work.pending())):
            self._subscribe_again(self._normal)

    async def _resize_in_place(self, prefetch: int) -> bool:
        resize = SubscriptionFacts(self._running.deliveries).resize
        if resize is None or not await resize(prefetch):
            return False
        self.prefetch = prefetch
        return True

    def _subscribe_again(self, prefetch: int) -> None:
        if not self._acks.subscription.ended.done():
            self.prefetch = prefetch
            self._acks.subscription.end(f"subscribing again with a prefetch of {prefetch}")

    def _report(self, job: Job) -> None:
        """Warn of the job's handler, unless a limit will end it."""
        attempt = self._running.stalled_by_id().get(job.deliveries[0].message.id)
        if attempt is None or attempt.scope is None or self._running.limit(attempt) is not None:
            return
        self._reported.add(job)
        name, _ = self._options.handlers.name_and_timeout(attempt.message)
        problem = (
            f"handler {name} has been running for {time.monotonic() - attempt.started:.0f} s on "
            f"message {attempt.message.id}, and later messages of its key are waiting"
        )
        self._acks.observers.emit(warning(self._options.name, problem, _FIX))
