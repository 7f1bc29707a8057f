"""Find the entities that Postroom uses in a namespace, which others may share, and their counts."""

import asyncio
import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from postroom._internal.tasks import for_each
from postroom.broker import QueueStatus
from postroom.brokers.servicebus.management import BASIC, Management
from postroom.brokers.servicebus.names import Names, Source, check_entity, subscription_of
from postroom.brokers.servicebus.topology import Mark, mark_of
from postroom.errors import InvalidOperation

_RESCAN_AFTER = 300.0
"""Seconds for which a topic without Postroom's subscriptions is skipped: requests cost credits."""


class Known:
    """The groups and topics that this client was told about, by their names in lower case."""

    def __init__(self, names: Names) -> None:
        """Start with the option `queues`."""
        self.names = names
        self.groups: dict[str, str] = {}
        self.topics = {queue.lower(): queue for queue in names.queues}
        self._sources: dict[tuple[str, str], Source] = {}
        self.has_destinations = False
        self.delivery_limits: dict[Source, int] = {}
        """The `MaxDeliveryCount` of each source whose settings have been read."""

    @property
    def only_destinations(self) -> bool:
        """Whether the client is only known to publish to entities that others own."""
        return self.has_destinations and not (self.groups or self.topics)

    def add_groups(self, groups: Iterable[str]) -> None:
        """Add groups whose topics are unknown."""
        for group in groups:
            self.groups.setdefault(group.lower(), group)

    def add(self, topics: Iterable[str], group: str | None) -> None:
        """Add topics, and the group that consumes them. Invalid names cannot exist."""
        for topic in topics if group is None else self.names.topics(topics, group):
            with suppress(ValueError):
                self.topics[topic.lower()] = check_entity(topic)
                if group is not None:
                    self._sources[topic.lower(), group.lower()] = self.names.source(topic, group)
                    self.groups[group.lower()] = group

    def sources(self, *, topic: str | None = None, group: str | None = None) -> list[Source]:
        """Return the sources of a topic, of a group, or of both."""
        return [
            source
            for (its_topic, its_group), source in self._sources.items()
            if (topic is None or topic.lower() == its_topic)
            and (group is None or group.lower() == its_group)
        ]


@dataclass(frozen=True, slots=True)
class SourceCounts:
    """An existing queue or subscription, and its counts."""

    source: Source
    status: QueueStatus
    """Locked messages count as ready: the service reports no locks, receivers or ages."""
    certain: bool
    """False if only its name suggests that it belongs to the group."""


@dataclass(frozen=True, slots=True)
class _Scan:
    """The subscriptions that a topic had, with their marks."""

    at: float
    created: dict[str, object]
    marks: dict[str, Mark | None]


