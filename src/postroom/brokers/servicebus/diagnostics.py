"""Find settings of a namespace and its entities that lose, delay or block messages.

For an existing entity, the consumer and `doctor` warn of a time to live, automatic deletion, a low
`MaxDeliveryCount` and a topic without `SupportOrdering`. For a route with `queue`, `topology` and
`doctor` check that the entity exists, and that a topic has a subscription. With such a route and no
consumer, `status` lists no subscriptions, and `doctor` checks them only if another route publishes
to Postroom's own topics.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any

from postroom._internal.clock import span
from postroom._internal.tasks import for_each
from postroom.broker import TopologyPart
from postroom.brokers.destinations import destination_part
from postroom.brokers.partitions import MOVE, mismatch
from postroom.brokers.servicebus.catalog import Catalog, Known
from postroom.brokers.servicebus.management import BASIC, Entity, Management
from postroom.brokers.servicebus.mapping import GROUP
from postroom.brokers.servicebus.names import ASK_OWNER, Source, check_entity
from postroom.brokers.servicebus.topology import (
    Builder,
    EntityOptions,
    beyond_basic,
    expression_of,
    is_unlimited,
    mark_of,
    partitions_of,
    plan,
    rule_for,
    wrong_kind,
    wrong_sessions,
)
from postroom.diagnostics import Problem
from postroom.errors import BrokerUnavailable, InvalidOperation, ListingUnavailable, SettingsError

_CREATE = "create it: postroom topology MODULE:CONSUMER --apply"
_QUICK = 3.0
"""Seconds that a consumer spends on checks before it subscribes."""
_FEW_DELIVERIES = 100
_SHORT_LOCK = timedelta(seconds=30)
_NEARLY_FULL = 0.8
_STANDARD_MESSAGE_BYTES = 256 * 1024
_PREMIUM_MESSAGE_KILOBYTES = 1024


class Diagnostics:
    """Checks only the entities that Postroom uses. Methods raise BrokerUnavailable."""

    def __init__(
        self, management: Management, catalog: Catalog, known: Known, options: EntityOptions
    ) -> None:
        """Does no I/O."""
        self._management = management
        self._catalog = catalog
        self._known = known
        self._options = options

    async def before_subscribing(self, group: str, sources: Sequence[Source]) -> list[Problem]:
        """Add missing topics to a group that Postroom created; return what loses messages.

        Never raises: a consumer works without the management API.
        """
        with suppress(BrokerUnavailable, SettingsError, TimeoutError):
            async with asyncio.timeout(_QUICK):
                found = await for_each(sources, self._inspect)
            missing = [s.topic for s, (it, _) in zip(sources, found, strict=True) if it is None]
            if missing and any(it is not None and mark_of(it) for it, _ in found):
                builder = Builder(self._management, self._options, strict=False)
                await builder.apply(plan(self._known.names, {group: missing}))
            # `subscribe` reports or creates what is missing.
            return [
                problem
                for source, (settings, problems) in zip(sources, found, strict=True)
                for problem in problems
                if settings is not None and (source.has_foreign_topic or not problem.advisory)
            ]
        return []

    async def check_group(self, sources: Sequence[Source]) -> list[Problem]:
        """Return the problems of a group's queues and subscriptions."""
        if await self._management.tier() == BASIC:
            sources = [one for one in sources if one.is_queue]  # `diagnose` reports the others
        return [one for _, some in await for_each(sources, self._inspect) for one in some]

    async def diagnose(self) -> list[Problem]:
        """Return the problems of the tier, and those that `check_group` does not cover."""
        names = await self._used()
        found: list[Problem] = []
        if await self._management.tier() == BASIC:
            topics = [name for name in names if not self._known.names.is_queue(name)]
            found += filter(None, [beyond_basic(topics, self._options)])
            names = [name for name in names if name not in topics]
        foreign = {source.topic for source in self._known.sources() if source.has_foreign_topic}
        names = [name for name in names if name not in foreign]
        for some in await for_each(names, self._check_entity):
            found += some
        unnamed = [
            one.source
            for one in await self._catalog.backlogs()
            if not self._known.sources(topic=one.source.topic, group=one.source.group)
        ]
        return list(dict.fromkeys(found + await self.check_group(unnamed)))

    async def require_delivery(self, source: Source) -> None:
        """Raise BrokerUnavailable if the topic would accept a replayed copy and then drop it.

        Raises InvalidOperation if others own the topic.
        """
        if source.is_queue:
            return
        if source.has_foreign_topic:
            raise InvalidOperation(
                f"a replay would publish to the topic {source.topic}, which others own, and its "
                "other subscribers would get the message again",
                fix="handle it by other means, then discard it; the modes direct and store-first "
                "keep dead letters in the inbox, from which they can be replayed",
            )
        with suppress(ListingUnavailable):
            if (settings := await self._management.subscription(source)) is None:
                return
            found = _no_messages(source, await self._management.rules(source))
            if _status(settings) in {"Disabled", "SendDisabled"}:
                found = next(_disabled(source, settings))
            if found is not None:
                raise BrokerUnavailable(f"nothing was replayed: {found.problem}; {found.fix}")

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:
        """Return the longest limited time to live of these topics, for their known groups."""

        async def lifetimes(name: str) -> list[timedelta]:
            if (entity := await self._entity(name)) is None:
                return []
            sources = [] if entity.is_queue else self._known.sources(topic=name)
            found = [one for one in await for_each(sources, self._management.subscription) if one]
            return [_lifetime(entity.settings, one) for one in found or [entity.settings]]

        found = [one for some in await for_each(topics, lifetimes) for one in some]
        return max((one for one in found if not is_unlimited(one)), default=None)

    async def message_limit(self) -> int | None:
        """Return the tier's limit or, in tier Premium, the lowest of the entities."""
        if (tier := await self._management.tier()) != "Premium":
            return None if tier is None else _STANDARD_MESSAGE_BYTES
        entities = await for_each(await self._used(), self._entity)
        limits = [one.settings.max_message_size_in_kilobytes for one in entities if one]
        return 1024 * min(filter(None, limits), default=_PREMIUM_MESSAGE_KILOBYTES)

    async def _used(self) -> list[str]:
        """Return the queues and topics that Postroom created, consumes or sends to."""
        names = [one.name for one in await self._catalog.topics() if mark_of(one)]
        names += [one.source.topic for one in await self._catalog.backlogs()]
        return sorted(({name.lower(): name for name in names} | self._known.topics).values())

    async def _entity(self, name: str) -> Entity | None:
        return await self._management.entity(name, is_queue=self._known.names.is_queue(name))

    async def _inspect(self, source: Source) -> tuple[Any, list[Problem]]:
        """Return the settings of a queue or subscription, None if it is missing, and problems."""
        missing = [
            Problem(
                problem=f"there is no {source}", fix=ASK_OWNER if source.is_foreign else _CREATE
            )
        ]
        foreign = source.has_foreign_topic
        entity = await self._management.entity(source.topic, is_queue=source.is_queue)
        if entity is None and foreign and not source.is_queue:
            missing = [Problem(problem=f"there is no topic {source.topic}", fix=ASK_OWNER)]
        if entity is None:
            return None, missing
        if mixed_up := wrong_kind(source.topic, entity, is_queue=source.is_queue, foreign=foreign):
            return None, [mixed_up]
        if source.is_queue:
            settings, found = entity.settings, list(self._competing(source, entity.settings))
        elif (settings := await self._management.subscription(source)) is None:
            return None, missing
        else:
            found = list(_filters(source, await self._management.rules(source)))
        found += filter(None, [wrong_sessions(source, settings, sessions=self._options.sessions)])
        found += _disabled(source, settings)
        found += _losses(source, settings, _lifetime(entity.settings, settings))
        found += self._redeliveries(source, settings)
        if self._options.sessions or foreign:  # otherwise the order was given up
            found += _unordered(source.topic, entity)
        self._known.delivery_limits[source] = settings.max_delivery_count
        current, wanted = partitions_of(entity.settings), self._options.partitions
        if self._options.sessions and current != wanted and not foreign:
            found.append(
                Problem(problem=mismatch(source.topic, current, wanted), fix=MOVE, advisory=True)
            )
        if entity.settings.enable_partitioning:
            found.append(
                Problem(
                    problem=f"{source} is partitioned, so a list or replay of its dead letters "
                    "may miss some",
                    fix="repeat a replay until `postroom status` counts none, or use an entity "
                    "without partitioning",
                    advisory=True,
                )
            )
        return settings, found

    def _competing(self, source: Source, settings: Any) -> Iterator[Problem]:
        groups = {one.group for one in self._known.sources(topic=source.topic)} | {source.group}
        mark = mark_of(settings)
        if len(groups) > 1:
            yield Problem(
                problem=f"the groups {' and '.join(sorted(groups))} compete for {source}, so each "
                "gets only some of its messages",
                fix="use a topic, or give each group its own queue",
            )
        elif mark and mark.group not in {None, source.group}:
            yield Problem(
                problem=f"{source} was created for the group {mark.group}; if that still runs, "
                f"{source.group} gets only some of the messages",
                fix="use a topic for several groups; after a rename, clear its user metadata",
                advisory=True,
            )

    def _redeliveries(self, source: Source, settings: Any) -> Iterator[Problem]:
        wanted = self._options.deliveries
        if settings.max_delivery_count < min(_FEW_DELIVERIES, wanted):
            yield Problem(
                problem=f"{source} dead-letters a message after {settings.max_delivery_count} "
                "deliveries, which restarts and lost locks use up even if no handler fails",
                fix=f"set its MaxDeliveryCount to {wanted}; Postroom counts the attempts",
                advisory=True,
            )
        lock = settings.lock_duration
        if lock < _SHORT_LOCK and lock != self._options.lock_duration:
            yield Problem(
                problem=f"{source} locks for only {span(lock)}, so a short pause of a consumer "
                "causes redeliveries",
                fix="set its LockDuration to 1 minute",
                advisory=True,
            )

    async def _check_entity(self, name: str) -> list[Problem]:
        """Check a queue or topic as the target of messages."""
        is_queue = self._known.names.is_queue(name)
        what = f"{'queue' if is_queue else 'topic'} {name}"
        consumed = bool(self._known.sources(topic=name))  # then `check_group` reports these two
        if (entity := await self._entity(name)) is None:
            problem = f"there is no {what}, so messages for it wait in the outbox"
            return [] if consumed else [Problem(problem=problem, fix=_CREATE, advisory=True)]
        if entity.is_queue != is_queue and (consumed or is_queue):
            mixed_up = wrong_kind(name, entity, is_queue=is_queue)
            return [mixed_up] if mixed_up and not consumed else []
        what = f"{'queue' if entity.is_queue else 'topic'} {name}"
        found = await self._check_size(what, name, entity)
        if not is_queue:  # a sender need not know that it is a queue
            found += [*_disabled(what, entity.settings), *_auto_delete(what, entity.settings)]
        if not entity.is_queue:
            found += await self._check_subscribers(name)
        return found

    async def _check_size(self, what: str, name: str, entity: Entity) -> list[Problem]:
        async def size(sdk: Any) -> int:
            queue, topic = sdk.get_queue_runtime_properties, sdk.get_topic_runtime_properties
            return int((await (queue if entity.is_queue else topic)(name)).size_in_bytes or 0)

        used, most = await self._management.get(what, size), entity.settings.max_size_in_megabytes
        if not (used and most) or (share := used / (most * 2**20)) < _NEARLY_FULL:
            return []
        return [
            Problem(
                problem=f"{what} uses {share:.0%} of its {most} MB, and refuses messages when full",
                fix="consume its backlog, discard dead letters, delete unused subscriptions, or "
                "raise its maximum size",
            )
        ]

    async def _check_subscribers(self, topic: str) -> list[Problem]:
        listed = await self._management.subscriptions(topic)
        if not listed:
            problem = f"topic {topic} has no subscriptions, so it confirms and drops every message"
            fix = "create one: postroom topology MODULE:CONSUMER --apply; or delete the topic, so "
            return [Problem(problem=problem, fix=fix + "that messages wait in the outbox")]
        ours = {
            one.name
            for one in listed
            if mark_of(one) is not None or one.name.lower() in self._known.groups
        }
        if not ours or len(listed) == 1:
            return []
        # Postroom's own consumers ignore other groups' replays.
        others = [Source(topic, one.name, is_queue=False) for one in listed if one.name not in ours]
        return [
            Problem(
                problem=f"{source} also receives the replayed dead letters of "
                f"{', '.join(sorted(ours))}, as new messages",
                fix=f"add this condition to its rules: NOT EXISTS([{GROUP}])",
                advisory=True,
            )
            for source, rules in zip(
                others, await for_each(others, self._management.rules), strict=True
            )
            if any(GROUP not in (text or "") for text in _matching(rules))
        ]


