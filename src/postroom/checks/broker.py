"""Checks of a broker: its limits, its retention and its queues."""

import math
import os
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from datetime import datetime, timedelta
from pathlib import Path

from postroom._internal.clock import span
from postroom._internal.store_clock import store_now
from postroom.broker import Broker, HasDeadLetters, HasTopology, QueueStatus, with_defaults
from postroom.checks.finding import CONSUMER_PATH, Finding
from postroom.checks.store import duplicate_risk
from postroom.consumer import Consumer
from postroom.consumer.derived import is_local
from postroom.drivers import file_of, implicit_brokers
from postroom.errors import BrokerUnavailable, ListingUnavailable, SettingsError
from postroom.message import Limits, made_at
from postroom.policies.route import DEFAULT_BROKER, Routes
from postroom.settings import Retention, Settings, resolve_sqlite_url
from postroom.store import Store

_MAX_SCANNED = 1000
"""RabbitMQ has to read all dead letters of a group to find the oldest."""
_HEADER_OVERHEAD = 4096
"""Bytes for a message's id, type and key, Postroom's own headers, and the broker's encoding."""


async def broker_retention(
    name: str,
    broker: Broker,
    topics: Collection[str],
    retention: Retention,
    pruned_before: datetime | None = None,
) -> Finding | None:
    """Compare how long handled ids are kept with how long the broker can deliver them again."""
    redeliverable = await with_defaults(broker).kept_for(sorted(topics)) if topics else None
    if redeliverable is None:
        return None
    if redeliverable <= retention.inbox:
        return _pruned_early(name, redeliverable, pruned_before)
    keeps = f"it keeps messages for {span(redeliverable)} and can deliver them again"
    fix = f'set inbox = "{span(redeliverable)}" under [retention]'
    if broker.features.retention_is_ttl:
        keeps = f"a message can wait there for its time to live of {span(redeliverable)}"
        fix += ", or lower the time to live"
    return Finding(
        about=f"broker {name}",
        problem=f"{keeps}, but ids of handled messages are kept for {span(retention.inbox)} (and "
        f"sent messages in the outbox for {span(retention.sent)}): an older duplicate takes effect "
        "a second time",
        fix=fix,
    )


async def unlimited_retention(
    name: str, broker: Broker, topics: Collection[str], retention: Retention
) -> Finding | None:
    """Warn of messages without an age limit, which do harm only after a rewind."""
    if not (topics and (unlimited := await with_defaults(broker).kept_forever(sorted(topics)))):
        return None
    return Finding(
        about=f"broker {name}",
        problem=f"it has no age limit for {', '.join(unlimited)}, so it can deliver messages again "
        f"for ever, but ids of handled messages are kept for {span(retention.inbox)}: if a group "
        "is rewound or loses its position, older messages take effect a second time",
        fix=f"let the broker delete messages after at most {span(retention.inbox)}, or never "
        "rewind a group further than that",
        severity="warning",
    )


def _pruned_early(name: str, redeliverable: timedelta, cutoff: datetime | None) -> Finding | None:
    """Only a warning, because the ids cannot be restored and the risk ends by itself."""
    now = store_now()
    if cutoff is None or cutoff + redeliverable <= now:
        return None
    return Finding(
        about=f"broker {name}",
        problem=f"it can deliver messages again for {span(redeliverable)}, but a prune has deleted "
        "younger ids of handled messages: their duplicates take effect a second time",
        fix=f"rewind no group for {span(cutoff + redeliverable - now)}, and prune with an inbox "
        f"age of at least {span(redeliverable)}",
        severity="warning",
    )


def missing_queues(
    broker: Broker, queues: Collection[QueueStatus], consumers: Collection[str]
) -> Iterator[Finding]:
    """Yield the consumers that have no queue in a broker where it must be created beforehand."""
    if not (isinstance(broker, HasTopology) and isinstance(broker, HasDeadLetters)):
        return
    for group in sorted({*consumers} - {queue.group for queue in queues}):
        if queue_name := _foreign_queue(broker, group):
            yield Finding(
                about=f"group {group}",
                problem=f"its queue {queue_name!r} does not exist, so it receives no messages",
                fix="have its owner create it, or correct the consumer's Source; if this service "
                "used to declare it, see docs/guides/existing-consumer.md",
                consumer=group.partition("@")[0],
            )
            continue
        yield Finding(
            about=f"group {group}",
            problem="it has no queue in the broker, so it receives no messages",
            fix="if the queue was deleted, its messages are lost, so follow "
            "docs/guides/runbook.md#postroomnosubscription; otherwise create it",
            command=("topology", CONSUMER_PATH, "--apply"),
            consumer=group.partition("@")[0],
        )


def _foreign_queue(broker: HasTopology, group: str) -> str | None:
    try:
        parts = broker.topology({group: ()})
    except ValueError:  # `topology` explains an invalid name
        return None
    return next((part.name for part in parts if part.foreign and part.kind == "queue"), None)


