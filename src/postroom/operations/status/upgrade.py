"""What an application will meet once the tables of an older release are migrated.

The checks are those of a real start, and change nothing, so the older release can still run.
"""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from postroom.app import Postroom
from postroom.app.wiring import resources_of, runner_of
from postroom.broker import with_defaults
from postroom.checks.broker import needs_broker
from postroom.checks.consumer import database_mismatch, subscription
from postroom.checks.finding import Finding, diagnosed
from postroom.consumer import Consumer
from postroom.errors import BrokerError, OperationError, SchemaMismatch, SettingsError, StoreError
from postroom.policies.retry import DEFAULT_RETRY
from postroom.policies.route import Route
from postroom.store import Store

_RETRIES = (
    "retries last about twelve hours",
    "retry=RetryPolicy(max_attempts=10, backoff=Backoff())",
)
_PARKS = "a dead letter blocks its key", 'on_dead="continue"'


async def start_findings(
    postroom: Postroom, consumers: Sequence[Consumer]
) -> AsyncIterator[Finding]:
    """Yield what the start of a relay and these consumers would refuse or report."""
    try:
        runner_of(postroom).new_relay(None, consumers)
    except SettingsError as error:
        yield Finding(about="relay", problem=error.reason, refuses=True)
    checks = [(f"consumer {each.name}", _of_consumer(postroom, each)) for each in consumers]
    if needs_broker(postroom.settings, postroom.brokers, consumers):
        checks += [
            (f"broker {name}", _of_broker(postroom, name, consumers)) for name in postroom.brokers
        ]
    for about, check in checks:
        try:
            async for finding in check:
                yield finding
        except SettingsError as error:
            yield Finding(about=about, problem=error.reason, refuses=True)
        except (BrokerError, StoreError) as error:
            yield Finding(about=about, problem=f"it could not be checked: {error.reason}")


async def _of_broker(
    postroom: Postroom, name: str, consumers: Sequence[Consumer]
) -> AsyncIterator[Finding]:
    """Yield the driver's problems; only publishing is refused for them."""
    routes = [route for route in postroom.routes if route.uses_broker and route.broker == name]
    is_configured = any(route in postroom.settings.routes for route in routes)
    sources = [consumer.source for consumer in consumers if consumer.broker == name]
    only_reads = bool(sources) and all(source.queue or source.stream for source in sources)
    publishes = is_configured or (bool(routes) and not only_reads)
    async for finding in diagnosed(f"broker {name}", with_defaults(postroom.brokers[name])):
        is_harmless = finding.refuses and not publishes
        yield replace(finding, refuses=False, severity="warning") if is_harmless else finding


async def _of_consumer(postroom: Postroom, consumer: Consumer) -> AsyncIterator[Finding]:
    consumer = await postroom.prepare(consumer)
    broker = resources_of(postroom).broker_for(consumer)
    try:
        consumer.check()
    except SettingsError as error:
        yield Finding(about=f"consumer {consumer.name}", problem=error.reason, refuses=True)
    if mismatch := await database_mismatch(consumer):
        yield mismatch
    runner_of(postroom).require_broker(consumer, broker)
    if broker is not None:
        async for finding in subscription(consumer, broker, postroom.settings.health.accept_losses):
            yield finding


async def require_startable(postroom: Postroom, consumers: Sequence[Consumer]) -> None:
    """Raise OperationError if a migration would leave no release that can run."""
    stores = [postroom.store, *(consumer.store for consumer in consumers)]
    is_upgrade = False
    for store in {store.location: store for store in stores}.values():
        with suppress(StoreError):  # it has no file yet, or the migration reports the error
            await resources_of(postroom).open_store(store, wait=False)
            is_upgrade |= await store.older_processes() is not None
    if not is_upgrade:
        return
    findings = start_findings(postroom, consumers)
    if refusals := [finding.sentence() async for finding in findings if finding.refuses]:
        raise OperationError(
            "the tables were not upgraded, because this release would refuse to start:\n"
            + "\n".join(f"- {refusal}" for refusal in refusals),
            fix="correct that, and try again; the older release can run meanwhile",
        )


async def store_findings(about: str, store: Store, alive: Sequence[str]) -> AsyncIterator[Finding]:
    """Yield the steps that the migration needs."""
    try:
        await store.pauses()
    except SchemaMismatch as error:
        yield Finding(about=about, problem=error.reason)
    if alive:
        yield Finding(
            about=about,
            problem=f"these older relays and workers are alive: {', '.join(alive)}",
            fix="stop them just before the migration, also those inside web processes",
            severity="note",
        )


def changed_defaults(postroom: Postroom, consumers: Sequence[Consumer]) -> Iterator[Finding]:
    """Yield each default that differs from that of 0.8, with whom it concerns."""

    def reads_alone(consumer: Consumer) -> bool:
        broker = postroom.brokers.get(consumer.broker or "")
        is_shared = broker and broker.name in {"nats", "redis"} and not broker.features.spreads_keys
        return bool(is_shared) and consumer.ordered

    def is_transactional(consumer: Consumer) -> bool:
        return any(consumer.handlers.transactional())

    def fails_at_once(consumer: Consumer) -> bool:
        return consumer.errors.get(Exception) == "dead"

    of_consumers: dict[tuple[str, str], Callable[[Consumer], bool]] = {
        ("a process runs one transactional handler at a time", "concurrency=8"): lambda each: (
            each.concurrency is None and is_transactional(each)
        ),
        _PARKS: lambda each: each.on_dead == "park" and each.mode != "broker",
        _RETRIES: lambda each: each.retry is DEFAULT_RETRY and not fails_at_once(each),
        ("a `django.tasks` task that raises is not retried", "`retry` in the backend's OPTIONS"): (
            lambda each: fails_at_once(each) and "task" in each.handlers.name_headers.values()
        ),
        ("a handler's puts get derived ids", "derive_ids=False"): lambda each: (
            each.derive_ids is None and each.broker is not None
        ),
        ("a failover that may have lost commits pauses it", 'on_failover="continue"'): (
            lambda each: each.on_failover == "check" and each.broker is not None
        ),
        ("one process reads, and the others stand by", "ordered=False"): reads_alone,
        (
            "no write of a handler commits on its own",
            "`with separate_commits():` around such a write",
        ): is_transactional,
    }
    of_routes: dict[tuple[str, str], Callable[[Route], bool]] = {
        _PARKS: lambda each: each.on_dead == "park" and not each.at_most_once,
        _RETRIES: lambda each: each.retry == DEFAULT_RETRY and not each.at_most_once,
        (
            "a message without a subscriber waits, and holds its key",
            "allow_no_subscribers=True to drop it",
        ): lambda each: not each.allow_no_subscribers,
    }
    routes = [route for route in postroom.routes if route.uses_broker]
    if not needs_broker(postroom.settings, postroom.brokers, consumers):
        routes = []
    for change, concerns in of_consumers.items():
        yield from _note("consumer", [each.name for each in consumers if concerns(each)], *change)
    for change, applies in of_routes.items():
        yield from _note("route", [each.name for each in routes if applies(each)], *change)


def _note(kind: str, names: Sequence[str], change: str, otherwise: str) -> Iterator[Finding]:
    if names:
        yield Finding(
            about=f"{kind}{'s' * (len(names) > 1)} {', '.join(names)}",
            problem=f"by default, now {change}",
            fix=f"if that does not suit, use {otherwise}; see CHANGELOG.md",
            severity="note",
        )