def without_sessions(source: Source) -> Problem:
    """Return the limit of a foreign source that is read without sessions."""
    return Problem(
        problem=f"{source} is read without sessions, so a key's messages can be reordered between "
        "processes, and after a crash or a lost lock",
        fix="if their order matters, set the consumer's version_from, or ask for sessions",
        advisory=True,
    )


def _matching(rules: Iterable[Any]) -> list[str | None]:
    """Return the expressions of the rules that can match a message."""
    return [text for text in map(expression_of, rules) if text not in {"1=0", "1>1", "false"}]


def _no_messages(source: Source, rules: Sequence[Any]) -> Problem | None:
    if _matching(rules):
        return None
    return Problem(
        problem=f"{source} has {'only false filters' if rules else 'no rule'}, so it receives "
        "nothing",
        fix=f"add the SQL rule {rule_for(source.subscription)}",
    )


def _filters(source: Source, rules: Sequence[Any]) -> Iterator[Problem]:
    complete = {"1=1", "true", "".join(rule_for(source.subscription).split()).lower()}
    if nothing := _no_messages(source, rules):
        yield nothing
    elif complete.isdisjoint(_matching(rules)) and not source.is_foreign:
        yield Problem(
            problem=f"{source} has filters ({', '.join(one.name for one in rules)}) that may drop "
            "messages, including replayed dead letters",
            fix="unless that is intended, replace them with the SQL rule "
            + rule_for(source.subscription),
            advisory=True,
        )


