"""Tell which groups and topics of a shared broker concern one outbox."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from postroom._internal.patterns import matches_pattern
from postroom.app import Postroom
from postroom.app.wiring import resources_of
from postroom.broker import Destination, QueueStatus, Source, UsesExisting
from postroom.consumer import Consumer
from postroom.consumer.derived import subscribes_to
from postroom.consumer.matching import Match
from postroom.message import Message
from postroom.message.chain import DESTINATION
from postroom.policies.route import DEFAULT_BROKER, Route, Routes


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
    resources_of(postroom).know(names)
    if postroom.name is not None:
        resources_of(postroom).know(f"{name}@{postroom.name}" for name in names if "@" not in name)


def published_topic(postroom: Postroom, route: Route | None, topic: str) -> str:
    """Return the topic in the broker of an outbox row with this topic."""
    per_outbox = route is not None and route.per_outbox and postroom.name is not None
    return f"{postroom.name}.{topic}" if per_outbox else topic


def receives(postroom: Postroom, consumer: Consumer, route: Route | None, message: Message) -> bool:
    """Return whether the consumer gets this route's message, which has its published topic.

    Where only the broker knows, as for a named queue's bindings, the consumer's topics decide.
    """
    if route is not None and consumer.name in route.consumers:
        return True
    broker_name = DEFAULT_BROKER if route is None else route.broker
    if broker_name != consumer.broker:
        return False
    broker = postroom.brokers.get(broker_name)
    if route is not None and route.destination and isinstance(broker, UsesExisting):
        is_read = reads_destination(consumer, route.destination, message, broker.name)
        if is_read is not None:
            return is_read
        if consumer.source.other_than() and subscribes_to(consumer, message.type):
            return True
    return subscribes_to(consumer, message.topic)


def reads_destination(
    consumer: Consumer, destination: Destination, message: Message, driver: str
) -> bool | None:
    """Return whether the consumer's source gets the message; None if only the broker knows."""
    name = destination.name_for(message.type, message.topic)
    if destination.stream is not None:
        return _reads_stream(consumer, name, message.topic, driver)
    if destination.queue is not None:
        return _reads_queue(consumer, name, driver)
    given_key = message.broker_fields.properties.get("routing_key")
    routing_key = given_key if isinstance(given_key, str) else message.topic
    if name in {"", "amq.default"}:
        return _reads_queue(consumer, routing_key, driver)
    is_bound = _binds(consumer, name, routing_key)
    if not is_bound and consumer.source.queue is not None:
        return None  # its owner may have bound it
    return is_bound


def _reads_stream(consumer: Consumer, stream: str, topic: str, driver: str) -> bool | None:
    source = consumer.source
    if source.stream != stream:
        return None if source.stream is None else False
    if driver != "nats":
        return True
    if source.topics:
        return any(matches_pattern(name.replace(">", "*.#"), topic) for name in source.topics)
    return True if source.group is None else None  # an existing consumer has its own filter


def _reads_queue(consumer: Consumer, queue: str, driver: str) -> bool | None:
    source = consumer.source
    if source.queue is not None:
        shorter, longer = sorted((queue, source.queue), key=len)
        is_its_url = driver == "sqs" and longer.endswith(f"/{shorter}")
        return queue == source.queue or is_its_url
    if driver == "servicebus" and subscribes_to(consumer, queue):
        return True  # there, `queue` can name a topic
    return False if source.exchanges or source.group else None


def _binds(consumer: Consumer, exchange: str, routing_key: str) -> bool | None:
    exchanges = consumer.source.exchanges
    if exchange not in exchanges:
        return False if exchanges else None
    keys = exchanges[exchange] if isinstance(exchanges, Mapping) else consumer.topics
    if isinstance(keys, Mapping):
        return None  # a headers exchange
    return not keys or any(matches_pattern(key, routing_key) for key in keys)


def has_handler(
    postroom: Postroom, consumer: Consumer, route_name: str, topic: str, kind: str
) -> bool:
    """Return whether an outbox row with these fields reaches one of the consumer's handlers."""
    route = postroom.routes.named(route_name)
    message = Message(type=kind, topic=published_topic(postroom, route, topic), payload=b"")
    match = match_of_row(consumer, route, message)
    return match is not None and receives(postroom, consumer, route, message)


def match_of_row(consumer: Consumer, route: Route | None, message: Message) -> Match | None:
    """Return the handler that an outbox's message would get; it has its published topic."""
    if route is not None and consumer.name in route.consumers:
        return consumer.handlers.matcher.match(message)
    if route is not None and (route.queue or route.stream):
        name = route.destination.name_for(message.type, message.topic)
        queue_name = name.rpartition("/")[2].removesuffix(".fifo") if route.queue else name
        message = message.with_headers({**message.headers, DESTINATION: queue_name})
    return match_of_delivery(consumer, message)


def match_of_delivery(consumer: Consumer, message: Message) -> Match | None:
    """Return the handler of a message from the broker, which has the type by any `type_from`."""
    by_origin = consumer.source != Source() and consumer.type_from is None
    return consumer.handlers.matcher.match(message, by_origin=by_origin)
