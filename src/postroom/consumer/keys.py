"""Many messages at once, but of each key in the order of their arrival."""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Hashable, Sequence
from typing import Any, cast

from postroom.broker import Delivery
from postroom.consumer.active import ActiveTasks, Job, slot_of
from postroom.consumer.failing import reason_of
from postroom.errors import BrokerUnavailable, DeliveryLost

Together = Callable[[Sequence[Delivery]], Awaitable[int | None]]


class KeyedWork:
    """Works on deliveries side by side; those of one key wait for each other, in order.

    With batches it takes what has arrived when there is room for more; it never waits for a batch
    to fill. One that fails is divided until the delivery at fault is alone, so that it costs the
    others a second try and nothing else.
    """

    def __init__(
        self,
        work: Callable[[Delivery], Awaitable[bool]],
        *,
        room: asyncio.Semaphore,
        leave: Callable[[str], None],
        batch: int = 1,
        together: Together | None = None,
        active: ActiveTasks | None = None,
    ) -> None:
        """Give each delivery to `work`, which returns whether its key may go on.

        As many run at once as there is room. `leave` is called, with the reason, where the
        subscription has to be left: after an error, or a release that the broker did not hear.
        Up to `batch` deliveries go to `together` first, which returns None when they are done;
        else nothing has happened, and it returns the place of the one to take out.
        """
        self._work = work
        self._room = room
        self._leave = leave
        self._batch = batch
        self._together = together
        self._arrived: deque[Delivery] = deque()
        self._active = active or ActiveTasks()
        self._behind: dict[Hashable, list[Delivery]] = {}
        """By the slots in work: the deliveries that wait for them."""
        self._offloading: dict[Hashable, asyncio.Event] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._waiting = 0
        """Tasks that wait for room: one for each batch, for others may wait for it as well."""
        self._stopping = False
        self._inherited: list[asyncio.Task[None]] = []
        for job in self._active.jobs:
            # Still running from an earlier subscription; the broker delivers its messages again.
            self._behind |= {slot: [] for slot in job.slots}
            self._inherited.append(self._active.start(self._after(job.task, set(job.slots))))

    def add(self, delivery: Delivery) -> None:
        """Take a delivery."""
        self._arrived.append(delivery)
        self._go_on()

    async def end(self, *, within: float | None = None) -> None:
        """Begin nothing more and wait for what has begun; the rest is given back by the broker.

        Handlers that take longer than `within` seconds keep running.
        """
        self._stopping = True
        for task in self._inherited:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=within)
        for task in self._tasks - {job.task for job in self._active.jobs}:
            task.cancel()  # still waits for room

    def waiting(self, slot: Hashable) -> Sequence[Delivery]:
        """Return the deliveries that wait for the handler of this slot."""
        return tuple(self._behind.get(slot, ()))

    async def offload(
        self, slot: Hashable, take: Callable[[Sequence[Delivery]], Awaitable[bool]]
    ) -> bool:
        """Offer what waits for a slot to `take`; drop it, and return True, if that accepts."""
        waiting = self.waiting(slot)
        if self._stopping or not waiting:
            return False
        self._offloading[slot] = asyncio.Event()
        try:
            if taken := await take(waiting):
                del self._behind.get(slot, [])[: len(waiting)]
            return taken
        finally:
            self._offloading.pop(slot).set()

    async def _offloaded(self, slots: Collection[Hashable]) -> None:
        """Wait for `offload`: a later message must not run before those are stored."""
        while busy := [done for slot, done in self._offloading.items() if slot in slots]:
            await busy[0].wait()

    async def _after(self, task: asyncio.Task[Any], slots: Collection[Hashable]) -> None:
        await asyncio.wait((task,))
        await self._offloaded(slots)
        self._release(slots)

    def _release(self, slots: Collection[Hashable]) -> None:
        for slot in slots:
            self._arrived.extendleft(reversed(self._behind.pop(slot)))
        self._go_on()

    def _go_on(self) -> None:
        while self._waiting * self._batch < len(self._arrived) and not self._stopping:
            self._waiting += 1
            task = self._active.start(self._turn())
            self._tasks.add(task)
            task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            # `work` has told already; asked for here so that asyncio does not complain.
            task.exception()

    async def _turn(self) -> None:
        """Work on what has arrived once there is room."""
        async with self._room:
            self._waiting -= 1
            taken = self._take()
            keys = {slot_of(one) for one in taken}
            task = cast("asyncio.Task[None]", asyncio.current_task())
            job = Job(task, taken, keys, time.monotonic())
            self._active.jobs.add(job)
            self._behind |= {key: [] for key in keys}
            self._go_on()
            try:
                await self._divided(taken, keys)
                await self._offloaded(keys)
            except BaseException as error:
                # What was in work comes again, and goes before the later ones of its key.
                self._stopping = True
                self._leave(reason_of(error))
                raise
            finally:
                self._active.jobs.remove(job)
                self._release(keys)

    def _take(self) -> list[Delivery]:
        taken: list[Delivery] = []
        while self._arrived and len(taken) < self._batch:
            delivery = self._arrived.popleft()
            self._behind.get(slot_of(delivery), taken).append(delivery)
        return taken

    async def _divided(self, taken: list[Delivery], keys: set[Hashable]) -> None:
        """Work on them together, or on ever smaller parts; keys that may not go on drop out."""
        parts = deque([taken])
        while parts and not self._stopping:
            part = parts.popleft()
            if len(part) > 1 and self._together is not None:
                place = await self._together(part)
                if place is not None:
                    parts.extendleft((part[place + 1 :], [part[place]], part[:place]))
            elif part and not await self._work(part[0]):
                key = part[0].message.key
                if key is not None:
                    await self._offloaded(keys)
                    keys.remove(key)
                    left = [one for part in parts for one in part if one.message.key == key]
                    parts = deque([one for one in part if one.message.key != key] for part in parts)
                    await self._block(key, left)

    async def _block(self, key: str, left: list[Delivery]) -> None:
        """Give back what was taken after the head of a key: it comes later, and goes first."""
        queue = left + self._behind.pop(key)
        arrived, self._arrived = self._arrived, deque()
        for delivery in arrived:
            (queue if delivery.message.key == key else self._arrived).append(delivery)
        for delivery in () if self._stopping else queue:
            await self._give_back(delivery)

    async def _give_back(self, delivery: Delivery) -> None:
        try:
            await delivery.release()
        except DeliveryLost:
            return  # the broker has it already
        except BrokerUnavailable as error:
            self._leave(error.reason)