def _status(settings: Any) -> str:
    return str(getattr(settings.status, "value", settings.status))


def _disabled(what: object, settings: Any) -> Iterator[Problem]:
    if (status := _status(settings)).endswith("Disabled"):
        yield Problem(problem=f"{what} has the status {status}", fix="set its status to Active")


def _unordered(name: str, entity: Entity) -> Iterator[Problem]:
    if not (entity.is_queue or entity.settings.support_ordering):
        yield Problem(
            problem=f"topic {name} may forward a key's messages to its subscriptions out of order",
            fix="if the order matters, turn on its SupportOrdering",
            advisory=True,
        )


def _auto_delete(what: object, settings: Any) -> Iterator[Problem]:
    if not is_unlimited(settings.auto_delete_on_idle):
        yield Problem(
            problem=f"{what} is deleted with its messages after "
            f"{span(settings.auto_delete_on_idle)} without use",
            fix="turn off its AutoDeleteOnIdle",
        )


def _losses(source: Source, settings: Any, lifetime: timedelta) -> Iterator[Problem]:
    for problem in _auto_delete(source, settings):
        yield replace(problem, advisory=source.is_foreign)
    if settings.forward_to:
        yield Problem(
            problem=f"{source} forwards its messages to {settings.forward_to}, so no consumer can "
            "receive from it",
            fix="remove its ForwardTo, or consume from that entity",
        )
    if settings.forward_dead_lettered_messages_to:
        yield Problem(
            problem=f"{source} forwards its dead letters to "
            f"{settings.forward_dead_lettered_messages_to}, where Postroom does not see them",
            fix="unless that is intended, remove its ForwardDeadLetteredMessagesTo",
            advisory=True,
        )
    if not (is_unlimited(lifetime) or settings.dead_lettering_on_message_expiration):
        yield Problem(
            problem=f"{source} silently deletes a message that waits for {span(lifetime)}",
            fix="turn on its DeadLetteringOnMessageExpiration, or remove the time to live",
            advisory=source.is_foreign,
        )


def _lifetime(*settings: Any) -> timedelta:
    """Return the time to live that applies: the lower of a topic's and its subscription's."""
    return min(one.default_message_time_to_live or timedelta.max for one in settings)


async def inspect_destination(management: Management, name: str) -> TopologyPart:
    """Describe the queue or topic that a route names. Raises BrokerUnavailable."""
    part = destination_part("queue", name)
    try:
        entity = await management.entity(check_entity(name), is_queue=True)
        if entity is None:
            return replace(part, state="missing")
        if entity.is_queue:
            return replace(part, state="found")
        subscriptions = await management.subscriptions(name)
    except ListingUnavailable:
        return part
    except ValueError as error:
        return replace(part, state="missing", warning=str(error))
    warning = (
        f"topic {name} has no subscriptions, so it confirms and drops every message; ask its owner "
        "to add one"
    )
    if subscriptions:
        uses_order = any(one.requires_session for one in subscriptions)
        unordered = next(_unordered(name, entity), None) if uses_order else None
        warning = f"{unordered.problem}; {unordered.fix}" if unordered else ""
    return replace(part, kind="topic", state="found", warning=warning)
