"""Describe and create the queues, topics, subscriptions and rules that groups need."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from postroom._internal.clock import check_span, span
from postroom._internal.tasks import for_each
from postroom.broker import Move, TopologyPart
from postroom.brokers.partitions import check_partitions, unfinished
from postroom.brokers.servicebus.management import BASIC, Entity, Management
from postroom.brokers.servicebus.mapping import GROUP
from postroom.brokers.servicebus.names import ASK_OWNER, Names, Source
from postroom.diagnostics import Problem
from postroom.errors import SettingsError

RULE = "postroom-group"
_MAX_DELIVERIES = 1000
"""Postroom counts attempts itself, while restarts and lost locks raise the service's count."""
_DEFAULT_RULE = "$Default"
_DEFAULT_LOCK = timedelta(minutes=1)
_DEFAULT_WINDOW = timedelta(minutes=10)
_EMULATOR_DELIVERIES, _EMULATOR_WINDOW, _EMULATOR_LIFETIME = 10, timedelta(minutes=5), "1h"
"""The most that Microsoft's emulator allows. Its time to live applies without being asked for."""
_PARTITIONS = re.compile(r"\Apostroom-partitions=([1-9][0-9]?)(?: |\Z)")
"""Precedes the other user metadata of a queue or topic."""
_MARK = re.compile(r"postroom topic=(\S+)(?: group=(.+))?", re.DOTALL)


@dataclass(frozen=True, slots=True, kw_only=True)
class EntityOptions:
    """The options for new entities; None where none was given."""

    sessions: bool
    partitions: int | None
    lock_duration: timedelta | None
    duplicate_window: timedelta | None
    time_to_live: timedelta | None
    emulator_limits: bool = False

    @property
    def deliveries(self) -> int:
        """The delivery limit of new queues and subscriptions."""
        return _EMULATOR_DELIVERIES if self.emulator_limits else _MAX_DELIVERIES

    @property
    def window(self) -> timedelta:
        """The duplicate detection of new queues and topics."""
        default = _EMULATOR_WINDOW if self.emulator_limits else _DEFAULT_WINDOW
        return self.duplicate_window or default

    def __post_init__(self) -> None:
        """Raise ValueError for a value that is out of range."""
        check_partitions(self.partitions)
        if self.partitions is not None and not self.sessions:
            raise ValueError("partitions are sessions: remove partitions or sessions=false")
        for name, most in (
            ("lock_duration", timedelta(minutes=5)),
            ("duplicate_window", timedelta(days=7)),
            ("time_to_live", timedelta(days=3650)),
        ):
            if (value := getattr(self, name)) is not None:
                check_span(name, value, least=timedelta(seconds=1), most=most)


@dataclass(frozen=True, slots=True)
class Mark:
    """Says that Postroom created an entity, in its user metadata. The service lowercases names."""

    topic: str
    group: str | None = None

    def __str__(self) -> str:
        """Return the user metadata."""
        return f"postroom topic={self.topic}" + (f" group={self.group}" if self.group else "")


def mark_of(settings: Any) -> Mark | None:
    """Return the mark in the SDK's properties of an entity; None if Postroom did not create it."""
    found = _MARK.fullmatch(_with_partitions(settings.user_metadata, None))
    return None if found is None else Mark(found[1], found[2])


def partitions_of(settings: Any) -> int | None:
    """Return the number of partitions in the SDK's properties of a queue or topic."""
    match = _PARTITIONS.match(settings.user_metadata or "")
    return None if match is None else int(match[1])


def _with_partitions(metadata: str | None, partitions: int | None) -> str:
    rest = _PARTITIONS.sub("", metadata or "")
    return rest if partitions is None else f"postroom-partitions={partitions} {rest}"


def rule_for(subscription: str) -> str:
    """Return the SQL filter that keeps out other groups' replayed dead letters."""
    return f"NOT EXISTS([{GROUP}]) OR [{GROUP}] = '{subscription}'"


def expression_of(rule: Any) -> str | None:
    """Return a rule's SQL filter in lower case and without spaces; None for other filters."""
    text = getattr(rule.filter, "sql_expression", None)
    return None if text is None else "".join(text.split()).lower()


@dataclass(frozen=True, slots=True)
class Planned:
    """A queue or topic, and the groups that receive from it."""

    name: str
    is_queue: bool
    sources: list[Source]

    @property
    def is_foreign(self) -> bool:
        """Whether others own it."""
        return any(source.has_foreign_topic for source in self.sources)

    def __str__(self) -> str:
        """Describe it for errors."""
        return f"{'queue' if self.is_queue else 'topic'} {self.name}"


