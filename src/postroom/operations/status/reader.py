"""`StatusReader`: read the databases and brokers of one outbox or of many."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import asdict, dataclass, field, replace
from datetime import timedelta
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from postroom._internal.clock import LONGEST
from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.app.wiring import resources_of
from postroom.broker import HasBacklog, HasDeadLetters, QueueStatus
from postroom.checks.broker import missing_broker, needs_broker, uses_default_broker
from postroom.checks.consumer import database_mismatch, write_lock
from postroom.checks.finding import Finding
from postroom.checks.store import replication_status, server_findings
from postroom.consumer import Consumer
from postroom.consumer.derived import introduce_consumer
from postroom.desk.running_rows import is_handed_over
from postroom.errors import (
    BrokerError,
    ListingUnavailable,
    StoreError,
    StoreUnavailable,
    TopologyMissing,
)
from postroom.message import State
from postroom.observe.worker_reports import WATCH, stall_of
from postroom.operations.dead.causes import cause_of
from postroom.operations.groups import introduce, own_queues, tenant_of_queue
from postroom.operations.members import (
    AnyApp,
    AnyConsumer,
    Slots,
    belonging_to,
    consumers_of,
    for_outbox,
    outboxes_of,
)
from postroom.operations.notices import Notice, first_line
from postroom.operations.passive import can_browse, ping
from postroom.operations.running import pausing_messages, running_messages
from postroom.operations.selection import (
    known_consumers,
    live_relays,
)
from postroom.operations.sources import Database, Sources
from postroom.operations.status import health
from postroom.operations.status.advice import backlog_advice
from postroom.operations.status.attempts import oldest_waiting
from postroom.operations.status.failover import failover_notices
from postroom.operations.status.gaps import (
    NOT_CHECKED,
    find_gaps,
    gap_findings,
    gap_notices,
    unchecked_notices,
)
from postroom.operations.status.losses import loss_findings, loss_notices, with_hidden_losses
from postroom.operations.status.model import (
    BrokerStatus,
    ConsumerStatus,
    Overview,
    ParkedKey,
    RouteStatus,
    Status,
)
from postroom.operations.status.problems import ProblemCode, StatusFinding, with_code
from postroom.operations.status.queue_ages import QueueAges
from postroom.operations.status.readings import SharedReading
from postroom.operations.status.schedules import read_runs, read_schedules
from postroom.operations.status.skips import skip_notices
from postroom.operations.status.stalls import Stalls, with_stalls
from postroom.outboxes.discovery import reason_of
from postroom.outboxes.member import Member, unnamed_member
from postroom.policies.route import DEFAULT_BROKER
from postroom.settings import HealthOptions
from postroom.store import (
    Pause,
    Query,
    Stats,
    Store,
    consumer_of,
    inbox_route,
    pauses_by_route,
    periodic_task_of,
)
from postroom.store.consumers import ConsumerRecord
from postroom.store.gap_log import GapLog
from postroom.store.waits import needs_attention
from postroom.store.workers import Worker

_BROKER_TIMEOUT = 3.0
"""Seconds for a broker to answer a monitor."""
_DATABASE_TIMEOUT = 3.0
"""Seconds after which a monitor uses the previous reading of a database."""
_SLOT = 0.25
"""Seconds after which a database that has not answered lets a monitor read the next one."""
_SEARCHES = 4
"""How many unnamed groups are looked up at once; each needs a client and a thread."""
_MAX_PARKED = 3
_SAMPLED = 100
"""How many waiting messages of a route are read for their errors."""
_MAX_ERRORS = 3


@dataclass(eq=False)
class StatusReader:
    """Reads each database and broker once; a database that hangs keeps its previous reading."""

    host: AnyApp
    consumers: Sequence[AnyConsumer]
    monitoring: bool = False
    """Answer within seconds, without counts of sent rows and inbox ids."""
    passive: bool = False
    probe: bool = False
    max_age: timedelta | None = None
    """These three are as in `Operations`."""
    probe_brokers: bool = True
    """Whether `probe` also writes to a broker in a file."""
    paths: Mapping[str, str] = field(default_factory=dict)
    """The `MODULE:CONSUMER` of each consumer by name, for suggested commands."""
    timeout: float | None = None
    """Seconds to wait for the databases other than the configured one, unless `monitoring`."""
    stale: float | None = None
    """See `SharedReading`."""
    close_stores: bool = False
    """Save connections, if nothing else uses the outboxes."""
    probed: list[tuple[Postroom, AnyConsumer]] = field(default_factory=list)
    """The consumers whose `begin` is known to use the database of their store."""

    def __post_init__(self) -> None:
        """Choose the root: the only outbox, or an empty one for what belongs to none of many."""
        host = self.host
        self.root = (
            host if isinstance(host, Postroom) else unnamed_member(host.settings, host.brokers)
        )
        self.many = self.root is not host
        self._outboxes = outboxes_of(host)
        self._slots = Slots(_SLOT)
        self._ages = QueueAges(_DATABASE_TIMEOUT / 3 if self.monitoring else self.timeout)
        self._stalls = Stalls()
        self._readings: dict[tuple[Postroom, str | None], SharedReading[Status | str]] = {}
        """By outbox, and by the owner of the database."""
        self._records = WeakKeyDictionary[Postroom, dict[str | None, Sequence[ConsumerRecord]]]()
        self._gap_logs: dict[Postroom, dict[str | None, GapLog]] = defaultdict(dict)
        """Likewise."""
        self._unnamed: Sequence[str] = ()
        """The groups that the consumers may have which only the databases know."""
        self._searches = {
            name: SharedReading(partial(self._search_unnamed, broker))
            for name, broker in host.brokers.items()
            if isinstance(broker, HasBacklog) and not isinstance(broker, HasDeadLetters)
        }

    def sources(self) -> dict[str | None, Sources]:
        """Return the sources of the root under None, and those of many outboxes by name."""
        outboxes: dict[str | None, Postroom] = {None: self.root}
        if self.many:
            outboxes |= {name: self._outboxes[name] for name in sorted(self._outboxes)}
        consumers = self.consumers or self.host.consumers
        return {
            name: Sources(outbox, consumers_of(self.host, outbox, consumers))
            for name, outbox in outboxes.items()
        }

    async def read(self) -> Status | Overview:
        """Return the overview of many outboxes, or the status of the only one."""
        overview = await self.overview()
        return overview if self.many else overview.shared

    async def overview(self) -> Overview:
        """Read everything; raises only if the database of a single outbox fails.

        Unless `monitoring`, it takes up to `WATCH` seconds to see whether an undated backlog moves.
        """
        overview = await self._read_once()
        for share in () if self.monitoring else (0.1, 0.3, 0.6):
            if self._ages.undecided or self._stalls.undecided:
                await asyncio.sleep(share * WATCH)
                overview = await self._read_once()
        return overview

    async def _read_once(self) -> Overview:
        self._ages.undecided = self._stalls.undecided = False
        sources = self.sources()
        root, tenants = sources[None], {name: own for name, own in sources.items() if name}
        await self._forget(keep={own.postroom for own in sources.values()})
        status = await self._read_database(root, root.main)
        read_at = time.monotonic()
        others = root.databases[1:]
        reading = asyncio.gather(*(self._latest(root, database) for database in others))
        (outboxes, brokers, is_broker_needed), readings = await asyncio.gather(
            self._read_outboxes_and_brokers(status, root, tenants, reading), reading
        )
        status = _with_databases(status, root, dict(zip(others, readings, strict=True)))
        now = status.at + timedelta(seconds=time.monotonic() - read_at)
        # With many outboxes, the root has no database of its own.
        times = (outbox.at for outbox in outboxes.values() if isinstance(outbox, Status))
        status = replace(status, at=max(times, default=now))
        self._unnamed = _unnamed_groups(sources, [(None, status), *outboxes.items()])
        brokers = await asyncio.gather(*map(self._with_unnamed, brokers))
        if not is_broker_needed:
            status = _without_broker(status)
            for name, outbox in outboxes.items():
                outboxes[name] = outbox if isinstance(outbox, str) else _without_broker(outbox)
        parts = _divide(brokers, sources, outboxes)
        shared = parts(None) if self.many else tuple(brokers)
        for name, outbox in outboxes.items():
            if isinstance(outbox, Status):
                outboxes[name] = await self._judge(
                    replace(outbox, brokers=parts(name)), tenants[name]
                )
        warnings = (
            *health.broker_notices(self.root, brokers, passive=self.passive),
            *unchecked_notices(self.root, brokers),
            *status.warnings,
        )
        status = replace(status, brokers=shared, warnings=warnings)
        return Overview(
            outboxes=outboxes,
            shared=await self._judge(status, root, *health.shared_problems(self.host, brokers)),
            discovery=tuple(self._outboxes.problems.values()),
        )

    async def aclose(self) -> None:
        """Cancel the readings that are still running, and close the stores opened here."""
        await asyncio.gather(*(reading.close() for reading in self._readings.values()))
        await asyncio.gather(*(search.close() for search in self._searches.values()))
        if self.many:
            reopened = () if self._outboxes.is_open else (outbox for outbox, _ in self._readings)
            members = [outbox for outbox in {self.root, *reopened} if isinstance(outbox, Member)]
            await asyncio.gather(*(member.close() for member in members))

    @property
    def _limits(self) -> HealthOptions:
        if self.max_age is None:
            return self.host.settings.health
        age = max(timedelta(0), min(self.max_age, LONGEST))
        return replace(self.host.settings.health, max_age=age, max_queue_age=age)

    def _given(self, postroom: Postroom) -> Sequence[AnyConsumer]:
        return belonging_to(self.host, postroom.name, self.consumers or self.host.consumers)

    async def _judge(self, status: Status, sources: Sources, *shared: StatusFinding) -> Status:
        status = await self._ages.complete(status, sources, self._limits.max_queue_age)
        by_database = self._records.get(sources.postroom, {}).values()
        sources.records = [record for records in by_database for record in records]
        own_logs = self._gap_logs[sources.postroom].values()
        all_logs = [log for logs in self._gap_logs.values() for log in logs.values()]
        status = replace(status, gaps=find_gaps(status, sources, own_logs, all_logs))
        own = (*gap_findings(status, sources), *health.find_problems(status, sources, self._limits))
        own = health.blaming_read_only(own, status) if status.is_read_only else own
        own = tuple(await with_hidden_losses(own, status, sources))
        stalls = await self._stalls.find(status, sources)
        # The command line finds the application's consumers by their names.
        paths = {consumer.name: consumer.name for consumer in self.host.consumers} | {**self.paths}
        findings = tuple(
            finding.with_path(paths).with_next_step()
            for finding in (*with_stalls(own, stalls), *shared)
        )
        warnings = (
            *status.warnings,
            *health.worker_notices(status, sources.consumers, self._limits),
            *gap_notices(status, sources),
            *backlog_advice(status, sources),
            *skip_notices(status),
            *health.unjudged_notices(status, sources.postroom.name),
        )
        problems = tuple(map(Finding.sentence, findings))
        return replace(status, findings=findings, problems=problems, warnings=warnings)

    async def _forget(self, keep: Collection[Postroom]) -> None:
        self.probed[:] = [probed for probed in self.probed if probed[0] in keep]
        for outbox in self._gap_logs.keys() - set(keep):
            del self._gap_logs[outbox]
        for outbox, owner in list(self._readings):
            if outbox not in keep and isinstance(outbox, Member):
                await self._readings.pop((outbox, owner)).close()
                await outbox.retire()  # a reading may have opened it again

    async def _read_outboxes_and_brokers(
        self,
        status: Status,
        root: Sources,
        tenants: Mapping[str, Sources],
        inboxes: asyncio.Future[Any],
    ) -> tuple[dict[str, Status | str], Sequence[BrokerStatus], bool]:
        """Return the outboxes, the brokers, and whether a broker is needed.

        They are read in this order, because some brokers must be told the groups in the databases.
        """
        self._slots = Slots(self.timeout / 10 if self.timeout else _SLOT)
        outboxes = await asyncio.gather(*(self._latest(own, own.main) for own in tenants.values()))
        await asyncio.wait([inboxes], timeout=_SLOT if self.monitoring else None)
        consumers = [consumer for own in (root, *tenants.values()) for consumer in own.consumers]
        introduce(self.root, (consumer.group for consumer in consumers))
        routes = _routes_with_rows([status, *outboxes])
        is_needed = needs_broker(self.host.settings, self.host.brokers, consumers, routes)
        missing = self._missing_broker([root, *tenants.values()], consumers, routes)
        brokers = (
            self._read_broker(name, consumers, missing, is_needed=is_needed)
            for name in self.host.brokers
        )
        return dict(zip(tenants, outboxes, strict=True)), await asyncio.gather(*brokers), is_needed

    async def _latest(self, sources: Sources, database: Database) -> Status | str:
        """Return the reading of a database that may fail or hang, or why there is none."""
        outbox, is_tenant = sources.postroom, database is sources.main

        async def read() -> Status | str:
            async with self._slots.taken() if is_tenant else nullcontext():
                try:
                    return await self._read_database(sources, database)
                except Exception as error:  # noqa: BLE001 - a driver may raise anything
                    return ("cannot read the database: " if is_tenant else "") + reason_of(error)
                finally:
                    if self.close_stores and is_tenant and isinstance(outbox, Member):
                        await outbox.close()

        reading = self._readings.setdefault(
            (outbox, database.owner), SharedReading(read, self.stale)
        )
        timeout = _DATABASE_TIMEOUT if self.monitoring else self.timeout
        # A database that hung in the previous round must not delay every later one.
        status = await reading.get(0 if reading.running else timeout)
        return status or f"{'the database' if is_tenant else 'it'} did not answer in {timeout:g} s"

    async def _read_database(self, sources: Sources, database: Database) -> Status:
        """Return what one database knows, without the health rules."""
        postroom, store, is_main = sources.postroom, database.store, database is sources.main
        if postroom is not self.host:
            await postroom.__aenter__()
        await resources_of(postroom).open_store(store, wait=False)
        stats = await (store.quick_stats() if self.monitoring else store.stats())
        pauses = await pauses_by_route(store)
        paused = filter(None, map(consumer_of, pauses))
        workers = await store.workers()
        self._records.setdefault(postroom, {})[database.owner] = await store.consumers()
        # One that has ignored all its messages may have no inbox row.
        working = (worker.consumer for worker in workers if worker.is_alive or worker.skipped)
        known = {*known_consumers(stats), *sources.homes, *paused, *working}
        names = [name for name in sorted(known) if sources.homes.get(name, database) is database]
        introduce(postroom, names)
        # On SQLite, a probe would wait for a running handler's write lock, and report an outage.
        is_locked = store.name == "sqlite" and bool(running_messages(workers))
        unprobed = [
            consumer
            for consumer in (self._given(postroom) if self.probe and not is_locked else ())
            if sources.inbox(consumer.name) is database
            if not any(pair[0] is postroom and pair[1] is consumer for pair in self.probed)
        ]
        if unprobed and (lock := await write_lock(store)):
            probes: list[StatusFinding | None] = [with_code(ProblemCode.NO_WORKER, lock)]
        else:
            probes = [await self._probe(postroom, consumer) for consumer in unprobed]
        unsafe = [
            with_code(ProblemCode.DATABASE_UNSAFE, replace(finding, consumer=database.owner))
            async for finding in server_findings(store, "store" if is_main else database.title)
            if finding.severity == "problem"
        ]
        paused_routes = [route for route in pauses if periodic_task_of(route) is None]
        routes = [
            route for route in sorted({*stats.counts, *paused_routes}) if consumer_of(route) is None
        ]
        connector = await replication_status(store, postroom.routes) if is_main else None
        checks = await store.loss_checks() if is_main else ()
        failovers = await failover_notices(store, database.owner)
        unread_gaps = await self._read_gaps(postroom, database)
        local = [given for given in sources.consumers if sources.inbox(given.name) is database]
        schedules, unscheduled = await read_schedules(store, local)
        inboxes = [
            await _consumer_status(store, stats, pauses, name, workers=workers) for name in names
        ]
        periodic = await read_runs(store, schedules, inboxes, pauses, workers)
        running_keys = sum(
            stats.blocked_by_route.get(inbox_route(inbox.name), 0) - inbox.blocked_keys
            for inbox in inboxes
        )
        return Status(
            at=await store.now(),
            store=redacted(postroom.settings.store) if is_main else database.url or "URL",
            schema_version=stats.schema_version,
            routes=tuple([await _route_status(store, stats, pauses, route) for route in routes]),
            blocked_keys=stats.blocked_keys - running_keys,
            # Leave out the relays that only serve a consumer's inbox.
            relays=tuple(
                relay
                for relay in stats.relays
                if not relay.routes or None in map(consumer_of, relay.routes)
                if all(relay.name != worker.name for worker in workers)  # one that stops has none
            ),
            consumers=tuple(inboxes),
            brokers=(),
            warnings=(
                *health.replication_notices(postroom, connector),
                *loss_notices(checks),
                *failovers,
                *unread_gaps,
            ),
            replication=connector,
            findings=tuple(filter(None, [*probes, *unsafe, *unscheduled, *loss_findings(checks)])),
            schedules=schedules,
            periodic=periodic,
            is_read_only=await store.is_read_only(),
        )

    async def _read_gaps(self, postroom: Postroom, database: Database) -> list[Notice]:
        """Update the database's recorded gaps; return a note if this role may not read them."""
        logs = self._gap_logs[postroom]
        if database.owner not in logs:
            logs[database.owner] = GapLog(database.store)
        try:
            await logs[database.owner].update()
        except StoreUnavailable:
            raise
        except StoreError as error:
            message = (
                f"the gaps that consumers have recorded in {database.title} were not checked: "
                f"{error.reason}; grant select on postroom_gap"
            )
            return [Notice(code=NOT_CHECKED, message=message, level="note")]
        return []

    async def _probe(self, postroom: Postroom, given: AnyConsumer) -> StatusFinding | None:
        """Test, until it succeeds once, that the consumer's `begin` uses its store's database.

        A monitor only reads, and does not test it. It sees the result: no worker can start.
        """
        try:
            (consumer,) = for_outbox(postroom, [given])
        except Exception as error:  # noqa: BLE001 - `begin_for` is the application's code
            problem, about = f"begin_for failed: {reason_of(error)}", f"consumer {given.name}"
            fix = "let it know this tenant"
            return StatusFinding(code=ProblemCode.NO_WORKER, about=about, problem=problem, fix=fix)
        if (mismatch := await database_mismatch(await postroom.prepare(consumer))) is None:
            self.probed.append((postroom, given))
            return None
        return with_code(ProblemCode.NO_WORKER, mismatch)

    def _missing_broker(
        self, sources: Iterable[Sources], consumers: Sequence[Consumer], routes: Collection[str]
    ) -> Finding | None:
        """Return the finding only if a route, a consumer or a message needs the default broker."""
        settings, broker = self.host.settings, self.host.brokers[DEFAULT_BROKER]
        is_known = settings.routes or consumers or routes
        if not (is_known and uses_default_broker(settings, consumers, routes)):
            return None
        findings = (missing_broker(settings, own.main.store, broker) for own in sources)
        return next(filter(None, findings), None)

    async def _read_broker(
        self, name: str, consumers: Sequence[Consumer], missing: Finding | None, *, is_needed: bool
    ) -> BrokerStatus:
        broker, url = self.host.brokers[name], redacted(self.host.settings.by_broker.get(name, ""))
        consumers = [consumer for consumer in consumers if consumer.broker == name]
        for consumer in consumers:
            introduce_consumer(consumer, broker)
        status = BrokerStatus(
            name=name,
            url=url,
            reachable=True,
            error=None,
            queues=None,
            counts_in_flight=broker.features.counts_in_flight,
        )
        if not is_needed:
            return replace(status, queues=())
        if missing is not None and name == DEFAULT_BROKER:
            return replace(status, reachable=False, error=f"{missing.problem}; {missing.fix}")
        try:
            async with asyncio.timeout(_BROKER_TIMEOUT if self.monitoring else None):
                await ping(broker, probe=self.probe and self.probe_brokers, passive=self.passive)
                return await self._with_queues(status, consumers)
        except ListingUnavailable as error:
            return replace(status, unlisted=error.reason)
        except BrokerError as error:
            return replace(status, reachable=isinstance(error, TopologyMissing), error=error.reason)
        except TimeoutError:
            reason = f"it did not answer in {_BROKER_TIMEOUT:g} s"
            return replace(status, reachable=False, error=reason)

    async def _with_queues(
        self, status: BrokerStatus, consumers: Sequence[Consumer]
    ) -> BrokerStatus:
        broker = self.host.brokers[status.name]
        if isinstance(broker, HasDeadLetters):
            queues = own_queues(self.root, await broker.queues())
            ages = self.monitoring and can_browse(broker) and not broker.features.connects_per_queue
            dead_since = {
                group: letter.died_at
                for group in {queue.group for queue in queues if queue.dead and ages}
                for letter in await broker.dead_letters(group, limit=1)
            }
            return replace(status, queues=queues, dead_since=dead_since)
        if isinstance(broker, HasBacklog):
            topics = {consumer.group: consumer.topics for consumer in consumers}
            return replace(status, queues=await broker.backlog(topics) or None)
        return status

    async def _with_unnamed(self, status: BrokerStatus) -> BrokerStatus:
        """Add the unnamed consumers; a slow search is no outage, and serves a later reading."""
        search = self._searches.get(status.name)
        if status.error or not self._unnamed or search is None:
            return status
        timeout = _BROKER_TIMEOUT if self.monitoring else None
        if (queues := await search.get(0 if search.running else timeout)) is None:
            names = ", ".join(sorted({group.partition("@")[0] for group in self._unnamed}))
            reason = f"the topics of {names} were not found in time; name them as MODULE:CONSUMER"
            return replace(status, unlisted=reason)
        return replace(status, queues=[*(status.queues or ()), *queues] or None)

    async def _search_unnamed(self, broker: HasBacklog) -> list[QueueStatus] | None:
        groups, queues = self._unnamed, list[QueueStatus]()
        try:
            for start in range(0, len(groups), _SEARCHES):
                queues += await broker.backlog(dict.fromkeys(groups[start : start + _SEARCHES], ()))
        except BrokerError:
            return None
        return queues


