"""Tell which groups and topics of a shared broker concern one outbox."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from postroom.app import Postroom
from postroom.broker import Broker, QueueStatus
from postroom.consumer import Consumer
from postroom.message import Message
from postroom.route import DEFAULT_BROKER, Route, Routes


def tenant_of_group(group: str) -> str | None:
    """Return the tenant of a group `NAME@TENANT`."""
    return (group.rpartition("@")[2] or None) if "@" in group else None


def tenant_of_queue(routes: Routes, queue: QueueStatus) -> str | None:
    """Return the tenant of a queue's group or, if it has no group yet, of its topic."""
    if queue.group:
        return tenant_of_group(queue.group)
    direct = routes.of_type(queue.topic)
    if direct is not None and not direct.per_outbox and direct.types != ("*",):
        return None
    tenant, _, rest = queue.topic.partition(".")
    of_type = routes.of_type(rest) if rest else None
    for route in routes:
        if not route.per_outbox and route.topic == queue.topic:
            return None
        if route.per_outbox and (route.topic == rest or route is of_type):
            return tenant
    return None


def is_own_group(postroom: Postroom, group: str) -> bool:
    """Return whether the group is not another tenant's."""
    return postroom.name is None or tenant_of_group(group) in {None, postroom.name}


def own_queues(postroom: Postroom, queues: Sequence[QueueStatus]) -> Sequence[QueueStatus]:
    """Return the queues without those of other tenants."""
    if postroom.name is None:
        return queues
    return [one for one in queues if tenant_of_queue(postroom.routes, one) in {None, postroom.name}]


def queue_size(queue: QueueStatus) -> int:
    """Return the number of messages that are ready, in flight or known to be delayed."""
    return queue.ready + queue.out + (queue.delayed or 0)


def consumer_of_group(outbox: str | None, group: str) -> str:
    """Return the name that a group's consumer has in this outbox's inbox."""
    return group if outbox is None else group.removesuffix(f"@{outbox}")


def by_consumer(postroom: Postroom, queues: Sequence[QueueStatus]) -> list[QueueStatus]:
    """Return the outbox's subscribed queues, each with its consumer's name as `group`."""
    return [
        replace(one, group=consumer_of_group(postroom.name, one.group))
        for one in own_queues(postroom, queues)
        if one.group
    ]


def introduce(postroom: Postroom, consumers: Iterable[str]) -> None:
    """Tell the brokers that cannot list their groups which ones these consumers may have."""
    names = list(consumers)
    postroom.know(names)
    if postroom.name is not None:
        postroom.know(f"{name}@{postroom.name}" for name in names if "@" not in name)


def introduce_topics(broker: Broker, consumers: Iterable[Consumer]) -> None:
    """Tell the broker what its consumers read."""
    for consumer in consumers:
        consumer.introduce_to(broker)


def published_topic(postroom: Postroom, route: Route | None, topic: str) -> str:
    """Return the topic in the broker of an outbox row with this topic."""
    per_outbox = route is not None and route.per_outbox and postroom.name is not None
    return f"{postroom.name}.{topic}" if per_outbox else topic


def receives(consumer: Consumer, route: Route | None, topic: str) -> bool:
    """Return whether the consumer gets what this route publishes to this topic."""
    if route is not None and consumer.name in route.consumers:
        return True
    broker = DEFAULT_BROKER if route is None else route.broker
    return broker == consumer.broker and consumer.subscribes_to(topic)


def has_handler(
    postroom: Postroom, consumer: Consumer, route_name: str, topic: str, kind: str
) -> bool:
    """Return whether an outbox row with these fields reaches one of the consumer's handlers."""
    route = postroom.routes.named(route_name)
    message = Message(type=kind, topic=published_topic(postroom, route, topic), payload=b"")
    handler, _ = consumer.handlers.name_and_timeout(message)
    return bool(handler) and receives(consumer, route, message.topic)
