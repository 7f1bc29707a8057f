"""Collect the status of the outbox, relays, consumers and brokers, and find problems in it."""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Literal

from postroom._internal.clock import span
from postroom._internal.external import ReplicationStatus
from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.broker import Introduced, Keeper, QueueStatus, TopicsIntroduced
from postroom.checks.broker import missing_queues
from postroom.checks.finding import Finding
from postroom.checks.store import replication, replication_status
from postroom.consumer import Consumer
from postroom.errors import BrokerError, ListingUnavailable, StoreUnavailable, TopologyMissing
from postroom.message import Entry, State
from postroom.operations.groups import consumer_of_group, introduce, own_queues
from postroom.operations.notices import Notice, broker_title, counted, first_line
from postroom.operations.passive import can_ping, ping
from postroom.operations.selection import known_consumers
from postroom.store import Query, RelayStatus, Stats, Store, consumer_of, inbox_route

UNSENT = (State.READY, State.WAITING, State.HELD)
PENDING = (*UNSENT, State.SCHEDULED)
HealthStatus = Literal["healthy", "degraded", "unhealthy"]
_SAMPLED = 100
"""How many waiting messages of a route are read for their errors."""
_MAX_ERRORS = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteStatus:
    """The outbox rows of one route."""

    name: str
    counts: Mapping[State, int]
    """Rows by state; every state is present."""
    oldest_at: datetime | None
    """When the oldest unsent message became due: at its put, or at its `deliver_at`."""
    errors: Sequence[str]
    """A sample of the reasons why messages wait for a retry."""
    dead_since: datetime | None = None
    """When the oldest dead message became dead."""
    blocked_keys: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerStatus:
    """The inbox of one consumer."""

    name: str
    counts: Mapping[State, int]
    """Stored messages by state; every state is present."""
    oldest_at: datetime | None
    """When the oldest unhandled message was stored."""
    errors: Sequence[str]
    """A sample of the reasons why messages wait for a handler or have failed repeatedly."""
    running: int
    """The number of live processes that serve its stored messages."""
    paused: bool
    """Whether one of its processes is paused by an outage."""
    handled_ids: int
    """The number of inbox ids."""
    dead_since: datetime | None = None
    """When the oldest dead message became dead."""
    blocked_keys: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerStatus:
    """The reachability and the queues of one broker."""

    name: str
    """The broker's name in the settings."""
    url: str
    """Without passwords."""
    reachable: bool
    """True even if its topology is missing."""
    error: str | None
    """Why it cannot be used."""
    queues: Sequence[QueueStatus] | None
    """None if the broker cannot list its queues or cannot be used."""
    lag: Mapping[str, int] = field(default_factory=dict)
    """Only for `Monitor`: the backlog by group, in a broker that lists no queues."""
    dead_since: Mapping[str, datetime] = field(default_factory=dict)
    """Only for `Monitor`: by group, when the oldest dead letter became dead."""
    unlisted: str | None = None
    """Why this client may not list the queues, although it can use the broker."""

    @property
    def dead_letters(self) -> int:
        """The number of dead letters of all groups."""
        return sum(queue.dead for queue in self.queues or ())


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """A snapshot of the outbox, the relays, the consumers and the brokers."""

    at: datetime
    store: str
    """The store's URL, without passwords."""
    schema_version: int
    routes: Sequence[RouteStatus]
    """The routes that have rows, by name."""
    blocked_keys: int
    """Keys of the outbox and the inboxes whose head is waiting or parked."""
    relays: Sequence[RelayStatus]
    consumers: Sequence[ConsumerStatus]
    """By name."""
    brokers: Sequence[BrokerStatus]
    """The default one first."""
    problems: Sequence[str] = ()
    """What needs attention, as sentences; empty if the system is healthy."""
    warnings: Sequence[Notice] = ()
    consumer_databases: Mapping[str, str | None] = field(default_factory=dict)
    """By consumer, why its own database cannot be read; None or missing if it can."""
    replication: ReplicationStatus | None = None
    """The state of the connector that publishes the external routes; None without such a route."""

    @property
    def health(self) -> HealthStatus:
        """`unhealthy` if a broker or database cannot be used, `degraded` for any other problem."""
        if any(one.error for one in self.brokers) or any(self.consumer_databases.values()):
            return "unhealthy"
        return "degraded" if self.problems else "healthy"

    @property
    def unsent(self) -> int:
        """The outbox's messages that are ready, waiting or held."""
        return sum(route.counts[state] for route in self.routes for state in UNSENT)

    @property
    def dead(self) -> int:
        """The outbox's dead messages."""
        return sum(route.counts[State.DEAD] for route in self.routes)


