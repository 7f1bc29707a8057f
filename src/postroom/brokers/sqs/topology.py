"""Describe, create and delete the queues, topics, subscriptions and policies of groups."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from postroom._internal.tasks import for_each
from postroom.broker import ALL_TOPICS, TopologyPart
from postroom.brokers.sources import with_state
from postroom.brokers.sqs import errors, policy
from postroom.brokers.sqs.catalog import Catalog, message_count, tags_of
from postroom.brokers.sqs.client import Client, Fields, missing
from postroom.brokers.sqs.names import FIFO, Names, Source
from postroom.errors import InvalidOperation, SettingsError

MAX_RETENTION = 14 * 24 * 3600
_MAX_TAG = 256
_CREATION_SECONDS = 5
_FIFO_QUEUE = {
    "FifoQueue": "true",
    "DeduplicationScope": "messageGroup",
    "FifoThroughputLimit": "perMessageGroupId",
}
_FIFO_TOPIC = {"FifoTopic": "true", "FifoThroughputScope": "MessageGroup"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """The options that decide what is created."""

    names: Names
    raw_delivery: bool
    filters: Mapping[str, Mapping[str, object]]
    """The filter policy for the subscriptions of each group."""

    def __post_init__(self) -> None:
        """Raise ValueError for invalid filters."""
        policies = self.filters.values() if isinstance(self.filters, Mapping) else [None]
        if not all(isinstance(item, dict) and item for item in policies):
            raise ValueError(
                'filters must map groups to filter policies, as in {"billing": {"region": ["eu"]}}'
            )

    def plan(self, groups: Mapping[str, Sequence[str]]) -> list[Source]:
        """Return the groups' sources. Raises ValueError if two would share a queue."""
        by_queue: dict[str, Source] = {}
        for group, topics in groups.items():
            for source in self.names.sources(group, topics):
                if (other := by_queue.setdefault(source.address, source)) != source:
                    raise ValueError(_conflict(source, other))
                if max(map(len, tags_of(source).values()), default=0) > _MAX_TAG:
                    raise ValueError(f"the group or topic of {source.queue} is too long: rename it")
                if group in self.filters and (source.foreign or source.topic != ALL_TOPICS):
                    raise ValueError(f"queue {source.queue} cannot have a filter: use an SNS topic")
        return list(by_queue.values())

    def parts(self, groups: Mapping[str, Sequence[str]]) -> list[TopologyPart]:
        """Return what the groups need, and the queues of the option `queues`."""
        parts = [part for source in self.plan(groups) for part in self._parts(source)]
        parts += [_queue_part(self.names.queue(topic)) for topic in self.names.queues]
        return list(dict.fromkeys(parts))

    def subscription_attributes(self, group: str) -> dict[str, str]:
        """Return the settings of a group's new subscriptions."""
        attributes = {"RawMessageDelivery": json.dumps(self.raw_delivery)}
        if group in self.filters:
            attributes["FilterPolicy"] = json.dumps(self.filters[group])
        return attributes

    def _parts(self, source: Source) -> Iterator[TopologyPart]:
        if source.foreign:
            detail = "FIFO" if source.fifo else _type_of(source.queue)
            yield TopologyPart(kind="queue", name=source.address, detail=detail, foreign=True)
        else:
            yield _queue_part(source.queue)
        if not source.needs_dead_queue:
            return
        yield _queue_part(source.dead_queue)
        tags = _listed(tags_of(source)) or "none"
        yield TopologyPart(kind="queue", name=source.lock_queue, detail=f"FIFO, tags {tags}")
        if source.sns_topics:
            detail = f"SNS may send from this account's topics {self.names.prefix}*"
            yield TopologyPart(kind="queue policy", name=source.queue, detail=detail)
        for name in source.sns_topics:
            yield TopologyPart(kind="topic", name=name, detail=_type_of(name))
            detail = _listed(self.subscription_attributes(source.group))
            yield TopologyPart(kind="subscription", name=f"{name} -> {source.queue}", detail=detail)


