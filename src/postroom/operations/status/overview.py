"""Collect the status of many outboxes, reading each broker once."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from typing import TypeVar

from postroom.broker import QueueStatus
from postroom.checks import broker as broker_checks
from postroom.checks import consumer as consumer_checks
from postroom.checks.finding import Finding
from postroom.consumer import Consumer
from postroom.operations.groups import introduce, tenant_of_group, tenant_of_queue
from postroom.operations.members import (
    AnyConsumer,
    Slots,
    belonging_to,
    for_outbox,
    for_reading,
    members_of,
)
from postroom.operations.notices import Notice, with_outbox_option
from postroom.operations.selection import quick_stats
from postroom.operations.status.model import (
    BrokerStatus,
    ConsumerStatus,
    HealthStatus,
    Status,
    broker_status,
    broker_warnings,
    build_status,
    consumer_status,
    default_broker_warning,
    queue_problems,
    untested_brokers,
)
from postroom.operations.status.readings import SharedReading
from postroom.operations.status.snapshot import monitored_broker
from postroom.outboxes import Outboxes
from postroom.outboxes.discovery import reason_of
from postroom.outboxes.member import Member, unnamed_member
from postroom.route import DEFAULT_BROKER
from postroom.store import Stats, Store

T = TypeVar("T")

_SLOT = 0.25
"""Seconds after which a database that has not answered lets the next one be read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Overview:
    """A snapshot of many outboxes."""

    outboxes: Mapping[str, Status | str]
    """By name: the status, with the outbox's own queues only, or why it cannot be read."""
    shared: Status
    """The brokers, and the queues and consumers that belong to no outbox."""
    discovery: Sequence[str] = ()
    """Why outboxes are missing from this snapshot."""

    def problems_of(self, name: str) -> Sequence[str]:
        """Return the problems of one outbox."""
        status = self.outboxes[name]
        return [status] if isinstance(status, str) else status.problems

    @property
    def problems(self) -> Sequence[str]:
        """All problems; those of an outbox start with its name."""
        own = (of_outbox(name, text) for name in self.outboxes for text in self.problems_of(name))
        return (*self.discovery, *self.shared.problems, *own)

    @property
    def health(self) -> HealthStatus:
        """`unhealthy` if a broker cannot be used or no outbox can, `degraded` for less."""
        readable = any(isinstance(one, Status) for one in self.outboxes.values())
        if any(one.error for one in self.shared.brokers):
            return "unhealthy"
        if not readable and (self.outboxes or self.discovery):
            return "unhealthy"
        return "degraded" if self.problems else "healthy"


def of_outbox(name: str, problem: str) -> str:
    """Return the problem with the outbox's name, also in the commands that it suggests."""
    return f"outbox {name}: {with_outbox_option(problem, name)}"


@dataclass(frozen=True, slots=True)
class _Inbox:
    """A consumer whose database is none of the outboxes."""

    status: ConsumerStatus
    findings: Sequence[Finding]