def plan(
    names: Names, groups: Mapping[str, Sequence[str]], queues: Sequence[str] = ()
) -> list[Planned]:
    """Return the entities of these groups, and these queues. Raises ValueError."""
    found: dict[str, Planned] = {}
    for group, topics in groups.items():
        for topic in {topic.lower(): topic for topic in names.topics(topics, group)}.values():
            source = names.source(topic, group)
            one = found.setdefault(topic.lower(), Planned(topic, source.is_queue, []))
            for other in one.sources:
                if source.is_queue:
                    raise ValueError(
                        f"the groups {other.group} and {group} would compete for the messages of "
                        f"queue {topic}: use a topic, or give each group its own queue"
                    )
                if other.group.lower() == group.lower():
                    raise ValueError(
                        f"the groups {other.group} and {group} would share one subscription, "
                        "because Service Bus ignores case: rename one"
                    )
            one.sources.append(source)
    for queue in queues:
        if not names.given.is_foreign(queue):
            found.setdefault(queue.lower(), Planned(queue, is_queue=True, sources=[]))
    return list(found.values())


def parts(planned: Sequence[Planned], options: EntityOptions) -> Iterator[TopologyPart]:
    """Describe the entities and their settings."""
    longest = _EMULATOR_LIFETIME if options.emulator_limits else "unlimited"
    lifetime = span(options.time_to_live) if options.time_to_live else longest
    sending = f"time to live {lifetime}, duplicate detection {span(options.window)}"
    if options.partitions is not None:
        sending += f", user metadata postroom-partitions={options.partitions}"
    receiving = (
        f"{'sessions' if options.sessions else 'no sessions'}, "
        f"lock {span(options.lock_duration or _DEFAULT_LOCK)}, "
        f"{options.deliveries} deliveries, dead-letters expired messages"
    )
    for one in planned:
        kind = "queue" if one.is_queue else "topic"
        if one.is_foreign:
            yield TopologyPart(kind=kind, name=one.name, detail="", foreign=True)
        elif one.is_queue:
            basic = "" if options.sessions or options.duplicate_window else " (not in tier Basic)"
            yield TopologyPart(kind=kind, name=one.name, detail=f"{sending}{basic}, {receiving}")
        else:
            yield TopologyPart(kind=kind, name=one.name, detail=f"ordered, {sending}")
        for source in () if one.is_queue else one.sources:
            path = _path(one, source)
            if source.is_foreign:
                yield TopologyPart(kind="subscription", name=path, detail="", foreign=True)
                continue
            yield TopologyPart(kind="subscription", name=path, detail=receiving)
            yield TopologyPart(
                kind="rule", name=f"{path}/rules/{RULE}", detail=rule_for(source.subscription)
            )


def _path(target: Planned, source: Source) -> str:
    return f"{target.name}/subscriptions/{source.subscription}"


async def inspect(
    management: Management, target: Planned, options: EntityOptions
) -> list[TopologyPart]:
    """Return the parts of one queue or topic with their state. Raises BrokerUnavailable."""
    existing, with_other_rules = set(), set()
    entity = await management.entity(target.name, is_queue=target.is_queue)
    if entity is not None and entity.is_queue == target.is_queue:
        existing.add(target.name)
        for source in () if target.is_queue else target.sources:
            if (settings := await management.subscription(source)) is None:
                continue
            path = _path(target, source)
            rules = {rule.name for rule in await management.rules(source)}
            existing |= {path, *(f"{path}/rules/{name}" for name in rules)}
            if RULE not in rules and (mark_of(settings) is None or rules != {_DEFAULT_RULE}):
                with_other_rules.add(f"{path}/rules/{RULE}")  # so it would not be added
    return [
        replace(part, state="found" if part.name in existing else "missing")
        for part in parts([target], options)
        if part.name not in with_other_rules
    ]


def wrong_kind(
    name: str, entity: Entity, *, is_queue: bool, foreign: bool = False
) -> Problem | None:
    """Report a queue that is used as a topic, or the reverse."""
    if entity.is_queue == is_queue:
        return None
    if foreign:
        kind, field = ("queue", "queue") if entity.is_queue else ("topic", "topics")
        return Problem(problem=f"{name} is a {kind}", fix=f"name it in Source({field}=...)")
    if entity.is_queue:
        return Problem(
            problem=f"{name} is a queue, but the option queues does not list it",
            fix=f"add the option queues={name}",
        )
    return Problem(
        problem=f"{name} is a topic, but the option queues lists it",
        fix="remove it from the option queues",
    )