def _routes_with_rows(statuses: Iterable[Status | str]) -> set[str]:
    readable = (status for status in statuses if isinstance(status, Status))
    return {route.name for status in readable for route in status.routes}


def _without_broker(status: Status) -> Status:
    """Leave out the relays that were killed, which no other needs to replace."""
    alive = tuple(relay for relay in status.relays if relay.alive)
    return replace(status, needs_broker=False, relays=alive)


def _unnamed_groups(
    sources: Mapping[str | None, Sources], statuses: Iterable[tuple[str | None, Status | str]]
) -> list[str]:
    """Return `NAME` and `NAME@TENANT` for each inbox whose consumer was not given."""
    groups: set[str] = set()
    for outbox, status in statuses:
        names = set() if isinstance(status, str) else {inbox.name for inbox in status.consumers}
        names -= {consumer.name for consumer in sources[outbox].consumers}
        tenant = sources[outbox].postroom.name
        groups |= names | {f"{name}@{tenant}" for name in names if tenant}
    return sorted(groups - {given.group for own in sources.values() for given in own.consumers})


def _with_databases(
    status: Status, sources: Sources, readings: Mapping[Database, Status | str]
) -> Status:
    """Add the readings of the consumers' own databases, and tell `sources` who else is there."""
    errors = {database: error for database, error in readings.items() if isinstance(error, str)}
    parts = [status, *(reading for reading in readings.values() if isinstance(reading, Status))]
    inboxes = {inbox.name: inbox for inbox in status.consumers}
    for database, reading in readings.items():
        for inbox in () if isinstance(reading, str) else reading.consumers:
            if inboxes.setdefault(inbox.name, inbox) is inbox and inbox.name not in sources.homes:
                sources.discovered[inbox.name] = database
    return replace(
        status,
        consumers=tuple(inboxes[name] for name in sorted(inboxes)),
        findings=[finding for part in parts for finding in part.findings],
        # Another URL may lead to the same database.
        schedules=tuple(dict.fromkeys(schedule for part in parts for schedule in part.schedules)),
        periodic={task: runs for part in parts for task, runs in part.periodic.items()},
        warnings=tuple(notice for part in parts for notice in part.warnings),
        consumer_outboxes={
            database.owner: reading
            for database, reading in readings.items()
            # Another URL may lead to the configured database.
            if database.owner and isinstance(reading, Status) and reading.routes != status.routes
        },
        consumer_databases={
            consumer.name: errors.get(sources.homes[consumer.name])
            for consumer in sources.consumers
            if consumer.name in sources.homes and consumer.store is not sources.main.store
        },
    )