async def collect_status(
    postroom: Postroom,
    consumers: Sequence[Consumer] = (),
    *,
    findings: Sequence[Finding] = (),
    down: Mapping[str, str] | None = None,
    max_age: timedelta | None = None,
    probe: bool,
    passive: bool = False,
) -> Status:
    """Inspect the store, the brokers and these prepared consumers; `findings` are problems too.

    `down` has the errors of the consumers whose store could not be opened, by name.
    """
    stats = await postroom.store.stats()
    introduce(postroom, [*known_consumers(stats), *(one.name for one in consumers)])
    brokers = await asyncio.gather(
        *(broker_status(postroom, name, probe=probe, passive=passive) for name in postroom.brokers)
    )
    inboxes, errors = [], dict(down or {})
    for one in consumers:
        if isinstance(one.store, Store) and one.name not in errors:
            try:
                inboxes.append(await consumer_status(one.store, await one.store.stats(), one.name))
            except StoreUnavailable as error:
                errors[one.name] = error.reason
    return await build_status(
        postroom,
        stats,
        consumers,
        brokers=brokers,
        inboxes=inboxes,
        consumer_databases=errors,
        findings=findings,
        max_age=max_age,
        passive=passive,
    )


async def build_status(
    postroom: Postroom,
    stats: Stats,
    consumers: Sequence[Consumer],
    *,
    brokers: Sequence[BrokerStatus],
    inboxes: Sequence[ConsumerStatus],
    consumer_databases: Mapping[str, str | None],
    findings: Sequence[Finding] = (),
    max_age: timedelta | None = None,
    passive: bool = False,
) -> Status:
    """Combine what was collected, and find the problems; `inboxes` are those of other stores."""
    by_name = {
        name: await consumer_status(postroom.store, stats, name)
        for name in known_consumers(stats)
        if name not in consumer_databases
    } | {one.name: one for one in inboxes}
    routes = [route for route in sorted(stats.counts) if consumer_of(route) is None]
    connector = await replication_status(postroom.store, postroom.routes)
    status = Status(
        at=datetime.now(UTC),
        store=redacted(postroom.settings.store),
        schema_version=stats.schema_version,
        routes=tuple([await _route_status(postroom.store, stats, route) for route in routes]),
        blocked_keys=stats.blocked_keys,
        # Leave out the relays that only serve a consumer's inbox.
        relays=tuple(
            one
            for one in stats.relays
            if not one.routes or any(consumer_of(route) is None for route in one.routes)
        ),
        consumers=tuple(by_name[name] for name in sorted(by_name)),
        brokers=tuple(brokers),
        warnings=(
            *default_broker_warning(postroom.implicit_broker()),
            *broker_warnings(postroom, brokers),
            *(untested_brokers(postroom) if passive else ()),
            *_replication_notices(postroom, connector),
        ),
        consumer_databases=consumer_databases,
        replication=connector,
    )
    if (stopped := replication(connector)) and stopped.severity == "problem":
        findings = [*findings, stopped]
    limits = postroom.settings.health
    unsent_age = limits.max_age if max_age is None else max_age
    queued_age = limits.max_queue_age if max_age is None else max_age
    problems = [
        *(
            f"consumer {name}: cannot read its database: {error}"
            for name, error in consumer_databases.items()
            if error
        ),
        *(text for one in status.routes for text in _route_problems(one, status.at, unsent_age)),
        *_relay_problems(status, stats, {route.name for route in postroom.routes}),
        *map(_sentence, findings),
    ]
    for consumer in status.consumers:
        here = State.DEAD in stats.counts.get(inbox_route(consumer.name), {})
        problems += _consumer_problems(consumer, status.at, queued_age, here=here)
    if stats.blocked_keys and any(State.DEAD in each for each in stats.counts.values()):
        problems.append(f"{counted(stats.blocked_keys, 'blocked key')} (postroom held list)")
    for broker in brokers:
        problems += [f"{broker_title(broker.name)}: {broker.error}"] if broker.error else []
        problems += queue_problems(postroom, [broker], consumers, status.at, max_age)
    return replace(status, problems=tuple(problems))


def queue_problems(
    postroom: Postroom,
    brokers: Sequence[BrokerStatus],
    consumers: Sequence[Consumer],
    now: datetime,
    max_age: timedelta | None,
) -> Iterator[str]:
    """Yield the problems of the brokers' queues, and the consumers that lack a queue."""
    limit = postroom.settings.health.max_queue_age if max_age is None else max_age
    for broker in brokers:
        groups = [one.group for one in consumers if one.broker == broker.name]
        yield from _queue_problems(postroom, broker, groups, now, limit)


def unserved(stats: Stats, served: Collection[str]) -> Mapping[str, int]:
    """Return the number of unsent messages for each route that is not in `served`.

    Consumers' stored messages are excluded. Scheduled messages are included, because no relay will
    send them when they are due.
    """
    found = {
        route: sum(counts.get(state, 0) for state in PENDING)
        for route, counts in sorted(stats.counts.items())
        if route not in served and consumer_of(route) is None
    }
    return {route: count for route, count in found.items() if count}