def wrong_sessions(what: object, settings: Any, *, sessions: bool) -> Problem | None:
    """Report a queue or subscription that contradicts the option `sessions`."""
    if bool(settings.requires_session) == sessions:
        return None
    if sessions:
        alternative = ", or delete it and create it again" if mark_of(settings) else ""
        return Problem(
            problem=f"{what} does not use sessions",
            fix=f"add the option sessions=false, which gives up the order per key{alternative}",
        )
    return Problem(problem=f"{what} requires sessions", fix="remove the option sessions=false")


def beyond_basic(topics: Sequence[str], options: EntityOptions) -> Problem | None:
    """Report what tier Basic lacks; `topics` are the ones that are not queues."""
    needs = [
        (topics, "topics", f"add the option queues={','.join(topics)}"),
        (options.sessions, "sessions", "add the option sessions=false (no order per key)"),
        (options.duplicate_window, "duplicate detection", "remove the option duplicate_window"),
    ]
    if not (lacking := [(what, fix) for needed, what, fix in needs if needed]):
        return None
    return Problem(
        problem=f"the namespace has tier Basic, which has no {' or '.join(x for x, _ in lacking)}",
        fix=f"upgrade it to Standard, or {' and '.join(fix for _, fix in lacking)}",
    )


class Builder:
    """Creates missing entities. Several processes may do so at the same time."""

    def __init__(self, management: Management, options: EntityOptions, *, strict: bool) -> None:
        """With `strict`, existing entities must have the given durations, and are moved."""
        self._management = management
        self._options = options
        self._strict = strict
        self._basic = False

    async def apply(self, planned: Sequence[Planned]) -> None:
        """Check all existing entities, then create the others. Raises SettingsError."""
        self._management.forget_denials()
        self._basic = await self._management.tier() == BASIC
        if self._basic:
            _refuse(beyond_basic([one.name for one in planned if not one.is_queue], self._options))
        missing = await for_each(planned, self._missing)
        if self._strict:
            moving = await self._moving(planned)
            await for_each(moving, lambda pair: self._require_finished(*pair))
            await for_each(moving, lambda pair: self._move(*pair))
        await for_each(zip(planned, missing, strict=True), lambda pair: self._create(*pair))

    async def moves(self, planned: Sequence[Planned]) -> list[Move]:
        """Return the groups whose queues or topics have another number of partitions."""
        moves = [
            Move(source.group, partitions_of(entity.settings), self._options.partitions)
            for target, entity in await self._moving(planned)
            for source in target.sources
        ]
        return list(dict.fromkeys(moves))

    async def _moving(self, planned: Sequence[Planned]) -> list[tuple[Planned, Entity]]:
        targets = [
            target
            for target in planned
            if target.sources and self._options.sessions and not target.is_foreign
        ]
        entities = await for_each(
            targets, lambda target: self._management.entity(target.name, is_queue=target.is_queue)
        )
        return [
            (target, entity)
            for target, entity in zip(targets, entities, strict=True)
            if entity is not None and partitions_of(entity.settings) != self._options.partitions
        ]

    async def _require_finished(self, target: Planned, entity: Entity) -> None:
        """Raise SettingsError unless all groups that use the sessions are named and finished."""
        current, wanted = partitions_of(entity.settings), self._options.partitions
        named = {source.subscription.lower() for source in target.sources}
        for other in [] if target.is_queue else await self._management.subscriptions(target.name):
            if other.requires_session and other.name.lower() not in named:
                raise SettingsError(
                    f"cannot move {Move(target.sources[0].group, current, wanted)} without "
                    f"{other.name}, which also subscribes to {target}: correct the URL, or name "
                    "all groups of the topic in one command"
                )
        for source in target.sources:
            if count := await self._management.active_messages(source):
                raise SettingsError(unfinished(source.group, count, current, wanted))

    async def _move(self, target: Planned, entity: Entity) -> None:
        settings = entity.settings
        settings.user_metadata = _with_partitions(settings.user_metadata, self._options.partitions)
        await self._management.update(target, entity)

    async def _missing(self, one: Planned) -> list[Planned | Source]:
        missing: list[Planned | Source] = []
        if await self._entity(one) is None:
            missing += [one, *one.sources]
        elif not one.is_queue:
            found = await for_each(one.sources, self._subscription)
            missing += [source for source, it in zip(one.sources, found, strict=True) if it is None]
        for part in missing:
            if part.is_foreign:
                raise SettingsError(f"there is no {part}: {ASK_OWNER}")
        return missing

    async def _entity(self, one: Planned) -> Entity | None:
        """Return the queue or topic if it exists. Raises SettingsError if it is unsuitable."""
        entity = await self._management.entity(one.name, is_queue=one.is_queue)
        if entity is not None:
            _refuse(wrong_kind(one.name, entity, is_queue=one.is_queue, foreign=one.is_foreign))
            settings = entity.settings
            window = settings.duplicate_detection_history_time_window
            detects = settings.requires_duplicate_detection
            self._compare(one, "duplicate_window", window if detects else None)
            self._compare(one, "time_to_live", settings.default_message_time_to_live)
            if one.is_queue:
                self._check_receiving(one, settings)
        return entity

    async def _subscription(self, source: Source) -> Any:
        """Return the subscription if it exists. Raises SettingsError if it is unsuitable."""
        if (settings := await self._management.subscription(source)) is not None:
            self._check_receiving(source, settings)
        return settings

    def _check_receiving(self, what: Planned | Source, settings: Any) -> None:
        _refuse(wrong_sessions(what, settings, sessions=self._options.sessions))
        self._compare(what, "lock_duration", settings.lock_duration)

    def _compare(self, what: Planned | Source, option: str, found: timedelta | None) -> None:
        given = getattr(self._options, option)
        if self._strict and not what.is_foreign and given not in {None, found}:
            value = "none" if found is None or is_unlimited(found) else span(found)
            raise SettingsError(
                f"the option {option} is {span(given)}, but the existing {what} has {value}: "
                "change it with Azure's tools, or remove the option"
            )

    async def _create(self, one: Planned, missing: Sequence[Planned | Source]) -> None:
        if one in missing:
            await self._create_entity(one)
        if not one.is_queue:
            # The topic drops messages until it has its subscriptions, so the rules come last.
            await for_each((s for s in one.sources if s in missing), self._create_subscription)
            own = [source for source in one.sources if not source.is_foreign]
            await for_each(own, self._finish_rules)

    async def _create_entity(self, one: Planned) -> None:
        settings: dict[str, Any] = {"default_message_time_to_live": self._options.time_to_live}
        if not self._basic:
            settings["requires_duplicate_detection"] = True
            settings["duplicate_detection_history_time_window"] = self._options.window
        if one.is_queue:
            settings |= self._receiving(Mark(one.name, *(each.group for each in one.sources)))
        else:
            settings |= {"support_ordering": True, "user_metadata": str(Mark(one.name))}
        settings["user_metadata"] = _with_partitions(
            settings["user_metadata"], self._options.partitions
        )
        await self._management.create(
            one,
            lambda sdk: (
                sdk.create_queue(one.name, **settings)
                if one.is_queue
                else sdk.create_topic(one.name, **settings)
            ),
            lambda: self._entity(one),
        )

    async def _create_subscription(self, source: Source) -> None:
        settings = self._receiving(Mark(source.topic, source.group))
        await self._management.create(
            source,
            lambda sdk: sdk.create_subscription(source.topic, source.subscription, **settings),
            lambda: self._subscription(source),
        )

    def _receiving(self, mark: Mark) -> dict[str, Any]:
        return {
            "requires_session": self._options.sessions,
            "lock_duration": self._options.lock_duration or _DEFAULT_LOCK,
            "max_delivery_count": self._options.deliveries,
            "dead_lettering_on_message_expiration": True,
            "user_metadata": str(mark),
        }

    async def _finish_rules(self, source: Source) -> None:
        """Replace the initial rule of Postroom's own subscription, unless someone changed rules."""
        management = self._management
        rules = {one.name: expression_of(one) for one in await management.rules(source)}
        if rules.get(_DEFAULT_RULE) != "1=1" or rules.keys() - {_DEFAULT_RULE, RULE}:
            return
        settings = await management.subscription(source)
        if settings is None or mark_of(settings) is None:
            return
        # In this order, no message is missed. One that matches both rules is delivered once.
        await management.add_rule(source, RULE, rule_for(source.subscription))
        await management.delete(
            f"rule {_DEFAULT_RULE} of {source}",
            lambda sdk: sdk.delete_rule(source.topic, source.subscription, _DEFAULT_RULE),
        )


def is_unlimited(duration: timedelta | None) -> bool:
    """Return whether a duration means "never", for which the service uses 29,000 years."""
    return duration is None or duration > timedelta(days=36_500)


def _refuse(found: Problem | None) -> None:
    if found is not None:
        raise SettingsError(f"{found.problem}: {found.fix}")
