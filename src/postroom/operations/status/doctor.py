"""Run the checks of `postroom.checks` on all stores, brokers and named consumers."""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Self

from postroom._internal.redact import redacted
from postroom._internal.store_clock import StoreClock
from postroom.app.wiring import resources_of
from postroom.broker import Broker, HasDeadLetters, overrides, with_defaults
from postroom.checks import broker as broker_checks
from postroom.checks import consumer as consumer_checks
from postroom.checks import store as store_checks
from postroom.checks import third_party
from postroom.checks.finding import POSTROOM, Program, diagnosed
from postroom.checks.finding import Finding as Finding  # noqa: PLC0414 - exported
from postroom.checks.routes import UNSENT, RouteCheck, own_topology, unsent_rows
from postroom.checks.takeovers import takeover_warnings
from postroom.connections.failures.outages import lock_timed_out, too_many_connections, wrong_server
from postroom.consumer import Consumer
from postroom.consumer.derived import introduce_consumer
from postroom.errors import (
    BrokerUnavailable,
    ListingUnavailable,
    PostroomError,
    SettingsError,
    StoreError,
    StoreUnavailable,
    TopologyMissing,
)
from postroom.message import Entry
from postroom.operations.groups import introduce, is_own_group, published_topic
from postroom.operations.history import PruneCutoff, prune_cutoffs
from postroom.operations.notices import Notice
from postroom.operations.old_topics import unsent_to_old_topics
from postroom.operations.passive import can_browse, ping
from postroom.operations.sources import Database, Sources
from postroom.operations.status import advice, losses, skips, upgrade
from postroom.operations.status.gaps import NOT_CHECKED
from postroom.operations.status.problems import ProblemCode, StatusFinding, with_code
from postroom.operations.status.reader import StatusReader
from postroom.policies.route import DEFAULT_BROKER
from postroom.settings import APPLICATIONS_DATABASE, PREFIX, Settings
from postroom.store import Query
from postroom.stores.sqlite_paths import CANNOT_OPEN

_SAMPLED = 1000
"""How many outbox rows are read for their topics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckReport:
    """The result of all checks."""

    checked: Sequence[str]
    """The stores and brokers that were checked."""
    findings: Sequence[Finding]
    """Empty if the system is healthy."""
    warnings: Sequence[Finding] = ()
    """Worth fixing, but delivery does not depend on them."""
    notes: Sequence[Finding] = ()
    """Advice that may have been followed already."""
    health: Sequence[Finding] = ()
    """The `findings` about `status`, as in `Status.findings`."""


def _place_of(key: str, settings: Settings | None) -> str:
    """Return where a URL can be changed; no variable overrides one in the application's code."""
    variable = PREFIX + key.upper().replace(".", "__")
    if settings is None:
        return variable
    origin = settings.origins.get(key)
    if origin is not None and origin.startswith("DATABASES"):
        return f"the URL in {origin}"
    is_default = {"store": settings.store_is_implicit, "broker": settings.broker_is_implicit}
    if origin in (key, APPLICATIONS_DATABASE) or (origin is None and not is_default.get(key)):
        return f"the application's {'database URL' if key == 'store' else f'`{key}`'}"
    return variable


def _fix_store(error: StoreUnavailable, settings: Settings, owner: str | None = None) -> str:
    place = f"the `store` of {owner}" if owner else _place_of("store", settings)
    return _fix_outage(error, f"fix that, or correct {place} if another database is meant")


def _fix_outage(error: StoreUnavailable, otherwise: str) -> str:
    if too_many_connections(error):
        return (
            "find who holds the connections, in pg_stat_activity or with `show processlist`; if "
            "Postroom's workers do, make their pools smaller: see docs/guides/hosted-databases.md"
        )
    if lock_timed_out(error):
        return "try again when that lock is released; messages wait meanwhile"
    if wrong_server(error):
        return "allow writes again, or point the URL at the primary"
    return otherwise


