"""Read a fair share of a group's partitions as one subscription, and hand partitions over.

Leases decide who should read a partition. They cannot keep its order, because a frozen owner may
resume at any moment, so each driver's `PartitionReader` protects the order by itself.

While a full broker cannot store leases, members keep their partitions and take abandoned ones.
"""

import asyncio
from abc import abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

from postroom._internal.clock import SystemClock
from postroom._internal.tasks import wait_at_most
from postroom.brokers.client import StorageFull
from postroom.brokers.membership import Member, MemberStore, assignment, encode
from postroom.brokers.partitions import fair_share
from postroom.brokers.subscription import BufferedSubscription
from postroom.errors import BrokerUnavailable

_POLL = 0.2
"""Seconds between checks for members that have joined or left."""
_SHORT_POLL = 0.05
"""The same, while other members still hold some of our share."""
_FLUSH = 0.3
"""Seconds for which a partition that is handed over still delivers what it has read ahead.

Its next owner would get those as redeliveries, whose starts a consumer has to count.
"""
_VALID = 0.9
"""The fraction of a lease that its owner uses, as a margin for the clocks."""
_CLOCK = SystemClock()


class PartitionReader[D](BufferedSubscription[D]):
    """Reads one partition in order, starting at its oldest unacknowledged message."""

    valid_until = 0.0
    """When the lease ends, in seconds of `Clock.elapsed`."""
    interrupted = False
    """Whether another reader has interfered, so that only a new reader can restore the order."""
    leased = True
    """Whether its lease is stored. If not, another live member may read the partition too."""
    read_ahead = 0
    """The most messages to buffer beyond those that the application holds."""

    @abstractmethod
    async def join(self) -> None:
        """Start reading. Raises BrokerUnavailable."""

    @abstractmethod
    async def leave(self) -> None:
        """Stop, and return the unacknowledged messages to the broker."""

    @abstractmethod
    def refill(self) -> None:
        """Read more, if `buffer_room` allows it."""

    @property
    def buffer_room(self) -> int:
        """How many messages to read; 0 until the buffer is half empty, to read in batches."""
        buffered = len(self._ready)
        return self.read_ahead - buffered if buffered * 2 <= self.read_ahead else 0

    @property
    def usable(self) -> bool:
        """Whether it may still read and deliver."""
        return not self.interrupted and _CLOCK.elapsed() < self.valid_until

    @property
    def delivered(self) -> int:
        """The number of deliveries that the application holds."""
        return len(self._in_flight)

    def attach(self, changed: asyncio.Event, fail: Callable[[str], None]) -> None:
        """Report changes and failures to the subscription that this reader is part of."""
        self._changed, self._fail = changed, fail

    def fail(self, reason: str) -> None:
        """Fail the whole subscription, unless the partition is already given up."""
        if self.usable and not self.closed:
            self._fail(reason)

    def take(self) -> D | None:
        """Return the next delivery, if one is ready."""
        if not (self._ready and self.usable):
            return None
        delivery = self._next()
        self.refill()
        return delivery