def unserved_problems(found: Mapping[str, int]) -> list[str]:
    """Return the result of `unserved` as sentences."""
    return [
        f"no relay serves route {route}: {counted(count, 'unsent row')} "
        "(is it in the settings of the relays?)"
        for route, count in found.items()
    ]


# Collecting


async def _route_status(store: Store, stats: Stats, route: str) -> RouteStatus:
    return RouteStatus(
        name=route,
        counts=_counts(stats, route),
        oldest_at=_due_since(stats, route),
        dead_since=stats.dead_since.get(route),
        blocked_keys=stats.blocked_by_route.get(route, 0),
        errors=await _errors(store, stats, route, lambda _: True),
    )


async def consumer_status(store: Store, stats: Stats, name: str) -> ConsumerStatus:
    """Return the status of a consumer's inbox in this store."""
    route = inbox_route(name)
    alive = [one for one in stats.relays if one.alive]
    return ConsumerStatus(
        name=name,
        counts=_counts(stats, route),
        oldest_at=_due_since(stats, route),
        dead_since=stats.dead_since.get(route),
        blocked_keys=stats.blocked_by_route.get(route, 0),
        # Waiting for an earlier version blocks nothing and resolves itself, so it is not a problem
        # yet. Nor is a first failure, which is what retries are for.
        errors=await _errors(store, stats, route, lambda one: one.blocks and one.attempts != 1),
        running=sum(route in one.routes for one in alive),
        paused=any(route in one.paused_routes for one in alive),
        handled_ids=stats.inbox.get(name, 0),
    )


def _due_since(stats: Stats, route: str) -> datetime | None:
    return (stats.oldest_unsent_at if stats.due_since is None else stats.due_since).get(route)


def _counts(stats: Stats, route: str) -> Mapping[State, int]:
    return {state: stats.counts.get(route, {}).get(state, 0) for state in State}


async def _errors(
    store: Store, stats: Stats, route: str, include: Callable[[Entry], bool]
) -> Sequence[str]:
    """Return a few distinct errors of the route's waiting messages."""
    if not stats.counts.get(route, {}).get(State.WAITING):
        return ()
    found = await store.find(Query(states=(State.WAITING,), route=route), limit=_SAMPLED)
    errors = {first_line(one.error) for one in found if one.error and include(one)}
    return tuple(sorted(errors)[:_MAX_ERRORS])


async def broker_status(
    postroom: Postroom, name: str, *, probe: bool, passive: bool = False
) -> BrokerStatus:
    """Ping a broker and list its queues."""
    broker = postroom.brokers[name]
    queues, error, unlisted, reachable = None, None, None, True
    try:
        await ping(broker, probe=probe, passive=passive)
        if isinstance(broker, Keeper):
            queues = own_queues(postroom, await broker.queues())
    except ListingUnavailable as failure:
        unlisted = failure.reason
    except BrokerError as failure:
        error, reachable = failure.reason, isinstance(failure, TopologyMissing)
    url = redacted(postroom.settings.by_broker.get(name, ""))
    return BrokerStatus(
        name=name, url=url, reachable=reachable, error=error, queues=queues, unlisted=unlisted
    )


def untested_brokers(postroom: Postroom) -> Iterator[Notice]:
    """Name the brokers that a passive status does not contact."""
    for name, broker in postroom.brokers.items():
        if not can_ping(broker) and not isinstance(broker, Keeper):
            text = f"{broker_title(name)} was not tested, because its ping may write"
            yield Notice(code="broker_not_tested", message=text)


def _replication_notices(postroom: Postroom, status: ReplicationStatus | None) -> Iterator[Notice]:
    """Say what `sent` means for the external routes, and warn of a slot that is far behind."""
    if status is None:
        return
    names = ", ".join(route.name for route in postroom.routes.external)
    text = f"messages of external routes ({names}) count as sent from their put"
    if not names:
        text = "no route is external, but the publication of `postroom debezium` exists"
    if status.lag_bytes is not None:
        text += f"; the connector is {status.lag_bytes:,} bytes of write-ahead log behind"
    yield Notice(code="external_routes", message=text, level="note")
    if (found := replication(status)) and found.severity == "warning":
        yield Notice(code="replication_lag", message=_sentence(found))


def default_broker_warning(found: Finding | None) -> Sequence[Notice]:
    """Return the result of `implicit_broker` as warnings."""
    return [Notice(code="default_broker", message=_sentence(found))] if found else []


