"""Run the checks of `postroom.checks` on all stores, brokers and named consumers."""

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.broker import Broker, Keeper, TopicsIntroduced
from postroom.checks import broker as broker_checks
from postroom.checks import consumer as consumer_checks
from postroom.checks import store as store_checks
from postroom.checks.finding import Finding, diagnosed
from postroom.consumer import Consumer
from postroom.drivers import MEMORY
from postroom.errors import (
    BrokerUnavailable,
    ListingUnavailable,
    PostroomError,
    SettingsError,
    StoreError,
    StoreUnavailable,
    TopologyMissing,
)
from postroom.operations.groups import introduce, introduce_topics, is_own_group, published_topic
from postroom.operations.passive import can_browse, ping
from postroom.operations.status.model import collect_status
from postroom.outboxes.member import location_of
from postroom.route import DEFAULT_BROKER
from postroom.settings import PREFIX, Settings
from postroom.store import Query, Store

_SAMPLED = 1000
"""How many outbox rows are read for their topics."""
_SEE_STATUS = "see `postroom status` for details, and `postroom --help` for the repair commands"
_FIX_STORE = "fix that, or correct the URL (POSTROOM_STORE) if another database is meant"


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


async def run_checks(
    postroom: Postroom, consumers: Sequence[Consumer], *, probe: bool, passive: bool = False
) -> CheckReport:
    """Run all checks, and add the problems that the status reports."""
    checker = _Checker(postroom, probe=probe, passive=passive)
    available = await checker.check({_store_title(postroom.settings): postroom.store}, consumers)
    await checker.check_status(available)
    return checker.report()


async def run_checks_without_store(
    settings: Settings, error: StoreUnavailable, consumers: Sequence[Consumer], *, probe: bool
) -> CheckReport:
    """Report a store that cannot be opened, and check everything else."""
    async with Postroom(replace(settings, store=f"{MEMORY}:"), observers=()) as postroom:
        checker = _Checker(postroom, probe=probe)
        checker.unavailable(_store_title(settings), error)
        await checker.check({}, consumers)
    return checker.report()


def fix_for(error: PostroomError, *, broker: str = "POSTROOM_BROKER") -> str:
    """Return the suggested fix for an error; empty if its reason is enough.

    `broker` is the environment variable that holds the URL of the broker in question.
    """
    match error:
        case StoreUnavailable():
            return "nothing was changed; set POSTROOM_STORE if another database is meant"
        case TopologyMissing():
            return (
                "messages wait in the outbox meanwhile; if it exists under another name, add that "
                f"to the URL in {broker}, as in ?exchange=NAME for RabbitMQ or ?stream=NAME for "
                "NATS"
            )
        case BrokerUnavailable():
            return f"messages wait in the outbox meanwhile; set {broker} if another is meant"
        case SettingsError() if "`begin`" in error.reason:
            return "correct the consumer's `begin`; `postroom doctor MODULE:CONSUMER` checks it"
        case SettingsError():
            return "`postroom init` in an empty folder writes a file with every setting"
        case _:
            return ""


def _store_title(settings: Settings) -> str:
    return f"store {redacted(settings.store)}"


def _skipped(postroom: Postroom, consumers: Sequence[Consumer]) -> Iterator[Finding]:
    """Yield the checks that a passive run leaves out."""
    checks = []
    if consumers:
        checks.append("whether each consumer's `begin` uses the database of its store")
    for name, broker in postroom.brokers.items():
        if not broker.features.read_only_ping:
            checks.append(f"whether broker {name} accepts messages")
        if isinstance(broker, Keeper) and not can_browse(broker):
            checks.append(f"the age of the dead letters in broker {name}")
    if checks:
        yield Finding(
            about="passive checks",
            problem=f"these were skipped, because they may write: {'; '.join(checks)}",
            fix="`postroom doctor` runs them",
        )


