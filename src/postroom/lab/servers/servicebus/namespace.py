"""The entities of a namespace, and how a sent message reaches them. No I/O."""

import time
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from xml.etree.ElementTree import Element

from postroom.lab.servers.servicebus.errors import Condition, Refused, not_found
from postroom.lab.servers.servicebus.messages import Message, parse_transfer
from postroom.lab.servers.servicebus.queues import DEAD_LETTERS, Queue
from postroom.lab.servers.servicebus.rules import Filter
from postroom.lab.servers.servicebus.settings import Settings
from postroom.lab.servers.servicebus.throttling import Meter

SUBSCRIPTIONS = "/subscriptions/"


@dataclass(frozen=True, slots=True)
class Rule:
    """A subscription's rule, with the XML that described it."""

    name: str
    matches: Filter
    description: Element


@dataclass(slots=True, eq=False)
class Entity:
    """A queue, a topic or a subscription. Only a topic has no `queue`."""

    name: str
    path: str
    settings: Settings
    queue: Queue | None
    created: datetime = field(default_factory=lambda: datetime.now(UTC))
    subscriptions: dict[str, Entity] = field(default_factory=dict)
    rules: dict[str, Rule] = field(default_factory=dict)
    seen: OrderedDict[tuple[str, str | None], float] = field(default_factory=OrderedDict)
    """When each message id arrived, oldest first."""

    def queues(self) -> Iterator[Queue]:
        """Return the entity's own queue and dead-letter queue."""
        if self.queue is not None and self.queue.dead_letters is not None:
            yield self.queue
            yield self.queue.dead_letters

    def size(self) -> int:
        """Return the bytes that count against the entity's quota."""
        own = sum(queue.size for queue in self.queues())
        return own + sum(one.size() for one in self.subscriptions.values())


class Namespace:
    """All entities, by their path in lower case."""

    def __init__(self, tier: str, size_limit: int = 0) -> None:
        """Start without entities. `size_limit` replaces the tier's limit for a message."""
        self.tier = tier
        self.max_message_size = size_limit or (2**20 if tier == "Premium" else 256 * 1024)
        self.entities: dict[str, Entity] = {}
        self.meter = Meter()
        self.arrivals: dict[str, list[Message]] = {}

    def entity(self, path: str) -> Entity:
        """Return the entity with this path, or the owner of this dead-letter queue."""
        found = self.entities.get(path.removesuffix(DEAD_LETTERS))
        if found is None:
            raise not_found(path)
        return found

    def create(self, path: str, name: str, settings: Settings) -> Entity:
        """Add an entity. Raises Refused if it exists, or if its topic does not."""
        if path in self.entities:
            raise Refused(Condition.EXISTS, f"The messaging entity '{path}' already exists.")
        queue = None if settings.kind == "Topic" else Queue(path, settings, self.meter)
        entity = Entity(name, path, settings, queue)
        if settings.kind == "Subscription":
            self.topic(path.rpartition(SUBSCRIPTIONS)[0]).subscriptions[path] = entity
        self.entities[path] = entity
        return entity

    def update(self, entity: Entity, settings: Settings) -> None:
        """Replace an entity's settings."""
        if settings.kind != entity.settings.kind:
            raise Refused(Condition.ARGUMENT, f"'{entity.path}' is not a {settings.kind}.")
        entity.settings.check_change(settings)
        entity.settings = settings
        for queue in entity.queues():
            queue.settings = settings
            if not settings.allows("Receive"):
                queue.close_receivers(_disabled(entity))

    def delete(self, entity: Entity) -> None:
        """Delete an entity with its subscriptions, and detach their receivers."""
        for subscription in list(entity.subscriptions.values()):
            self.delete(subscription)
        if entity.settings.kind == "Subscription":
            del self.topic(entity.path.rpartition(SUBSCRIPTIONS)[0]).subscriptions[entity.path]
        del self.entities[entity.path]
        for queue in entity.queues():
            queue.close_receivers(not_found(queue.path))

    def topic(self, path: str) -> Entity:
        """Return the topic with this path."""
        entity = self.entity(path)
        if entity.settings.kind != "Topic":
            raise not_found(path)
        return entity

    def queue(self, path: str) -> Queue:
        """Return the queue, subscription or dead-letter queue with this path."""
        for queue in self.entity(path).queues():
            if queue.path == path:
                return queue
        raise Refused(Condition.NOT_ALLOWED, "Cannot create a message receiver on a topic.")

    def source(self, path: str) -> Queue:
        """Return the queue with this path, if its status allows receiving."""
        queue = self.queue(path)
        if not queue.settings.allows("Receive"):
            raise _disabled(self.entity(path))
        return queue

    def target(self, path: str) -> Entity:
        """Return the queue or topic with this path, if its status allows sending."""
        entity = self.entity(path)
        if entity.path != path or entity.settings.kind == "Subscription":
            raise Refused(
                Condition.NOT_ALLOWED,
                "Cannot create a message sender on a subscription or a dead-letter queue.",
            )
        if not entity.settings.allows("Send"):
            raise _disabled(entity)
        return entity

    def send(self, path: str, transfer: bytes) -> None:
        """Accept a message or a whole batch, or raise Refused and accept nothing."""
        entity = self.target(path)
        if len(transfer) > self.max_message_size:
            raise Refused(
                Condition.TOO_LARGE,
                f"The received message (size:{len(transfer)} bytes) exceeds the limit "
                f"({self.max_message_size} bytes) currently allowed on the link.",
            )
        messages = parse_transfer(transfer)
        _check(entity, messages)
        self.meter.charge(path, len(messages))
        counters = self.meter.counters[path]
        counters["sent_batches"] += 1
        for message in messages:
            if _is_duplicate(entity, message):
                counters["dropped_duplicates"] += 1
                continue
            if path in self.arrivals:
                self.arrivals[path].append(message)
            for queue in _destinations(entity, message):
                queue.add(message, entity.settings.time_to_live)