def fix_for(
    error: PostroomError, settings: Settings | None = None, broker_name: str = DEFAULT_BROKER
) -> str:
    """Return the suggested fix for an error; empty if its reason is enough."""
    key = "broker" if broker_name == DEFAULT_BROKER else f"brokers.{broker_name}"
    store, broker = _place_of("store", settings), _place_of(key, settings)
    is_foreign = "owner to create it" in error.reason or "owner create it" in error.reason
    states_own_fix = is_foreign or " handlers" in error.reason or CANNOT_OPEN in error.reason
    match error:
        case StoreUnavailable():
            return _fix_outage(
                error, f"nothing was changed; set {store} if another database is meant"
            )
        case TopologyMissing() if not is_foreign:
            return (
                "messages wait in the outbox meanwhile; if it exists under another name, add that "
                f"to the URL in {broker}, as in ?exchange=NAME for RabbitMQ or ?stream=NAME for "
                "NATS"
            )
        case BrokerUnavailable() if not is_foreign:
            return f"messages wait in the outbox meanwhile; set {broker} if another is meant"
        case SettingsError() if "`begin`" in error.reason and not states_own_fix:
            return "correct the consumer's `begin`; `postroom doctor MODULE:CONSUMER` checks it"
        case SettingsError() if not (states_own_fix or error.reason.startswith("consumer ")):
            return "`postroom init` in an empty folder writes a file with every setting"
        case _:
            return ""


def _skipped(brokers: Mapping[str, Broker], consumers: Sequence[Consumer]) -> Iterator[Finding]:
    """Yield the checks that a passive run leaves out."""
    checks = []
    if consumers:
        checks.append("whether each consumer's `begin` uses the database of its store")
    for name, broker in brokers.items():
        if not broker.features.read_only_ping:
            checks.append(f"whether broker {name} accepts messages")
        if isinstance(broker, HasDeadLetters) and not can_browse(broker):
            checks.append(f"the age of the dead letters in broker {name}")
    if checks:
        yield Finding(
            about="passive checks",
            problem=f"these were skipped, because they may write: {'; '.join(checks)}",
            fix="`postroom doctor` runs them",
            severity="note",
        )


def _as_finding(notice: Notice) -> Finding | None:
    """Return a warning or note of the status, unless a check reports the same."""
    if notice.code == ProblemCode.SERVER_CHANGED:
        return Finding(about="store", problem=notice.message, severity="warning")
    if notice.level == "warning" and notice.code != ProblemCode.REPLICATION_LAG:
        return Finding(about="status", problem=notice.message, severity="warning")
    if notice.code in (advice.CODE, skips.CODE, NOT_CHECKED, losses.NOT_CHECKED):
        return Finding(about="status", problem=notice.message, severity="note")
    return None


async def _missing_queues(broker: Broker, consumers: Sequence[Consumer]) -> AsyncIterator[Finding]:
    queues = await broker.queues() if isinstance(broker, HasDeadLetters) else ()
    for finding in broker_checks.missing_queues(broker, queues, [each.group for each in consumers]):
        yield finding


