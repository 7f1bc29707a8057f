"""Map Postroom's topics and groups to queues, topics and subscriptions."""

import hashlib
import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass

from postroom import broker
from postroom.brokers.sources import TopicSources
from postroom.errors import SettingsError

ASK_OWNER = "correct the consumer's Source, or ask the owner to create it"
_ENTITY = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._/-]{0,258}[A-Za-z0-9])?")
_SUBSCRIPTION = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,48}[A-Za-z0-9])?")


@dataclass(frozen=True, slots=True)
class Source:
    """Where a group receives one topic: the topic's subscription of that name, or a queue."""

    topic: str
    group: str
    is_queue: bool
    given_subscription: str | None = None
    has_foreign_topic: bool = False
    """Whether others own the topic or queue."""

    @property
    def is_foreign(self) -> bool:
        """Whether others own the subscription or queue that it receives from."""
        return self.has_foreign_topic if self.is_queue else self.given_subscription is not None

    @property
    def subscription(self) -> str:
        """The name of the group's subscription."""
        return self.given_subscription or subscription_of(self.group)

    def __str__(self) -> str:
        """Describe it for errors."""
        if self.is_queue:
            return f"queue {self.topic}"
        return f"subscription {self.subscription} of topic {self.topic}"


class Names:
    """Knows which of Postroom's topics are queues. Service Bus ignores the case of names."""

    def __init__(self, queues: Collection[str]) -> None:
        """Raise ValueError for an invalid queue name."""
        self.queues = tuple(map(check_entity, queues))
        self._queues = {name.lower(): name for name in queues}
        self.given = TopicSources()

    def set_source(self, group: str, source: broker.Source) -> None:
        """Record what the group reads. Raises SettingsError."""
        source.require_only("Service Bus", "queue", "group")
        if source.queue and (source.group or source.topics):
            raise SettingsError("on Service Bus, give Source either a queue, or topics and a group")
        if source.group and not _SUBSCRIPTION.fullmatch(source.group):
            raise SettingsError(f"Source(group={source.group!r}) is not a valid subscription name")
        self.given.add(group, source)
        if source.queue:
            try:
                self._queues[source.queue.lower()] = check_entity(source.queue)
            except ValueError as error:
                raise SettingsError(str(error)) from error

    @property
    def all_queues(self) -> list[str]:
        """Those of the option `queues`, and those that consumers name."""
        return list(self._queues.values())

    def is_queue(self, topic: str) -> bool:
        """Return whether the option `queues` or a consumer names this topic as a queue."""
        return topic.lower() in self._queues

    def topics(self, topics: Iterable[str], group: str) -> list[str]:
        """Return the queue that the group names, or else these topics without repeats."""
        queue = self.given.of(group).queue
        return [queue] if queue else list(dict.fromkeys(topics))

    def source(self, topic: str, group: str) -> Source:
        """Return where the group receives the topic. Raises ValueError for an invalid name."""
        subscription = self.given.of(group).group
        is_foreign = subscription is not None or self.given.is_foreign(topic, group)
        return Source(topic, group, self.is_queue(check_entity(topic)), subscription, is_foreign)

    def sources(self, topics: Iterable[str], group: str) -> list[Source]:
        """Return the `source` of each of the group's `topics`."""
        return [self.source(topic, group) for topic in self.topics(topics, group)]


def subscription_of(group: str) -> str:
    """Return the group's name, or a stable substitute for one such as `billing@tenant`."""
    if _SUBSCRIPTION.fullmatch(group):
        return group
    start = re.sub(r"[^A-Za-z0-9]+", "-", group)[:37].strip("-")
    digest = hashlib.sha256(group.lower().encode("utf-8", "surrogatepass")).hexdigest()
    return f"{start}-{digest[:12]}".lstrip("-")


def check_entity(name: str) -> str:
    """Return the name of a queue or topic. Raises ValueError if Service Bus would refuse it."""
    if not _ENTITY.fullmatch(name) or re.search(r"(?i)/(?:/|\.+/|subscriptions/)", name):
        raise ValueError(
            f"{name[:80]!r} is not a valid queue or topic name: use up to 260 ASCII letters, "
            "digits, dots, hyphens, underscores and slashes, with a letter or digit at each end"
        )
    return name