class PartitionedSubscription[D](BufferedSubscription[D]):
    """Delivers from its partitions in turn, with one prefetch limit for all of them."""

    def __init__(
        self,
        store: MemberStore,
        reader: Callable[[int], PartitionReader[D]],
        *,
        name: str,
        partitions: int,
        prefetch: int,
        lease: float,
        is_abandoned: Callable[[int], Awaitable[bool]] | None = None,
    ) -> None:
        """Be the member `name`; `lease` seconds also bound the wait before a handover.

        `is_abandoned` tells whether a partition has no reader, if `store` can raise StorageFull.
        """
        super().__init__()
        self._store = store
        self._reader = reader
        self._name = name
        self._partitions = partitions
        self._prefetch = prefetch
        self._lease = lease
        self._is_abandoned = is_abandoned
        self._leased = True
        self._readers: dict[int, PartitionReader[D]] = {}
        self._turns: deque[int] = deque()
        """The partitions that deliver. The other readers are being handed over."""
        self._flushing: list[PartitionReader[D]] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._wake = asyncio.Event()
        self._renewed_at = -lease
        self._poll = _POLL

    async def join(self) -> None:
        """Join the group, and read the partitions that are free. Raises BrokerUnavailable."""
        await self.step()
        self._spawn(self._tasks, self._run())

    async def leave(self) -> None:
        """Return all messages to the broker, then give up the partitions. Idempotent."""
        if self.closed:
            return
        self.closed = True
        self._changed.set()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)
        await asyncio.gather(*(reader.leave() for reader in self._readers.values()))
        if self._moves:
            await asyncio.wait(self._moves)
        with suppress(BrokerUnavailable, TimeoutError):  # the lease expires instead
            async with asyncio.timeout(self._lease):
                while not await self._resign():
                    pass

    async def step(self) -> None:
        """Renew the lease if due, and start and stop readers to match our share."""
        while (wanted := await self._negotiate()) is None:
            pass
        for number in tuple(self._turns):
            if number not in wanted or not self._readers[number].usable:
                self._turns.remove(number)
                self._spawn(self._moves, self._hand_over(number))
        read_ahead = -(-self._prefetch // max(len(wanted), 1))
        for number, reader in self._readers.items():
            reader.read_ahead = read_ahead if number in self._turns else 0
        for number in wanted:
            if number not in self._readers:
                reader = self._readers[number] = self._reader(number)
                reader.attach(self._changed, self.fail)
                reader.valid_until, reader.read_ahead = self._valid_until, read_ahead
                reader.leased = self._leased
                await reader.join()
                self._turns.append(number)
                self._changed.set()
                if self._renewal_due:
                    self._wake.set()
                    return

    def _next(self) -> D | None:
        if sum(reader.delivered for reader in self._readers.values()) >= self._prefetch:
            return None
        for reader in self._flushing:
            if (delivery := reader.take()) is not None:
                return delivery
        for _ in range(len(self._turns)):
            self._turns.rotate(-1)
            if (delivery := self._readers[self._turns[-1]].take()) is not None:
                return delivery
        return None

    def _task_done(self, task: asyncio.Task[None]) -> None:
        super()._task_done(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(f"assigning partitions failed: {error!r}")

    async def _run(self) -> None:
        # A failed subscription delivers nothing, so its lease must expire for others to take over.
        while self._failure is None:
            await wait_at_most(self._wake.wait(), min(self._poll, self._lease / 6))
            self._wake.clear()
            await self.step()

    @property
    def _valid_until(self) -> float:
        return self._renewed_at + self._lease * _VALID

    @property
    def _renewal_due(self) -> bool:
        return _CLOCK.elapsed() - self._renewed_at > self._lease / 3

    async def _negotiate(self) -> list[int] | None:
        """Update our entry; return the partitions to read, or None if another wrote first."""
        began, due = _CLOCK.elapsed(), self._renewal_due
        snapshot = await self._store.read()
        members = snapshot.members()
        if all(one.name != self._name for one in members):
            members.append(Member(name=self._name, until=0, owns=()))
            due = due or self._leased
        rank = [one.name for one in members].index(self._name)
        taken = {
            number for member in members if member.name != self._name for number in member.owns
        }
        if not self._leased:
            members[rank] = replace(members[rank], owns=tuple(self._readers.keys() - taken))
        before = members[rank]
        for number, reader in self._readers.items():
            if number not in before.owns:
                reader.valid_until = 0.0
                self._changed.set()
        wanted = assignment(self._partitions, members, rank, self._turns)
        complete = len(wanted) == fair_share(self._partitions, len(members), rank)
        self._poll = _POLL if complete else _SHORT_POLL
        # A partition stays ours until its reader has returned its messages.
        owns = tuple(sorted({*wanted, *self._readers.keys() & before.owns}))
        if due or (self._leased and owns != before.owns):
            until = snapshot.now + round(self._lease * 1000)
            members[rank] = replace(before, until=until, owns=owns)
            try:
                if not await self._store.replace(snapshot, encode(members)):
                    return None
            except StorageFull:
                self._leased = False
            else:
                self._leased = True
            self._extend_readers(began)
        return wanted if self._leased else await self._without_lease(taken)

    def _extend_readers(self, renewed_at: float) -> None:
        self._renewed_at = renewed_at
        for reader in self._readers.values():
            reader.leased = self._leased
            if _CLOCK.elapsed() < reader.valid_until:
                reader.valid_until = self._valid_until

    async def _without_lease(self, taken: set[int]) -> list[int]:
        """Return our partitions, and the abandoned ones among those that are not `taken`."""
        self._poll = _POLL
        wanted = list(self._turns)
        if self._is_abandoned is not None:
            others = set(range(self._partitions)) - taken - self._readers.keys()
            wanted += [number for number in others if await self._is_abandoned(number)]
        return wanted

    async def _hand_over(self, number: int) -> None:
        """Let the application finish the partition's deliveries, and close its reader."""
        reader = self._readers[number]
        self._flushing.append(reader)
        await self._wait_while(lambda: reader.usable and reader.unacknowledged > 0, _FLUSH)
        self._flushing.remove(reader)
        await self._wait_while(
            lambda: reader.delivered > 0 and _CLOCK.elapsed() < reader.valid_until, self._lease
        )
        if not self.closed:
            await reader.leave()
            del self._readers[number]
            self._changed.set()
            self._wake.set()

    async def _wait_while(self, condition: Callable[[], bool], seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while condition() and not self.closed:
                    self._changed.clear()
                    await self._changed.wait()

    async def _resign(self) -> bool:
        snapshot = await self._store.read()
        members = snapshot.members()
        others = [one for one in members if one.name != self._name]
        return others == members or await self._store.replace(snapshot, encode(others))