class _Checker:
    """Collects findings; an unreachable server does not stop the other checks."""

    def __init__(self, postroom: Postroom, *, probe: bool, passive: bool = False) -> None:
        self._postroom = postroom
        self._probe = probe
        self._passive = passive
        self._checked: list[str] = []
        self._findings: list[Finding] = []
        self._warnings: list[Finding] = []
        self._notes: list[Finding] = []

    def report(self) -> CheckReport:
        # A consumer's store may be the configured one opened again, so drop duplicate findings.
        findings = tuple(dict.fromkeys(self._findings))
        return CheckReport(
            checked=tuple(self._checked),
            findings=findings,
            warnings=tuple(dict.fromkeys(self._warnings)),
            notes=tuple(self._notes),
        )

    def unavailable(self, name: str, error: StoreUnavailable) -> None:
        self._checked.append(name)
        self._add(Finding(about=name, problem=error.reason, fix=_FIX_STORE))

    async def check(
        self, stores: dict[str, Store], consumers: Sequence[Consumer]
    ) -> Sequence[Consumer]:
        """Check the stores, consumers and brokers; return the consumers whose store is up."""
        postroom = self._postroom
        prepared, available = [], []
        for consumer in consumers:
            name = f"store of {consumer.name}"
            try:
                available.append(await postroom.prepare(consumer))
            except StoreUnavailable as error:
                self.unavailable(name, error)
                prepared.append(consumer.within(postroom.routes, postroom.observers))
            else:
                prepared.append(available[-1])
                if isinstance(consumer.store, Store) and consumer.store is not postroom.store:
                    stores[name] = consumer.store
        postroom.know(consumer.group for consumer in prepared)
        for name, store in stores.items():
            location = location_of(store)
            named = [one.name for one in available if location_of(one.store) == location]
            await self._collect(name, self._store_findings(name, store, named))
        for consumer in available if self._probe else ():
            mismatch = await consumer_checks.database_mismatch(consumer)
            self._add(mismatch or await consumer_checks.missing_commit(consumer))
        self._add(postroom.implicit_broker())
        self._add(broker_checks.external_broker(postroom.settings, postroom.brokers))
        for name, broker in postroom.brokers.items():
            suffix = "" if name == DEFAULT_BROKER else f"S__{name.upper()}"
            own = [one for one in prepared if one.broker == name]
            findings = self._broker_findings(name, broker, own)
            await self._collect(f"broker {name}", findings, variable=f"{PREFIX}BROKER{suffix}")
        if self._passive:
            self._notes += _skipped(postroom, consumers)
        return available

    async def check_status(self, consumers: Sequence[Consumer]) -> None:
        """Add the problems of the status that no finding covers yet."""
        try:
            status = await collect_status(
                self._postroom, consumers, probe=self._probe, passive=self._passive
            )
            problems = status.problems
        except PostroomError as error:
            if consumers:
                # A consumer's database may be down while the configured one is up.
                await self.check_status(())
                return
            problems = [error.reason]
        self._findings += [
            Finding(about="status", problem=problem, fix=_SEE_STATUS)
            for problem in problems
            if not any(one.problem and one.problem in problem for one in self._findings)
        ]

    def _add(self, finding: Finding | None) -> None:
        if finding and finding.severity == "warning":
            self._warnings.append(finding)
        elif finding is not None:
            self._findings.append(finding.rendered())

    async def _collect(
        self, name: str, findings: AsyncIterator[Finding | None], *, variable: str = ""
    ) -> None:
        self._checked.append(name)
        try:
            async for one in findings:
                self._add(one)
        except PostroomError as error:
            down = isinstance(error, StoreUnavailable)
            fix = _FIX_STORE if down else fix_for(error, broker=variable)
            self._add(Finding(about=name, problem=error.reason, fix=fix))

    async def _store_findings(
        self, name: str, store: Store, consumers: Sequence[str]
    ) -> AsyncIterator[Finding | None]:
        yield store_checks.hard_link("store", store)
        yield store_checks.low_disk("store", store)
        async for one in diagnosed("store", store):
            yield one
        if store is self._postroom.store:
            yield store_checks.replication(
                await store_checks.replication_status(store, self._postroom.routes)
            )
        if found := await store_checks.unmigrated(name, store):
            self._warnings.append(found)
        if found := await store_checks.alembic(name, store):
            self._notes.append(found)
        now, inboxes = await store.now(), await store.inboxes(window=consumer_checks.SETTLED)
        introduce(self._postroom, (each.consumer for each in inboxes))
        for one in (
            *consumer_checks.successors(inboxes, now),
            *consumer_checks.possible_renames(inboxes, consumers, now),
        ):
            yield one
        yield await store_checks.old_dead(store, self._postroom.settings.retention)
        yield await store_checks.unpruned(store, self._postroom.settings.retention)

    async def _broker_findings(
        self, name: str, broker: Broker, consumers: Sequence[Consumer]
    ) -> AsyncIterator[Finding | None]:
        settings, about = self._postroom.settings, f"broker {name}"
        yield store_checks.hard_link(about, broker)
        yield store_checks.low_disk(about, broker)
        yield broker_checks.size_limit(name, broker, settings.limits)
        await ping(broker, probe=self._probe, passive=self._passive)
        introduce_topics(broker, consumers)
        if isinstance(broker, TopicsIntroduced):
            broker.know_topics(await self._published_topics(name), group=None)
        yield await broker_checks.server_size_limit(name, broker, settings.limits)
        topics = {topic for consumer in consumers for topic in consumer.topics}
        yield await broker_checks.broker_retention(name, broker, topics, settings.retention)
        yield await broker_checks.compacted(name, broker, topics)
        note, readable = None, not self._passive or can_browse(broker)
        for check in (
            broker_checks.idle_queues(broker, [consumer.group for consumer in consumers]),
            *(consumer_checks.subscription(consumer, broker) for consumer in consumers),
            diagnosed(about, broker),
            *([broker_checks.old_letters(broker, settings.retention)] if readable else ()),
        ):
            try:
                async for one in check:
                    group = one.about.removeprefix("group ")
                    if group == one.about or is_own_group(self._postroom, group):
                        yield one
            except ListingUnavailable as error:
                note = broker_checks.unlisted(name, error)
        if note is not None:
            self._notes.append(note)

    async def _published_topics(self, broker: str) -> set[str]:
        """Return the topics that need subscribers, from the routes and a sample of the outbox."""
        postroom = self._postroom
        routes = {
            one.name: one
            for one in postroom.routes
            if one.broker == broker and one.uses_broker and not one.allow_no_subscribers
        }
        found = {(name, one.topic) for name, one in routes.items() if one.topic}
        with suppress(StoreError):  # the checks of the store report it
            rows = await postroom.store.find(Query(), limit=_SAMPLED)
            found |= {(one.route, one.message.topic) for one in rows if one.route in routes}
        return {published_topic(postroom, routes[name], topic) for name, topic in found}