class Builder:
    """Creates what is missing. Of existing resources, it changes only the queue's policy."""

    def __init__(
        self, client: Client, catalog: Catalog, layout: Layout, on_subscribe: Callable[[], None]
    ) -> None:
        self._client, self._catalog, self._layout = client, catalog, layout
        self._names = layout.names
        self._on_subscribe = on_subscribe

    async def apply(
        self, sources: Sequence[Source], queues: Sequence[str] = (), *, change_policy: bool = True
    ) -> None:
        """Create the sources, and these queues without a group. Raises SettingsError."""
        await self.require_ownership(sources)
        unowned = [self._names.queue(topic) for topic in queues]
        await for_each(
            {*unowned, *(source.queue for source in sources if not source.foreign)},
            partial(_require_type, "queue", self._client.queue_attributes),
        )
        await for_each(
            {topic for source in sources for topic in source.sns_topics},
            partial(_require_type, "topic", self._client.subscriptions),
        )
        try:
            await for_each(sources, partial(self._create_source, change_policy=change_policy))
            await for_each(unowned, self._create_queue)
        except errors.InvalidRequest as error:
            raise SettingsError(error.reason) from error

    async def require_ownership(self, sources: Sequence[Source]) -> bool:
        """Return whether Postroom created any. Raises SettingsError if it did for another group."""
        sources = [source for source in sources if not source.foreign]
        owners = await for_each((source.lock_queue for source in sources), self._catalog.owner)
        for source, owner in zip(sources, owners, strict=True):
            if owner is not None and owner.group != source.group:
                raise SettingsError(
                    f"{_conflict(source, owner)}; if {owner.group} was renamed, delete the queue "
                    f"{source.lock_queue} and apply the topology again"
                )
        return any(owners)

    async def inspect(self, part: TopologyPart, sources: Sequence[Source]) -> TopologyPart:
        """Return a part of these sources with its state, if we may read it."""
        with suppress(errors.AccessDenied):
            return with_state(part, exists=await self._exists(part, sources))
        return part

    async def _exists(self, part: TopologyPart, sources: Sequence[Source]) -> bool:
        client = self._client
        if part.kind == "topic":
            return await client.subscriptions(part.name) is not None
        if part.kind == "subscription":
            topic, _, name = part.name.partition(" -> ")
            endpoints = [item["Endpoint"] for item in await client.subscriptions(topic) or ()]
            return await client.queue_arn(name) in endpoints
        queue = await client.queue_attributes(part.name)
        if queue is None or part.kind == "queue":
            return queue is not None
        topics = next(source.sns_topics for source in sources if source.queue == part.name)
        return all(
            policy.admits(queue.get("Policy", ""), queue["QueueArn"], arn) is not False
            for arn in await for_each(topics, client.topic_arn)
        )

    async def unused(
        self, sources: Sequence[Source], other_topics: Collection[str]
    ) -> dict[str, TopologyPart]:
        """Return, by their ARNs, the subscriptions of our queues to topics that they have left."""
        client = self._client
        own = {
            await client.queue_arn(source.queue): source
            for source in sources
            if source.sns_topics and await self._catalog.owner(source.lock_queue) == source
        }
        if not own:
            return {}
        own_topics = await client.topic_arn(self._names.prefix)
        unused = {}
        for item in await self._visible_subscriptions(other_topics):
            source = own.get(item["Endpoint"])
            topic = item["TopicArn"].rpartition(":")[2]
            if (
                source
                and item["TopicArn"].startswith(own_topics)
                and topic not in source.sns_topics
            ):
                unused[item["SubscriptionArn"]] = TopologyPart(
                    kind="subscription",
                    name=f"{topic} -> {source.queue}",
                    detail="no handler needs its topic",
                    state="unused",
                )
        return unused

    async def _visible_subscriptions(self, topics: Collection[str]) -> list[Fields]:
        """Return the account's subscriptions or, if that is denied, those of these topics."""
        for scope in (None, topics):
            with suppress(errors.AccessDenied):
                return await self._subscriptions(scope)
        return []

    async def drop(self, source: Source, topics: Sequence[str] | None) -> int:
        """Unsubscribe a group; return how many messages were deleted with its queues."""
        if source.topic != ALL_TOPICS:
            if topics is None or source.topic in topics:
                await self._delete_queue(source.lock_queue)  # senders still use the queue itself
            return 0
        if (attributes := await self._client.queue_attributes(source.queue)) is None:
            return 0
        if topics is None and await self._catalog.owner(source.lock_queue) != source:
            raise InvalidOperation(
                f"Postroom did not create the queue {source.queue}, so it may belong to another "
                "application",
                fix="name the topics whose subscription is to be deleted",
            )
        await self._unsubscribe(attributes["QueueArn"], topics)
        if topics is not None:
            return 0
        count = sum(await for_each((source.queue, source.dead_queue), self._delete_queue))
        await self._delete_queue(source.lock_queue)
        return count

    async def _create_source(self, source: Source, *, change_policy: bool) -> None:
        admission = await self._with_topics("", source) if source.sns_topics else None
        if source.foreign:
            await self._client.require_queue(source)
        else:
            await self._create_queue(source.queue, queue_policy=admission)
        if source.needs_dead_queue:
            await self._create_queue(source.dead_queue)
            await self._create_queue(source.lock_queue, tags_of(source))
        if source.sns_topics:
            attributes = await self._wait_for_queue(source.queue)
            queue_arn = attributes["QueueArn"]
            if change_policy:
                await self._admit_topics(source, queue_arn, attributes.get("Policy", ""))
            await for_each(source.sns_topics, lambda name: self._subscribe(source, queue_arn, name))

    async def _create_queue(
        self, name: str, tags: Mapping[str, str] | None = None, queue_policy: str | None = None
    ) -> None:
        if await self._client.queue_attributes(name) is not None:
            return
        attributes = {"MessageRetentionPeriod": str(MAX_RETENTION)}
        attributes |= _FIFO_QUEUE if name.endswith(FIFO) else {}
        attributes |= {"Policy": queue_policy} if queue_policy else {}
        tagging: Fields = {"tags": tags} if tags else {}
        await self._client.call("sqs:CreateQueue", QueueName=name, Attributes=attributes, **tagging)
        await self._wait_for_queue(name)

    async def _wait_for_queue(self, name: str) -> dict[str, str]:
        """Return a queue's attributes; a new queue can take a second to appear."""
        for _ in range(_CREATION_SECONDS):
            if attributes := await self._client.queue_attributes(name):
                return attributes
            await asyncio.sleep(1)
        raise missing("queue", name)

    async def _with_topics(self, current: str, source: Source) -> str:
        """Add one statement for all topics to a policy.

        Concurrent edits of a list would undo each other, and SNS drops messages during the minute
        that a change can take to apply.
        """
        pattern = await self._client.topic_arn(f"{self._names.prefix}*")
        return policy.with_statement(current, await self._client.queue_arn(source.queue), pattern)

    async def _admit_topics(self, source: Source, queue_arn: str, current: str) -> None:
        client = self._client
        topic_arns = [await client.topic_arn(name) for name in source.sns_topics]
        if any(policy.admits(current, queue_arn, arn) is False for arn in topic_arns):
            changed = await self._with_topics(current, source)
            if any(policy.admits(changed, queue_arn, arn) is False for arn in topic_arns):
                raise SettingsError(
                    f"the policy of queue {source.queue} denies SNS the action sqs:SendMessage: "
                    "remove that statement"
                )
            url = await client.queue_url(source.queue)
            await client.call(
                "sqs:SetQueueAttributes", QueueUrl=url, Attributes={"Policy": changed}
            )

    async def _subscribe(self, source: Source, queue_arn: str, topic: str) -> None:
        client = self._client
        if (subscriptions := await client.subscriptions(topic)) is None:
            settings: Fields = {"Attributes": _FIFO_TOPIC} if source.fifo else {}
            await client.call("sns:CreateTopic", Name=topic, **settings)
        if not any(item["Endpoint"] == queue_arn for item in subscriptions or ()):
            await client.call(
                "sns:Subscribe",
                TopicArn=await client.topic_arn(topic),
                Protocol="sqs",
                Endpoint=queue_arn,
                Attributes=self._layout.subscription_attributes(source.group),
            )
        self._on_subscribe()

    async def _subscriptions(self, topics: Collection[str] | None) -> list[Fields]:
        if topics is None:
            subscriptions = await self._client.list_all("sns:ListSubscriptions", "Subscriptions")
        else:
            lists = await for_each(map(self._names.sns_topic, topics), self._client.subscriptions)
            subscriptions = [item for items in lists for item in items or ()]
        return [item for item in subscriptions if item["SubscriptionArn"].startswith("arn:")]

    async def _unsubscribe(self, queue_arn: str, topics: Sequence[str] | None) -> None:
        for item in await self._subscriptions(topics):
            if item["Endpoint"] == queue_arn:
                await self._client.call("sns:Unsubscribe", SubscriptionArn=item["SubscriptionArn"])

    async def _delete_queue(self, name: str) -> int:
        if attributes := await self._client.queue_attributes(name):
            await self._client.call("sqs:DeleteQueue", QueueUrl=await self._client.queue_url(name))
        return message_count(attributes)