def broker_warnings(postroom: Postroom, brokers: Sequence[BrokerStatus]) -> Iterator[Notice]:
    """Say why a usable broker shows no queues."""
    for one in brokers:
        driver = postroom.brokers[one.name]
        if one.error or one.queues:
            continue
        if one.unlisted:
            why = f"its backlog and dead letters are not listed: {one.unlisted}"
        elif not isinstance(driver, Keeper):
            why = f"the backlog in {driver.name} is not listed; use its own tools"
        elif isinstance(driver, Introduced) and not isinstance(driver, TopicsIntroduced):
            why = (
                f"{driver.name} cannot list its groups, and no known consumer has a queue: name "
                "the consumers, as in `postroom status MODULE:CONSUMER`, or add ?groups=NAME,... "
                "to its URL"
            )
        else:
            continue
        message = f"{broker_title(one.name)}: {why}"
        yield Notice(code="broker_not_listed", message=message, level="note")


# Problems


def _sentence(finding: Finding) -> str:
    return finding.sentence()


def _route_problems(route: RouteStatus, now: datetime, max_age: timedelta) -> Iterator[str]:
    name = route.name
    if dead := route.counts[State.DEAD]:
        yield f"route {name}: {dead} dead (postroom dead list --route {name})"
    for error in route.errors:
        yield f"route {name}: messages wait, because {error}"
    if route.oldest_at and (age := now - route.oldest_at) > max_age:
        yield f"route {name}: the oldest unsent message has waited for {span(age)}"


def _relay_problems(status: Status, stats: Stats, configured: Collection[str]) -> Iterator[str]:
    alive = [relay for relay in status.relays if relay.alive]
    unsent = sum(unserved(stats, ()).values())
    if unsent and not alive:
        yield f"{unsent} unsent and no relay alive (postroom relay)"
    elif status.relays and not alive:
        # A clean stop removes the heartbeat, so this relay was killed or lost the database.
        last = max(status.relays, key=lambda relay: relay.seen_at)
        yield (
            f"relay {last.name}: no heartbeat for {span(status.at - last.seen_at)} and no clean "
            "stop, and no other relay is alive (postroom relay)"
        )
    served = {route for relay in alive for route in relay.routes} if alive else configured
    yield from unserved_problems(unserved(stats, served))
    for route in sorted({route for relay in alive for route in relay.paused_routes}):
        yield f"route {route}: paused, its broker cannot be reached or used"


def _consumer_problems(
    inbox: ConsumerStatus, now: datetime, max_age: timedelta, *, here: bool
) -> Iterator[str]:
    """`here` tells whether its dead rows are in the configured database."""
    name = inbox.name
    if dead := inbox.counts[State.DEAD]:
        option = "" if here else " --consumer MODULE:CONSUMER"
        yield f"consumer {name}: {dead} dead (postroom dead list --from {name}{option})"
        if inbox.blocked_keys and not here:
            yield f"consumer {name}: {counted(inbox.blocked_keys, 'blocked key')} in its database"
    if (stored := sum(inbox.counts[state] for state in PENDING)) and not inbox.running:
        are = f"{counted(stored, 'message')} {'are' if stored > 1 else 'is'}"
        yield f"{are} stored for consumer {name}, which is not running"
    for error in inbox.errors:
        yield f"consumer {name}: messages wait, because {error}"
    if inbox.oldest_at and (age := now - inbox.oldest_at) > max_age:
        yield f"consumer {name}: the oldest stored message has waited for {span(age)}"
    if inbox.paused:
        yield f"consumer {name}: paused, because a dependency is unavailable (see its log)"


def _queue_problems(
    postroom: Postroom,
    broker: BrokerStatus,
    groups: Sequence[str],
    now: datetime,
    max_age: timedelta,
) -> Iterator[str]:
    if broker.queues is None:
        return
    dead: Counter[str] = Counter()
    for queue in broker.queues:
        dead[queue.group] += queue.dead
    for group, count in sorted((+dead).items()):
        name = consumer_of_group(postroom.name, group)
        yield f"group {group}: {counted(count, 'dead letter')} (postroom dead list --from {name})"
    yield from map(_sentence, missing_queues(postroom.brokers[broker.name], broker.queues, groups))
    for queue in broker.queues:
        unconsumed = " and no consumer is alive" if queue.consumers == 0 else ""
        if not queue.group:
            yield f"topic {queue.topic}: {counted(queue.ready, 'message')} and no subscriber"
        elif queue.ready and unconsumed and queue.oldest_at is None:
            # The broker reports no age, so the messages may be old.
            yield f"group {queue.group}: {counted(queue.ready, 'message')}{unconsumed}"
        elif queue.oldest_at and (age := now - queue.oldest_at) > max_age:
            yield (
                f"group {queue.group}: the oldest message of {queue.topic} has waited for "
                f"{span(age)}{unconsumed}"
            )
