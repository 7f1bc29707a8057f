"""Handle deliveries concurrently, but those of one key in arrival order."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Hashable, Sequence
from datetime import timedelta
from itertools import chain
from typing import Any, cast

from postroom._internal.tasks import discard_error
from postroom.broker import Delivery
from postroom.consumer.attempts.active import ActiveTasks, Job
from postroom.consumer.attempts.admission import Slot
from postroom.consumer.failures import reason_of
from postroom.consumer.result import BatchOutcome, Split, Unavailable
from postroom.consumer.transactions.commit_check import Backlog
from postroom.errors import BrokerUnavailable, DeliveryLost

_MAX_STAGGER = 8


def slot_of(delivery: Delivery) -> Hashable:
    """Return the value shared by deliveries that must not run concurrently: the key, or the id."""
    message = delivery.message
    if message.key is not None:
        return message.key
    # Those whose keys are unknown share a slot, so that they are stored in arrival order.
    return () if getattr(delivery, "is_key_unknown", False) else (message.id,)


BatchWork = Callable[[Sequence[Delivery]], Awaitable[BatchOutcome]]


class KeyScheduler:
    """Handles deliveries concurrently; those of one key run one at a time, in order.

    A batch takes the deliveries that have arrived when capacity is free, and never waits to fill
    up. A failed batch is split until the delivery at fault is alone, so the others are only run
    again, with no attempt counted.
    """

    def __init__(
        self,
        work: Callable[[Delivery, Backlog], Awaitable[bool | timedelta | Unavailable]],
        *,
        capacity: asyncio.Semaphore,
        end_subscription: Callable[[str], None],
        batch: int = 1,
        batch_work: BatchWork | None = None,
        active: ActiveTasks | None = None,
        staggers: bool = False,
    ) -> None:
        """Pass each delivery to `work`, which returns whether its key may continue.

        If it returns a delay, the key waits for that long and the delivery is passed again.
        After `Unavailable`, nothing starts until `resume`, which passes the delivery again.
        `capacity` limits the concurrency. `end_subscription` is called with the reason after an
        error, or a release that did not reach the broker. Up to `batch` deliveries go to
        `batch_work` first. `staggers` is for handlers that run on the event loop.
        """
        self._work = work
        self._capacity = capacity
        self._end_subscription = end_subscription
        self._batch = batch
        self._batch_work = batch_work
        self._arrived: deque[Delivery] = deque()
        self._active = active or ActiveTasks()
        self._queued: dict[Hashable, list[Delivery]] = {}
        """For each busy slot, the deliveries that wait for it."""
        self._ready: set[Hashable] = set()
        """The slots that were free when their delivery arrived, and have not been busy since."""
        self._offloading: dict[Hashable, asyncio.Event] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._waiting = 0
        """How many tasks wait for `capacity`: one per batch, as other work competes for it."""
        self._staggers = staggers
        self._starting = 0
        self._stopping = False
        self._is_paused = False
        self._paused_by: Delivery | None = None
        self._last_key: str | None = None
        """The key of a delivery that has caused two pauses in a row."""
        self._waits: set[asyncio.Task[None]] = set()
        """Tasks that only wait, and then free slots."""
        for job in self._active.jobs:
            # Still running from an earlier subscription; the broker delivers its messages again.
            self._queued |= {slot: [] for slot in job.slots}
            self._waits.add(self._active.start(self._after(job.task, set(job.slots))))

    def add(self, delivery: Delivery) -> None:
        """Accept a delivery."""
        self._arrived.append(delivery)
        slot = slot_of(delivery)
        if self._batch == 1 and slot not in self._queued:
            self._ready.add(slot)
        self._schedule()

    async def pause(self, *, within: float | None = None) -> None:
        """Keep all deliveries, start none of them, and wait up to `within` seconds for the rest."""
        self._is_paused = True
        if running := self._tasks & {job.task for job in self._active.jobs}:
            await asyncio.wait(running, timeout=within)

    def resume(self) -> None:
        """Continue with the deliveries that were kept, in their order.

        A key that keeps pausing goes last, or the only slot would never try another.
        """
        if (key := self._last_key) is not None:
            self._arrived = deque(sorted(self._arrived, key=lambda each: each.message.key == key))
            self._last_key = None
        self._is_paused = False
        self._schedule()

    async def end(self, *, within: float | None = None) -> None:
        """Start no new work and wait for running work; the broker redelivers the rest.

        Handlers that take longer than `within` seconds keep running.
        """
        self._stopping = True
        for task in self._waits:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=within)
        for task in self._tasks - {job.task for job in self._active.jobs}:
            task.cancel()  # still waiting for the semaphore

    def pending(self) -> Sequence[Delivery]:
        """Return the deliveries that wait or are being handled."""
        running = (job.deliveries for job in self._active.jobs)
        return [*chain(self._arrived, *self._queued.values(), *running)]

    def waiting(self, slot: Hashable) -> Sequence[Delivery]:
        """Return the deliveries that wait for the handler of this slot."""
        return tuple(self._queued.get(slot, ()))

    async def offload(
        self, slot: Hashable, take: Callable[[Sequence[Delivery]], Awaitable[bool]]
    ) -> bool:
        """Offer a slot's waiting deliveries to `take`; if it accepts, drop them and return True."""
        waiting = self.waiting(slot)
        if self._stopping or not waiting:
            return False
        self._offloading[slot] = asyncio.Event()
        try:
            taken = await take(waiting)
            if taken:
                del self._queued.get(slot, [])[: len(waiting)]
            return taken
        finally:
            self._offloading.pop(slot).set()

    async def offload_paused(self, take: Callable[[Sequence[Delivery]], Awaitable[bool]]) -> bool:
        """During a pause, do the same with the deliveries of all slots that are not busy."""
        idle = [delivery for delivery in self._arrived if slot_of(delivery) not in self._queued]
        if not idle or not await take(idle):
            return False
        taken = set(map(id, idle))
        self._arrived = deque(delivery for delivery in self._arrived if id(delivery) not in taken)
        return True

    async def _offloaded(self, slots: Collection[Hashable]) -> None:
        """Wait for `offload`: a later message must not run before those are stored."""
        while busy := [done for slot, done in self._offloading.items() if slot in slots]:
            await busy[0].wait()

    async def _after(self, task: asyncio.Task[Any], slots: Collection[Hashable]) -> None:
        await asyncio.wait((task,))
        await self._offloaded(slots)
        self._free(slots)

    def _free(self, slots: Collection[Hashable]) -> None:
        for slot in slots:
            self._arrived.extendleft(reversed(self._queued.pop(slot)))
        self._schedule()

    def _schedule(self) -> None:
        if self._stopping or self._is_paused:
            return
        while self._waiting * self._batch < len(self._arrived):
            self._waiting += 1
            task = self._active.start(self._run_next())
            self._tasks.add(task)
            task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        discard_error(task)  # it has ended the subscription

    async def _run_next(self) -> None:
        """Wait for the semaphore, then handle the next batch of deliveries."""
        capacity = Slot(self._capacity)
        await capacity.acquire()
        try:
            if self._staggers:
                await self._stagger()
            self._waiting -= 1
            if self._is_paused:
                return
            taken = self._take()
            keys = {slot_of(delivery) for delivery in taken}
            task = cast("asyncio.Task[None]", asyncio.current_task())
            job = Job(task, taken, keys)
            self._active.jobs.add(job)
            self._queued |= {key: [] for key in keys}
            self._schedule()
            try:
                await self._run_batch(taken, keys, capacity)
                await self._offloaded(keys)
            except BaseException as error:
                # Stop, so that the redelivered messages run before later ones of their keys.
                self._stopping = True
                self._end_subscription(reason_of(error))
                raise
            finally:
                self._active.jobs.remove(job)
                self._free(keys)
        finally:
            capacity.free()

    async def _stagger(self) -> None:
        """Spread simultaneous starts over a few iterations of the event loop.

        Handlers that start together also wait together, and leave the CPU idle meanwhile.
        """
        ahead = self._starting % _MAX_STAGGER
        self._starting += 1
        try:
            for _ in range(ahead + 1):
                await asyncio.sleep(0)
        finally:
            self._starting -= 1

    def _take(self) -> list[Delivery]:
        taken: list[Delivery] = []
        while self._arrived and len(taken) < self._batch:
            delivery = self._arrived.popleft()
            behind_running = self._queued.get(slot_of(delivery))
            if behind_running is None:
                taken.append(delivery)
            else:
                behind_running.append(delivery)
        return taken

    async def _run_batch(self, taken: list[Delivery], keys: set[Hashable], capacity: Slot) -> None:
        """Handle the batch, splitting it on failure; keys that may not continue are dropped."""
        parts = deque([taken])
        while parts and not self._stopping:
            if self._is_paused:
                await self._offloaded(keys)
                for delivery in reversed([*chain(*parts)]):
                    self._queued[slot_of(delivery)].insert(0, delivery)
                return
            part = parts.popleft()
            if len(part) > 1 and self._batch_work is not None:
                outcome = await self._batch_work(part)
                if isinstance(outcome, Split):
                    parts.extendleft(reversed(outcome.of(part)))
            elif part:
                await self._run_alone(part[0], parts, keys, capacity)

    async def _run_alone(
        self,
        delivery: Delivery,
        later_parts: deque[list[Delivery]],
        keys: set[Hashable],
        capacity: Slot,
    ) -> None:
        """Handle one delivery; if its key must wait, take that key out of the rest of the batch."""
        slot = slot_of(delivery)
        self._ready.discard(slot)
        backlog = Backlog(self._ready.__len__, capacity.free)
        result = await self._work(delivery, backlog)
        if isinstance(result, Unavailable):
            self._is_paused = True
            if self._paused_by is delivery:
                self._last_key = delivery.message.key
            self._paused_by = delivery
            later_parts.appendleft([delivery])
            return
        key = delivery.message.key
        if result is True or (result is False and key is None):
            return
        await self._offloaded(keys)
        keys.remove(slot)
        successors = []
        for part in later_parts:
            successors += [later for later in part if slot_of(later) == slot]
            part[:] = [later for later in part if slot_of(later) != slot]
        if isinstance(result, timedelta):
            self._postpone([delivery, *successors], result)
        elif key is not None:
            await self._block(key, successors)

    def _postpone(self, deliveries: list[Delivery], delay: timedelta) -> None:
        """Keep the slot of these deliveries busy for the delay, without using capacity."""
        if self._stopping:
            return
        slot = slot_of(deliveries[0])
        self._queued[slot][:0] = deliveries
        task = self._active.start(asyncio.sleep(delay.total_seconds()))
        # A job, so that the prefetch window grows if the key's messages fill it.
        job = Job(task, deliveries, {slot}, postponed=True)

        def resume(_: object) -> None:
            self._waits.remove(task)
            self._active.jobs.remove(job)
            self._free(job.slots)

        self._waits.add(task)
        self._active.jobs.add(job)
        task.add_done_callback(resume)

    async def _block(self, key: str, left: list[Delivery]) -> None:
        """Requeue the later deliveries of a key, so that its redelivered head runs first."""
        queue = left + self._queued.pop(key)
        arrived = self._arrived
        self._arrived = deque()
        for delivery in arrived:
            (queue if delivery.message.key == key else self._arrived).append(delivery)
        for delivery in () if self._stopping else queue:
            await self._requeue(delivery)

    async def _requeue(self, delivery: Delivery) -> None:
        try:
            await delivery.release()
        except DeliveryLost:
            return  # the broker has already requeued it
        except BrokerUnavailable as error:
            self._end_subscription(error.reason)