class Checker:
    """Collects findings; an unreachable server does not stop the other checks."""

    def __init__(self, sources: Sources, *, probe: bool) -> None:
        """Check these sources; `probe` is as in `Operations.status`."""
        self._sources, self._postroom = sources, sources.postroom
        self._probe, self._passive = probe, sources.passive
        self._checked: list[str] = []
        self._findings: list[Finding] = []
        self._health: Sequence[StatusFinding] = ()
        self._routes_with_rows: Sequence[str] = ()
        self._unsent_rows: list[Entry] = []
        self._cutoffs: Sequence[PruneCutoff] = ()
        self._clock = StoreClock()
        self._is_locked = False
        """Whether a lock has stopped a check; each further one would wait for it too."""

    def report(
        self,
        outbox: str | None = None,
        paths: Mapping[str, str] | None = None,
        program: Program = POSTROOM,
    ) -> CheckReport:
        """Return the findings, and the problems of the status that none of them covers."""
        paths = paths or {}
        findings = [
            finding.with_path(paths).rendered(outbox) for finding in dict.fromkeys(self._findings)
        ]
        covered = [finding.problem for finding in findings if finding.severity == "problem"]
        uncovered = tuple(
            health.with_path(paths)
            for health in self._health
            if not any(problem and problem in health.problem for problem in covered)
        )
        findings += [health.rendered(outbox, program) for health in uncovered]
        problems, warnings, notes = (
            tuple(finding for finding in findings if finding.severity == severity)
            for severity in ("problem", "warning", "note")
        )
        return CheckReport(
            checked=tuple(self._checked),
            findings=problems,
            warnings=warnings,
            notes=notes,
            health=uncovered,
        )

    def store_failed(self, url: str, error: StoreUnavailable) -> None:
        """Report that the configured store could not be opened, so that `run` checks the rest."""
        self._sources.main.down = True
        self._checked.append(name := f"store {redacted(url)}")
        self._add(
            Finding(
                about=name, problem=error.reason, fix=_fix_store(error, self._postroom.settings)
            )
        )

    async def run(self) -> Self:
        """Check the stores, consumers and brokers, and read the status."""
        postroom, sources = self._postroom, self._sources
        resources_of(postroom).know(consumer.group for consumer in sources.consumers)
        if await self._check_upgrade():
            return self
        await self._check_stores()
        self._checked += [
            f"store of {consumer.name}"
            for consumer in sources.consumers
            if consumer.store is not postroom.store
            and consumer.name in sources.homes
            and sources.homes[consumer.name].owner != consumer.name
        ]
        if not self._is_locked:
            await self._read_status()
        if self._is_locked:
            return self
        if broker_checks.uses_default_broker(
            postroom.settings, sources.consumers, self._routes_with_rows
        ):
            self._add(
                broker_checks.missing_broker(postroom.settings, postroom.store, postroom.broker)
            )
        self._add(broker_checks.external_broker(postroom.settings, postroom.brokers))
        is_needed = broker_checks.needs_broker(
            postroom.settings, postroom.brokers, sources.consumers, self._routes_with_rows
        )
        brokers = postroom.brokers if is_needed else {}
        for name, broker in brokers.items():
            own = [consumer for consumer in sources.consumers if consumer.broker == name]
            findings = self._broker_findings(name, broker, own)
            self._checked.append(f"broker {name}")
            with self._clock.as_current():
                await self._collect(f"broker {name}", findings, broker=name)
        if self._passive:
            self._findings += _skipped(brokers, sources.consumers)
        return self

    async def _check_upgrade(self) -> bool:
        """Return whether older or locked tables rule out the other checks; check an upgrade."""
        postroom, consumers = self._postroom, self._sources.consumers
        older = False
        for database in (database for database in self._sources.databases if not database.down):
            store, name = database.store, self._name_of(database)
            try:
                await resources_of(postroom).open_store(store, wait=False)
                if (alive := await store.older_processes()) is not None:
                    older = True
                    self._checked.append(f"{name}, for its upgrade")
                    await self._collect(name, upgrade.store_findings(name, store, alive))
                    self._add(await store_checks.missing_grants(name, store, consumers=True))
            except StoreError as error:  # the checks of the store report any other
                if lock_timed_out(error):
                    self._add(Finding(about=name, problem=error.reason, fix=fix_for(error)))
                    return True
        if older:
            findings = upgrade.start_findings(postroom, consumers)
            self._findings += [finding async for finding in findings]
            self._findings += upgrade.changed_defaults(postroom, consumers)
        return older

    def _name_of(self, database: Database) -> str:
        url = redacted(self._postroom.settings.store)
        return f"store of {database.owner}" if database.owner else f"store {url}"

    async def _check_stores(self) -> None:
        sources = self._sources
        usable: dict[str, Database] = {}
        for database in (database for database in sources.databases if not database.down):
            self._checked.append(name := self._name_of(database))
            if await self._collect(
                name, self._store_findings(name, database), owner=database.owner
            ):
                usable[name] = database
            elif database is not sources.main:
                database.down = True
        if self._is_locked:
            return
        # A prune in a consumer's database concerns the dead rows of the outbox too.
        if sources.main in usable.values():
            self._cutoffs = await prune_cutoffs(sources)
        for notice in sources.notices:
            fix = "the checks assume retention.inbox instead"
            self._add(Finding(about="pruning", problem=notice.message, fix=fix, severity="note"))
        for name, database in usable.items():
            await self._collect(name, self._old_rows(database))
        stores = [database.store for database in usable.values()]
        self._findings += await takeover_warnings(stores, sources.consumers, sources.application)

    async def _old_rows(self, database: Database) -> AsyncIterator[Finding | None]:
        store, retention = database.store, self._postroom.settings.retention
        yield await store_checks.old_dead(store, retention, pruned_before=self._pruned_before())
        yield await store_checks.unpruned(store, retention)
        async for finding in store_checks.unpruned_inboxes(store, retention):
            yield finding

    def _pruned_before(self, consumers: Sequence[Consumer] = ()) -> datetime | None:
        """Return the latest cutoff for these consumers or, as the replay guards do, for any."""
        homes = {consumer.name: self._sources.inbox(consumer.name) for consumer in consumers}
        for cutoff in self._cutoffs:
            if not homes or any(cutoff.covers(name, home) for name, home in homes.items()):
                return cutoff.before
        return None

    async def _read_status(self) -> None:
        reader = StatusReader(self._postroom, self._sources.consumers, passive=self._passive)
        try:
            async with aclosing(reader):
                status = (await reader.overview()).shared
            self._routes_with_rows = [route.name for route in status.routes]
            with suppress(StoreError):  # the checks of the store report it
                for rows in status.routes:
                    if route := self._postroom.routes.named(rows.name):
                        states = [state for state in UNSENT if rows.counts.get(state)]
                        self._unsent_rows += await unsent_rows(
                            self._postroom.store, [route], states
                        )
                async for finding in unsent_to_old_topics(self._sources, self._unsent_rows):
                    self._add(finding)
            self._health = [health for health in status.findings if health.severity == "problem"]
            if self._sources.main.down:  # its consumers may only be paused
                self._health = [one for one in self._health if one.code != ProblemCode.NO_WORKER]
            self._findings += [health for health in status.findings if health.severity != "problem"]
            self._findings += filter(None, map(_as_finding, status.warnings))
        except PostroomError as error:
            self._is_locked = lock_timed_out(error)
            down = Finding(about="store", problem=error.reason, fix=fix_for(error))
            self._health = [with_code(ProblemCode.DATABASE_DOWN, down)]

    def _add(self, finding: Finding | None) -> None:
        if finding is not None:
            self._findings.append(finding)

    async def _collect(
        self,
        name: str,
        findings: AsyncIterator[Finding | None],
        *,
        broker: str = DEFAULT_BROKER,
        owner: str | None = None,
    ) -> bool:
        """Add the findings; return whether all checks could run."""
        try:
            async for finding in findings:
                self._add(finding)
        except PostroomError as error:
            settings = self._postroom.settings
            fix = fix_for(error, settings, broker)
            if isinstance(error, StoreUnavailable):
                fix = _fix_store(error, settings, owner)
                self._is_locked |= owner is None and lock_timed_out(error)
            self._add(Finding(about=name, problem=error.reason, fix=fix))
            return False
        return True

    async def _store_findings(self, name: str, database: Database) -> AsyncIterator[Finding | None]:
        postroom, store = self._postroom, database.store
        consumers = [
            await postroom.prepare(consumer)
            for consumer in self._sources.consumers
            if self._sources.inbox(consumer.name) is database
        ]
        yield store_checks.hard_link("store", store)
        yield store_checks.low_disk("store", store)
        yield await store_checks.missing_grants(name, store, consumers=bool(consumers))
        async for finding in diagnosed("store", store):
            yield finding
        yield await store_checks.clock_skew(name, store)
        if store is postroom.store:
            await self._clock.synchronize(store.now)
            connector = await store_checks.replication_status(store, postroom.routes)
            yield store_checks.replication(connector)
        inboxes = await store.inboxes(window=consumer_checks.SETTLED)
        introduce(postroom, (inbox.consumer for inbox in inboxes))
        lock = await consumer_checks.write_lock(store) if self._probe and consumers else None
        yield lock
        for consumer in consumers if self._probe and not lock else ():
            mismatch = await consumer_checks.database_mismatch(consumer)
            yield mismatch or await consumer_checks.missing_commit(consumer)

    async def _broker_findings(
        self, name: str, broker: Broker, consumers: Sequence[Consumer]
    ) -> AsyncIterator[Finding | None]:
        settings, about = self._postroom.settings, f"broker {name}"
        yield store_checks.hard_link(about, broker)
        yield store_checks.low_disk(about, broker)
        yield broker_checks.size_limit(name, broker, settings.limits)
        yield third_party.unchecked(name, broker, consumers)
        for consumer in consumers:
            introduce_consumer(consumer, broker)
        await ping(broker, probe=self._probe, passive=self._passive)
        driver = with_defaults(broker)
        if overrides(driver, "know_topics"):  # finding the topics takes a query
            driver.know_topics(await self._published_topics(name), group=None)
        yield await broker_checks.server_size_limit(name, broker, settings.limits)
        topics = {topic for consumer in consumers for topic in consumer.topics}
        yield await broker_checks.broker_retention(
            name, broker, topics, settings.retention, self._pruned_before(consumers)
        )
        yield await broker_checks.unlimited_retention(name, broker, topics, settings.retention)
        note, readable = None, not self._passive or can_browse(broker)
        old_letters = broker_checks.old_letters(broker, settings.retention, self._pruned_before())
        route_check = RouteCheck(
            routes=self._postroom.routes,
            rows=self._unsent_rows,
            consumers=consumers,
            outboxes=[self._postroom.name] if self._postroom.name else [],
        )
        routes_in_use = [
            route
            for route in self._postroom.routes
            if route in settings.routes or route.name in self._routes_with_rows
        ]
        for check in (
            _missing_queues(broker, consumers),
            third_party.missing_resources(name, broker, consumers),
            *(
                consumer_checks.subscription(consumer, broker, settings.health.accept_losses)
                for consumer in consumers
            ),
            diagnosed(about, driver),
            route_check.findings(name, broker),
            own_topology(name, broker, routes_in_use),
            *([old_letters] if readable else ()),
        ):
            try:
                async for one in check:
                    group = one.about.removeprefix("group ")
                    if group == one.about or is_own_group(self._postroom, group):
                        yield one
            except ListingUnavailable as error:
                note = broker_checks.unlisted(name, error)
        yield note

    async def _published_topics(self, broker: str) -> set[str]:
        """Return the topics that need subscribers, from the routes and a sample of the outbox."""
        postroom = self._postroom
        routes = {
            one.name: one
            for one in postroom.routes
            if one.broker == broker and one.uses_broker and not one.allow_no_subscribers
            if not one.destination
        }
        found = {(name, one.topic) for name, one in routes.items() if one.topic}
        with suppress(StoreError):  # the checks of the store report it
            rows = await postroom.store.find(Query(), limit=_SAMPLED)
            found |= {(one.route, one.message.topic) for one in rows if one.route in routes}
        return {published_topic(postroom, routes[name], topic) for name, topic in found}