class Catalog:
    """Lists the named queues, and subscriptions that are marked or known."""

    def __init__(self, management: Management, known: Known) -> None:
        """Does no I/O."""
        self._management = management
        self._known = known
        self._scans: dict[str, _Scan] = {}

    async def backlogs(self) -> list[SourceCounts]:
        """Return all queues and subscriptions of Postroom, by group and topic."""
        found = await for_each(await self.topics(), self._subscriptions)
        found += await for_each(self._known.names.all_queues, self._queue)
        unique = {one.source: one for some in found for one in some}
        return sorted(unique.values(), key=lambda one: (one.source.group, one.source.topic))

    async def topics(self) -> list[Any]:
        """Return the SDK's `TopicProperties` of all topics that may concern this client."""
        if self._known.only_destinations or await self._management.tier() == BASIC:
            return []
        return await self._management.list_of("the list of topics", lambda sdk: sdk.list_topics())

    async def sources(self, group: str | None) -> list[Source]:
        """Return the sources of a group, or of all.

        If the group's topics are known, only those count: another application may use its name.
        """
        if group is not None and (known := self._known.sources(group=group)):
            return known
        return [one.source for one in await self._of_group(group)]

    async def drop(self, group: str, topics: Sequence[str] | None) -> int:
        """Delete a group's subscriptions; return how many messages they held."""
        if topics is not None:
            sources = self._known.names.sources(topics, group)
        else:
            found = await self._of_group(group)
            if doubtful := [one.source.topic for one in found if not one.certain]:
                raise InvalidOperation(
                    f"Postroom did not create the subscription {group} of {', '.join(doubtful)}, "
                    "so it may belong to another application",
                    fix="name the topics whose subscription is to be deleted",
                )
            sources = [one.source for one in found]
        if foreign := [source for source in sources if source.is_foreign]:
            raise InvalidOperation(
                f"Postroom did not create the {foreign[0]}, and does not delete it",
                fix="stop the consumer, and leave the rest to its owner",
            )
        return sum(await for_each((one for one in sources if not one.is_queue), self._delete))

    async def _delete(self, source: Source) -> int:
        topic, name = source.topic, source.subscription
        counts = await self._management.get(
            source, lambda sdk: sdk.get_subscription_runtime_properties(topic, name)
        )
        await self._management.delete(source, lambda sdk: sdk.delete_subscription(topic, name))
        return 0 if counts is None else counts.total_message_count or 0

    async def _of_group(self, group: str | None) -> list[SourceCounts]:
        if group is None:
            return await self.backlogs()
        self._known.add_groups([group])
        return [one for one in await self.backlogs() if one.source.group.lower() == group.lower()]

    async def _queue(self, name: str) -> list[SourceCounts]:
        """Return a queue under its consumer's group or, if that is unknown, under its own name."""
        entity = await self._management.entity(name, is_queue=True)
        if entity is None or not entity.is_queue:
            return []
        counts = await self._management.get(
            f"queue {name}", lambda sdk: sdk.get_queue_runtime_properties(name)
        )
        mark = mark_of(entity.settings)
        source = Source(name, (mark and mark.group) or name, is_queue=True)
        source = next(iter(self._known.sources(topic=name)), source)
        return [] if counts is None else [_backlog(source, counts, certain=True)]

    async def _subscriptions(self, topic: Any) -> list[SourceCounts]:
        name, now = topic.name.lower(), asyncio.get_running_loop().time()
        mark = mark_of(topic)
        spelled = self._known.topics.get(name) or (mark and mark.topic)
        scan = self._scans.get(name, _Scan(-math.inf, {}, {}))
        used = spelled or any(self._source(name, *each) for each in scan.marks.items())
        if not used and now - scan.at < _RESCAN_AFTER:
            return []
        listed = await self._management.list_of(
            f"the subscriptions of topic {name}",
            lambda sdk: sdk.list_subscriptions_runtime_properties(name),
        )
        created: dict[str, object] = {one.name: one.created_at_utc for one in listed}
        marks = scan.marks
        if created != scan.created:
            marks = {one.name: mark_of(one) for one in await self._management.subscriptions(name)}
        self._scans[name] = _Scan(now, created, marks)
        return [
            _backlog(found[0], one, certain=found[1])
            for one in listed
            if (found := self._source(spelled or name, one.name, marks.get(one.name)))
        ]

    def _source(self, topic: str, name: str, mark: Mark | None) -> tuple[Source, bool] | None:
        """Return a subscription's source and whether that is certain; None if it is another's."""
        for source in self._known.sources(topic=topic):
            if source.subscription.lower() == name.lower():
                return None if source.is_queue else (source, True)
        if mark is not None:
            spelled = mark.topic if mark.topic.lower() == topic.lower() else topic
            same = mark.group and subscription_of(mark.group).lower() == name.lower()
            return Source(
                spelled, mark.group if mark.group and same else name, is_queue=False
            ), True
        for group in self._known.groups.values():
            if subscription_of(group).lower() == name.lower() and not self._known.sources(
                group=group
            ):
                return Source(topic, group, is_queue=False), False
        return None


def _backlog(source: Source, counts: Any, *, certain: bool) -> SourceCounts:
    status = QueueStatus(
        group=source.group,
        topic=source.topic,
        ready=counts.active_message_count or 0,
        out=0,
        delayed=0,
        dead=counts.dead_letter_message_count or 0,
        oldest_at=None,
    )
    return SourceCounts(source, status, certain)