class Overviews:
    """Reads the status of all outboxes; one that hangs keeps its previous status for a while."""

    def __init__(
        self,
        outboxes: Outboxes,
        consumers: Sequence[AnyConsumer],
        *,
        timeout: float,
        monitoring: bool,
        max_age: timedelta | None = None,
        close_stores: bool = False,
        passive: bool = False,
        stale: float | None = None,
    ) -> None:
        """Wait `timeout` seconds for the databases.

        For `monitoring`, it neither probes nor counts sent rows and inbox ids. `close_stores` saves
        connections, if nothing else uses the outboxes. `passive` monitoring writes to no broker.
        """
        self._outboxes = outboxes
        self._consumers = consumers
        self._timeout = timeout
        self._monitoring = monitoring
        self._max_age = max_age
        self._close_stores = close_stores
        self._passive = passive
        self._stale = stale
        self._shared = unnamed_member(outboxes.settings, outboxes.brokers)
        self._slots = self._new_slots()
        self._readings: dict[Member, SharedReading[Status | str]] = {}
        self._own: dict[Member, Sequence[Consumer]] = {}
        self._inboxes: dict[str, SharedReading[_Inbox | str]] = {}
        self._probed: set[tuple[Member, str]] = set()

    async def take(self) -> Overview:
        """Return the overview; a database or broker that fails is one of its problems."""
        members = await self._follow_discovery()
        loose = [
            one.within(self._outboxes.routes)
            for one in belonging_to(self._outboxes, None, self._consumers)
            if isinstance(one, Consumer)
        ]
        stored = {one.name: (one, one.store) for one in loose if isinstance(one.store, Store)}
        for name in stored.keys() - self._inboxes.keys():
            self._inboxes[name] = SharedReading(
                partial(self._read_inbox, *stored[name]), self._stale
            )
        await self._shared.__aenter__()
        found, inboxes = await asyncio.gather(
            asyncio.gather(*(self._await(self._readings[one]) for one in members.values())),
            asyncio.gather(*(self._await(self._inboxes[name]) for name in stored)),
        )
        statuses = dict(zip(members, found, strict=True))
        consumers = [*loose, *(one for own in self._own.values() for one in own)]
        brokers = await self._read_brokers(consumers)
        owners = self._owners(members, statuses, loose)
        parts = [_divide(one, self._shared, owners) for one in brokers]
        for name, status in statuses.items():
            if isinstance(status, Status):
                own = [part(name) for part in parts]
                statuses[name] = self._with_brokers(members[name], status, own)
        shared = await self._shared_status(
            loose, dict(zip(stored, inboxes, strict=True)), [part(None) for part in parts]
        )
        warnings = (
            *self._implicit_broker(members),
            *broker_warnings(self._shared, brokers),
            *(untested_brokers(self._shared) if self._passive else ()),
        )
        return Overview(
            outboxes=statuses,
            shared=replace(shared, warnings=warnings),
            discovery=tuple(self._outboxes.problems.values()),
        )

    async def close(self) -> None:
        """Cancel the readings that are still running, and close the stores opened here."""
        await asyncio.gather(
            *(one.close() for one in self._readings.values()),
            *(one.close() for one in self._inboxes.values()),
        )
        await self._shared.close()
        if not self._outboxes.is_open:  # a reading may have opened their stores again
            await asyncio.gather(*(member.close() for member in self._readings))
        self._slots = self._new_slots()  # the next use may be on another event loop

    def _new_slots(self) -> Slots:
        return Slots(_SLOT if self._monitoring else self._timeout / 10)

    async def _follow_discovery(self) -> Mapping[str, Member]:
        members = members_of(self._outboxes)
        for name, member in members.items():
            if member not in self._readings:
                self._readings[member] = SharedReading(
                    partial(self._read_outbox, name, member), self._stale
                )
                given = belonging_to(self._outboxes, name, self._consumers)
                self._own[member] = [for_reading(member, one) for one in given]
        for removed in self._readings.keys() - set(members.values()):
            del self._own[removed]
            self._probed = {one for one in self._probed if one[0] is not removed}
            await self._readings.pop(removed).close()
            await removed.retire()  # a reading may have opened it again
        return members

    async def _await(self, reading: SharedReading[T | str]) -> T | str:
        # A database that hung in the previous round must not delay every later one.
        found = await reading.get(0 if reading.running else self._timeout)
        return found or f"the database did not answer in {self._timeout:g} s"

    async def _read_outbox(self, name: str, member: Member) -> Status | str:
        try:
            async with self._slots.taken():
                try:
                    return await self._status_of(name, await member.__aenter__())
                finally:
                    if self._close_stores:
                        await member.close()
        except Exception as error:  # noqa: BLE001 - a driver may raise anything
            return f"cannot read the database: {reason_of(error)}"

    async def _status_of(self, name: str, member: Member) -> Status:
        stats, own = await self._stats(member.store), self._own[member]
        findings: list[Finding] = []
        for one in () if self._monitoring else belonging_to(self._outboxes, name, self._consumers):
            findings += await self._probe(member, one)
        status = await build_status(
            member,
            stats,
            own,
            brokers=(),
            inboxes=[await consumer_status(member.store, stats, one.name) for one in own],
            consumer_databases={},
            findings=findings,
            max_age=self._max_age,
        )
        introduce(member, (one.name for one in status.consumers))
        return status

    async def _read_inbox(self, consumer: Consumer, store: Store) -> _Inbox | str:
        try:
            await self._shared.open_store(store)
            status = await consumer_status(store, await self._stats(store), consumer.name)
            findings = () if self._monitoring else await self._probe(self._shared, consumer)
        except Exception as error:  # noqa: BLE001 - a driver may raise anything
            return reason_of(error)
        return _Inbox(status, findings)

    async def _stats(self, store: Store) -> Stats:
        return await (quick_stats(store) if self._monitoring else store.stats())

    async def _probe(self, member: Member, given: AnyConsumer) -> Sequence[Finding]:
        """Test, until it succeeds once, that the consumer's `begin` uses its store's database."""
        if (member, given.name) in self._probed:
            return ()
        try:
            (consumer,) = for_outbox(member, [given])
        except Exception as error:  # noqa: BLE001 - `begin_for` is the application's code
            problem, about = f"begin_for failed: {reason_of(error)}", f"consumer {given.name}"
            return [Finding(about=about, problem=problem, fix="let it know this tenant")]
        if found := await consumer_checks.database_mismatch(await member.prepare(consumer)):
            return [found]
        self._probed.add((member, given.name))
        return ()

    async def _read_brokers(self, consumers: Sequence[Consumer]) -> Sequence[BrokerStatus]:
        shared = self._shared
        shared.know(one.group for one in consumers)
        read: Callable[[str], Awaitable[BrokerStatus]] = (
            partial(monitored_broker, shared, consumers=consumers, passive=self._passive)
            if self._monitoring
            else partial(broker_status, shared, probe=True)
        )
        return await asyncio.gather(*map(read, shared.brokers))

    def _owners(
        self,
        members: Mapping[str, Member],
        statuses: Mapping[str, Status | str],
        loose: Sequence[Consumer],
    ) -> Mapping[str, str | None]:
        """Return the outbox of each known group: the only one that has its consumer's inbox."""
        owners: dict[str, str | None] = {}
        for name, status in statuses.items():
            for inbox in () if isinstance(status, str) else status.consumers:
                owners[inbox.name] = None if inbox.name in owners else name
        for name, member in members.items():
            owners |= {one.group: name for one in self._own[member]}
        return owners | {one.group: None for one in loose}

    def _with_brokers(
        self, member: Member, status: Status, brokers: Sequence[BrokerStatus]
    ) -> Status:
        """Add the outbox's queues; a broker's own error is reported once, as a shared problem."""
        found = queue_problems(member, brokers, self._own[member], status.at, self._max_age)
        return replace(status, brokers=tuple(brokers), problems=(*status.problems, *found))

    async def _shared_status(
        self,
        consumers: Sequence[Consumer],
        inboxes: Mapping[str, _Inbox | str],
        brokers: Sequence[BrokerStatus],
    ) -> Status:
        read = [one for one in inboxes.values() if isinstance(one, _Inbox)]
        return await build_status(
            self._shared,
            await self._shared.store.stats(),
            consumers,
            brokers=brokers,
            inboxes=[one.status for one in read],
            consumer_databases={
                name: one if isinstance(one, str) else None for name, one in inboxes.items()
            },
            findings=[finding for one in read for finding in one.findings],
            max_age=self._max_age,
        )

    def _implicit_broker(self, members: Mapping[str, Member]) -> Sequence[Notice]:
        settings, broker = self._outboxes.settings, self._outboxes.brokers[DEFAULT_BROKER]
        found = (
            broker_checks.implicit_broker(settings, one.store, broker) for one in members.values()
        )
        return default_broker_warning(next(filter(None, found), None))


def _divide(
    broker: BrokerStatus, shared: Member, owners: Mapping[str, str | None]
) -> Callable[[str | None], BrokerStatus]:
    """Return a function that gives an outbox's part of the broker; for None, the shared part."""
    queues: dict[str | None, list[QueueStatus]] = defaultdict(list)
    lags: dict[str | None, dict[str, int]] = defaultdict(dict)
    for queue in broker.queues or ():
        queues[owners.get(queue.group, tenant_of_queue(shared.routes, queue))].append(queue)
    for group, lag in broker.lag.items():
        lags[owners.get(group, tenant_of_group(group))][group] = lag
    return lambda name: replace(
        broker, queues=None if broker.queues is None else queues[name], lag=lags[name]
    )