async def old_letters(
    broker: Broker, retention: Retention, pruned_before: datetime | None
) -> AsyncIterator[Finding]:
    """Yield the groups with a dead letter older than the inbox retention or a prune's cutoff."""
    if not isinstance(broker, HasDeadLetters):
        return
    now = store_now()
    max_letters = math.inf if broker.features.browses_dead_letters else _MAX_SCANNED
    for group in sorted(
        {queue.group for queue in await broker.queues() if 0 < queue.dead <= max_letters}
    ):
        try:
            oldest = await broker.dead_letters(group, limit=1)
        except BrokerUnavailable:
            continue  # a monitoring user may not read them; their count is reported anyway
        for letter in oldest:
            created_at = made_at(letter.message.id) or letter.died_at
            if risk := duplicate_risk(created_at, now, retention, pruned_before):
                yield Finding(
                    about=f"group {group}",
                    problem=f"its oldest dead letter is {risk}",
                    fix="inspect it before a replay",
                    command=("dead", "list", "--from", group),
                )


def missing_broker(settings: Settings, store: Store, broker: Broker) -> Finding | None:
    """Report that a database server has no default broker: each machine would use its own file."""
    if broker not in implicit_brokers or store.name in {"sqlite", "memory"}:
        return None
    url = resolve_sqlite_url(settings.broker, Path.cwd())
    return Finding(
        about="broker",
        problem="no broker is configured, and a database server has no default one",
        fix="set POSTROOM_BROKER, or `broker` in postroom.toml; if all processes run on one "
        f'machine, broker = "{url}" keeps the embedded broker and the messages in its file',
    )


def require_default_broker(settings: Settings, store: Store, broker: Broker) -> None:
    """Raise SettingsError for a `missing_broker`."""
    if finding := missing_broker(settings, store, broker):
        raise SettingsError(f"{finding.problem}; {finding.fix}")


def uses_default_broker(
    settings: Settings, consumers: Collection[Consumer] = (), routes_with_rows: Collection[str] = ()
) -> bool:
    """Return whether messages are expected in the default broker.

    Every application gets a catch-all route. Beside other routes or consumers, it counts only
    once it has rows.
    """
    routes = Routes(settings.routes)
    for route in routes:
        is_in_use = route in settings.routes or route.name in routes_with_rows
        if is_in_use and route.uses_broker and route.broker == DEFAULT_BROKER:
            return True
    if any(
        consumer.broker == DEFAULT_BROKER and not is_local(consumer.within(routes))
        for consumer in consumers
    ):
        return True
    return not (settings.routes or consumers)


def needs_broker(
    settings: Settings,
    brokers: Mapping[str, Broker],
    consumers: Collection[Consumer],
    routes_with_rows: Collection[str] = (),
) -> bool:
    """Return False for an application with only tasks and local routes, and no sign of a broker."""
    file = file_of(brokers[DEFAULT_BROKER])
    if len(brokers) > 1 or not settings.broker_is_implicit or file is None:
        return True
    # With another name, it was passed as an instance. `Path.exists` raises without access.
    if not settings.broker.endswith(f"/{file.name}") or os.access(file, os.F_OK):
        return True
    if routes_with_rows or Routes(settings.routes).external:
        return True
    return uses_default_broker(settings, consumers)


def external_broker(settings: Settings, brokers: Mapping[str, Broker]) -> Finding | None:
    """Report an external route whose configured broker is not Kafka."""
    for route in Routes(settings.routes).external:
        broker = brokers[route.broker]
        implicit = route.broker == DEFAULT_BROKER and settings.broker_is_implicit
        if not broker.features.external_routes and not implicit:
            return Finding(
                about=f"route {route.name}",
                problem=f"it is external, so Debezium publishes it to Kafka, but its broker is "
                f"{broker.name}",
                fix="give it the broker that Kafka Connect writes to, or remove `external`",
            )
    return None


def size_limit(name: str, broker: Broker, limits: Limits) -> Finding | None:
    """Report a payload limit that was raised above what the broker accepts."""
    accepted = broker.features.max_message_bytes
    if accepted is None or limits.max_payload_bytes <= max(accepted, Limits().max_payload_bytes):
        return None
    return Finding(
        about=f"broker {name}",
        problem=f"it accepts payloads up to {accepted} bytes, but limits.max_payload_bytes is "
        f"{limits.max_payload_bytes}: a larger message is committed and then dead",
        fix="raise max_message_bytes in the broker's URL, or lower limits.max_payload_bytes",
    )


async def server_size_limit(name: str, broker: Broker, limits: Limits) -> Finding | None:
    """Report a payload limit that, with the headers, exceeds the limit of the broker's server."""
    if (accepted := await with_defaults(broker).message_limit()) is None:
        return None
    room = accepted - min(limits.max_headers_bytes, accepted // 4) - _HEADER_OVERHEAD
    if limits.max_payload_bytes <= room:
        return None
    return Finding(
        about=f"broker {name}",
        problem=f"it accepts messages up to {accepted} bytes with their headers, but "
        f"limits.max_payload_bytes is {limits.max_payload_bytes}: a larger message is committed "
        "and then dead",
        fix=f"set max_payload_bytes = {room} under [limits], so that `put` refuses it",
    )


def unlisted(name: str, error: ListingUnavailable) -> Finding:
    """Return the note that this client may not list the queues, which most checks need."""
    return Finding(
        about=f"broker {name}",
        problem=f"its queues and their settings were not checked: {error.reason}",
        fix="relays and consumers do not need this access; run the check again with it",
        severity="note",
    )