def _check(entity: Entity, messages: list[Message]) -> None:
    settings = entity.settings
    if settings.sessions and any(message.session_id is None for message in messages):
        raise Refused(
            Condition.NOT_ALLOWED,
            "The SessionId was not set on a message, and it cannot be sent to the entity. "
            "Entities that have session support enabled can only receive messages that have "
            "the SessionId set to a valid value.",
        )
    if settings.partitioned:
        keys = {_partition_key(settings, message) for message in messages}
        if len(keys) > 1:
            also = " and duplicate detection" if settings.detects_duplicates else ""
            raise Refused(
                Condition.NOT_ALLOWED,
                "Batching brokered messages with distinct SessionId, PartitionKey, or MessageId "
                f"is not supported for an entity with partitioning{also} enabled.",
            )
        if settings.detects_duplicates and None in keys:
            raise Refused(
                Condition.NOT_ALLOWED,
                "Message to a partitioned entity with duplicate detection enabled must have "
                "either PartitionKey or MessageId.",
            )
    if entity.size() + sum(message.size for message in messages) > settings.max_size:
        raise Refused(
            Condition.QUOTA,
            f"The maximum entity size has been reached or exceeded for {settings.kind}: "
            f"'{entity.path}'. Size of entity in bytes: {entity.size()}, "
            f"Max entity size in bytes: {settings.max_size}.",
        )


def _partition_key(settings: Settings, message: Message) -> str | None:
    fallback = message.message_id if settings.detects_duplicates else None
    return message.session_id or message.partition_key or fallback


def _is_duplicate(entity: Entity, message: Message) -> bool:
    """Return whether the id arrived within the window; remember it if not."""
    settings, seen = entity.settings, entity.seen
    if not settings.detects_duplicates or message.message_id is None:
        return False
    now = time.monotonic()
    while seen and next(iter(seen.values())) + settings.duplicate_window <= now:
        seen.popitem(last=False)
    key = message.message_id, _partition_key(settings, message) if settings.partitioned else None
    if key in seen:
        return True
    seen[key] = now
    return False


def _destinations(entity: Entity, message: Message) -> Iterator[Queue]:
    if entity.queue is not None:
        yield entity.queue
    for one in entity.subscriptions.values():
        matches = any(rule.matches(message) for rule in one.rules.values())
        if matches and one.queue is not None and one.settings.allows("Send"):
            yield one.queue


def _disabled(entity: Entity) -> Refused:
    return Refused(Condition.DISABLED, f"Messaging entity '{entity.path}' is currently disabled.")