def _conflict(source: Source, other: Source) -> str:
    """Describe two sources that are the same queue."""
    if source.group == other.group:
        return f"group {source.group} would use the queue {source.queue} twice: rename the group"
    return (
        f"the groups {other.group} and {source.group} would each get only a part of the queue "
        f"{source.queue}: use an SNS topic, or a queue for each"
    )


async def _require_type(kind: str, look_up: Callable[[str], Awaitable[object]], name: str) -> None:
    """Refuse a new resource beside one of the other type, whose messages it would not get."""
    if name.endswith(FIFO):
        other, other_type, fix = name.removesuffix(FIFO), "standard", "add"
    else:
        other, other_type, fix = name + FIFO, "FIFO", "remove"
    with suppress(errors.AccessDenied):
        if await look_up(name) is None and await look_up(other) is not None:
            raise SettingsError(
                f"{other} exists as a {other_type} {kind}: {fix} the option fifo=false, or choose "
                "another name"
            )


def _type_of(name: str) -> str:
    return "FIFO, high throughput" if name.endswith(FIFO) else "standard (no order)"


def _queue_part(name: str) -> TopologyPart:
    return TopologyPart(kind="queue", name=name, detail=f"{_type_of(name)}, retention 14 days")


def _listed(settings: Mapping[str, str]) -> str:
    return ", ".join(f"{name}={value}" for name, value in settings.items())