def _divide(
    brokers: Sequence[BrokerStatus],
    sources: Mapping[str | None, Sources],
    outboxes: Mapping[str, Status | str],
) -> Callable[[str | None], Sequence[BrokerStatus]]:
    """Return a function that gives an outbox's part of the brokers; for None, the shared part."""
    # A group belongs to the only outbox that has its consumer's inbox.
    owners: dict[str, str | None] = {}
    for name, status in outboxes.items():
        for inbox in () if isinstance(status, str) else status.consumers:
            owners[inbox.name] = None if inbox.name in owners else name
    owners |= {consumer.group: name for name in sources for consumer in sources[name].consumers}
    queues: dict[tuple[str, str | None], list[QueueStatus]] = defaultdict(list)
    for broker in brokers:
        for queue in broker.queues or ():
            tenant = tenant_of_queue(sources[None].postroom.routes, queue)
            queues[broker.name, owners.get(queue.group, tenant)].append(queue)
    return lambda name: tuple(
        replace(each, queues=each.queues and queues[each.name, name]) for each in brokers
    )


async def _route_status(
    store: Store, stats: Stats, pauses: Mapping[str, Pause], route: str
) -> RouteStatus:
    counts = {state: stats.counts.get(route, {}).get(state, 0) for state in State}
    waiting = Query(states=(State.WAITING,), route=route)
    rows = await store.find(waiting, limit=_SAMPLED) if counts[State.WAITING] else ()
    # A message that was handed over counts like any other running one.
    handed_over = list(filter(is_handed_over, rows))[: counts[State.WAITING]]
    counts[State.WAITING] -= len(handed_over)
    counts[State.READY] += len(handed_over)
    running_keys = {row.message.key for row in handed_over} - {None}
    if consumer_of(route) is not None:
        rows = list(filter(needs_attention, rows))
        if counts[State.HELD] and 0 < counts[State.READY] <= _SAMPLED:
            # A row is ready during each further wait for its lock, and still blocks its key.
            ready = await store.find(Query(states=(State.READY,), route=route), limit=_SAMPLED)
            rows += [row for row in ready if row.wait_reason == "locked"]
    blocked_keys = max(stats.blocked_by_route.get(route, 0) - len(running_keys), 0)
    due_since = stats.oldest_unsent_at if stats.due_since is None else stats.due_since
    return RouteStatus(
        name=route,
        counts=counts,
        oldest_at=due_since.get(route),
        dead_since=stats.dead_since.get(route),
        dead_cause=await _dead_cause(store, route) if counts[State.DEAD] else "",
        blocked_keys=blocked_keys,
        parked=await _parked(store, route) if counts[State.DEAD] and blocked_keys else (),
        errors=tuple(sorted({first_line(row.error) for row in rows if row.error})[:_MAX_ERRORS]),
        operator_pause=pauses.get(route),
        lock_errors=tuple({first_line(row.error) for row in rows if row.wait_reason == "locked"}),
    )


