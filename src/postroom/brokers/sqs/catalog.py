"""Find the queues that Postroom uses in an account, which others may share, and their counts."""

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from urllib.parse import quote, unquote

from postroom._internal.tasks import for_each
from postroom.broker import ALL_TOPICS, QueueStatus
from postroom.brokers.sqs import errors
from postroom.brokers.sqs.client import Client
from postroom.brokers.sqs.names import LOCK_SUFFIX, Names, Source

_GROUP_TAG, _TOPIC_TAG = "postroom-group", "postroom-topic"
_COUNT = "ApproximateNumberOfMessages"
_TAGS_FOR = 300.0
"""Seconds for which listings reuse a queue's tags: monitors list often, and requests are billed."""


class Known:
    """The groups and topics that this client was told about."""

    def __init__(self, names: Names) -> None:
        self.names = names
        self.groups: dict[str, set[str]] = {}
        self.topics = set(names.queues)
        self.published: set[str] = set()

    def add(self, topics: Iterable[str], group: str | None) -> None:
        """Add topics, and the group that consumes them."""
        topics = set() if group in self.names.foreign else set(topics)
        self.topics |= topics
        if group is None:
            self.published |= topics
        else:
            self.groups.setdefault(group, set()).update(topics)

    def sources(self, group: str) -> list[Source]:
        """Return the queues of a group's known topics."""
        return self.names.sources(group, sorted(self.groups.get(group, ())))


class Catalog:
    """Lists the known queues, and those that the tags of a lock queue name."""

    def __init__(self, client: Client, known: Known) -> None:
        self._client, self._known, self._names = client, known, known.names
        self._owners: dict[str, tuple[float, Source | None]] = {}

    async def sources(self, group: str | None = None) -> list[Source]:
        """Return the sources of a group, or of all; some may not exist."""
        groups = self._known.groups if group is None else [group]
        sources = [source for name in groups for source in self._known.sources(name)]
        guesses = [
            self._names.source(name, ALL_TOPICS)
            for name in groups
            if self._names.uses_sns and not self._known.sources(name)
        ]
        try:
            tagged = await self._tagged()
        except errors.AccessDenied:
            if not sources:
                raise
            tagged = []
        foreign = {source.queue for source in self._names.foreign.values()}
        by_queue = {item.queue: item for item in (*guesses, *tagged) if item.queue not in foreign}
        for source in sources:
            if by_queue.get(source.queue, source).group == source.group:
                by_queue[source.address] = source
        return [source for source in by_queue.values() if group in {None, source.group}]

    async def queues(self) -> list[QueueStatus]:
        """Return the approximate counts."""
        statuses = filter(None, await for_each(await self.sources(), self._status))
        return sorted(statuses, key=lambda status: (status.group, status.topic))

    async def owner(self, lock_queue: str) -> Source | None:
        """Return the source that a lock queue was created for; None if that cannot be read."""
        source = None
        with suppress(errors.NotFound, errors.AccessDenied):
            url = await self._client.queue_url(lock_queue)
            tags = (await self._client.call("sqs:ListQueueTags", QueueUrl=url)).get("Tags") or {}
            if _GROUP_TAG in tags:
                topic = _from_tag(tags.get(_TOPIC_TAG, ALL_TOPICS))
                source = self._names.source(_from_tag(tags[_GROUP_TAG]), topic)
        return source

    async def _tagged(self) -> list[Source]:
        prefix = {"QueueNamePrefix": self._names.prefix} if self._names.prefix else {}
        urls = await self._client.list_all("sqs:ListQueues", "QueueUrls", MaxResults=1000, **prefix)
        locks = {url.rpartition("/")[2] for url in urls if url.endswith(LOCK_SUFFIX)}
        now = time.monotonic()
        owners = {
            name: (read_at, source)
            for name, (read_at, source) in self._owners.items()
            if name in locks and now - read_at < _TAGS_FOR
        }
        unread = sorted(locks - owners.keys())
        for name, source in zip(unread, await for_each(unread, self.owner), strict=True):
            owners[name] = now, source
        self._owners = owners
        # A queue with a longer prefix belongs to another deployment.
        return [
            source for name, (_, source) in owners.items() if source and source.lock_queue == name
        ]

    async def _status(self, source: Source) -> QueueStatus | None:
        if (attributes := await self._client.queue_attributes(source.address)) is None:
            return None
        return QueueStatus(
            group=source.group,
            topic=source.topic,
            ready=int(attributes.get(_COUNT, 0)),
            out=int(attributes.get(f"{_COUNT}NotVisible", 0)),
            delayed=int(attributes.get(f"{_COUNT}Delayed", 0)),
            dead=message_count(await self._client.dead_queue_attributes(source)),
            oldest_at=None,
        )


def message_count(attributes: Mapping[str, str] | None) -> int:
    """Return how many messages a queue has in any state."""
    states = ("", "NotVisible", "Delayed")
    return sum(int(attributes.get(_COUNT + state, 0)) for state in states) if attributes else 0


def tags_of(source: Source) -> dict[str, str]:
    """Return the tags of a source's lock queue, which would mark a foreign queue as ours."""
    if source.foreign:
        return {}
    topic = {} if source.topic == ALL_TOPICS else {_TOPIC_TAG: _to_tag(source.topic)}
    return {_GROUP_TAG: _to_tag(source.group), **topic}


def _to_tag(text: str) -> str:
    """Percent-encode with `=`, because a tag may not contain `%`."""
    return quote(text, safe="@:/+").replace("~", "%7E").replace("%", "=")


def _from_tag(tag: str) -> str:
    return unquote(tag.replace("=", "%"))