async def _dead_cause(store: Store, route: str) -> str:
    rows = await store.find(Query(states=(State.DEAD,), route=route), limit=1)
    return next((cause_of(row.error) for row in rows if row.error), "")


async def _parked(store: Store, route: str) -> tuple[ParkedKey, ...]:
    """Return the oldest of the keys that dead letters block."""
    dead = Query(states=(State.DEAD,), route=route)
    places = await store.blocked_heads(dead, limit=_SAMPLED)
    rows = await store.entries_at([place.seq for place in places])
    parked: dict[str, str] = {}
    for row in sorted(rows, key=lambda row: row.seq):
        if row.state is State.DEAD and row.blocks and row.message.key is not None:
            parked.setdefault(row.message.key, row.message.id)
    return tuple(map(ParkedKey._make, parked.items()))[:_MAX_PARKED]


async def _consumer_status(
    store: Store,
    stats: Stats,
    pauses: Mapping[str, Pause],
    name: str,
    *,
    workers: Sequence[Worker],
) -> ConsumerStatus:
    route = await _route_status(store, stats, pauses, inbox_route(name))
    workers = tuple(worker for worker in workers if worker.consumer == name)
    started = 0
    if route.oldest_at and (ids := [attempt.message_id for attempt in running_messages(workers)]):
        query = Query(states=(State.READY, State.WAITING), route=route.name, ids=ids)
        started = min(len(await store.find(query, limit=len(ids))), route.counts[State.READY])
        oldest_at = await oldest_waiting(store, route, workers, await store.now())
        route = replace(route, oldest_at=oldest_at)
    if route.counts[State.HELD] or route.counts[State.READY]:
        paused_keys = {message.key for message in pausing_messages(workers)} - {None}
        route = replace(route, blocked_keys=max(route.blocked_keys, len(paused_keys)))
    processes = live_relays(stats.relays, route.name)
    heartbeats = [relay.seen_at for relay in stats.relays if route.name in relay.routes]
    waiting = Query(states=(State.WAITING,), route=route.name)
    unhandled_types = {
        first_line(row.error): row.message.type
        for row in (await store.find(waiting, limit=_SAMPLED) if route.errors else ())
        if row.wait_reason == "no_handler" and row.message.type
    }
    reason, handling_since = stall_of(name, workers)
    values: dict[str, Any] = asdict(route) | {"name": name, "operator_pause": route.operator_pause}
    return ConsumerStatus(
        **values,
        running=len(processes),
        pause_reason=reason or None,
        handling_since=handling_since,
        silent_since=None if processes else max(heartbeats, default=None),
        paused=bool(reason) or any(route.name in process.paused_routes for process in processes),
        handled_ids=stats.inbox.get(name, 0),
        workers=workers,
        started=started,
        unhandled_types=unhandled_types,
    )
