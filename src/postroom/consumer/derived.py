"""What follows from a consumer's options.

These are functions, because every public member of `Consumer` is a promise to its users.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from postroom._internal.patterns import is_pattern, matches_pattern
from postroom.broker import Broker, UsesExisting, with_defaults
from postroom.consumer.options import ConsumerOptions
from postroom.message import Limits, Message
from postroom.message.derived_ids import DerivedIds
from postroom.policies.route import Routes, reaches_twice

if TYPE_CHECKING:
    from postroom.consumer.failures import FailurePolicy


def deliveries_pass_stored(consumer: ConsumerOptions) -> bool:
    """Return whether a delivery ignores the stored messages of its key, such as repaired ones."""
    return consumer.mode == "broker" and consumer.on_failover != "pause"


def derives_ids(consumer: ConsumerOptions) -> bool:
    """Return whether `derive_ids` applies, by its value or by default."""
    return consumer.derive_ids is not False


def follow_up_ids(
    consumer: ConsumerOptions, cause: Message, *, own_transaction: bool = False
) -> DerivedIds | None:
    """Return the ids for the puts of one attempt; None if they get random ones."""
    if not derives_ids(consumer):
        return None
    by_content = own_transaction or not consumer.handlers.uses_inbox(cause)
    is_default = consumer.derive_ids is None
    if by_content and is_default:
        return None  # a retry's equal put may mean new work, and would be dropped
    return DerivedIds(
        consumer.name, consumer.tenant, cause, by_content=by_content, is_default=is_default
    )


def broker_copy_check(consumer: ConsumerOptions) -> Callable[[Message], bool]:
    """Return a function that tells whether `put` also writes a message's type to this inbox."""
    routes = consumer._routes_with_copies()  # noqa: SLF001
    if routes is None or not any(reaches_twice(route, consumer.name) for route in routes):
        return lambda _: False

    def is_copy(message: Message) -> bool:
        route = routes.of(message)
        return route is not None and reaches_twice(route, consumer.name)

    return is_copy


def stalled_after(consumer: ConsumerOptions) -> float:
    """Return the seconds after which other work stops waiting for a handler."""
    return consumer.lease.total_seconds() / 5


def payload_limit(consumer: ConsumerOptions) -> int:
    """Return how large a payload may be after decompression."""
    return (consumer.limits or Limits()).max_payload_bytes


def is_local(consumer: ConsumerOptions) -> bool:
    """Return whether the routes write each handled type to the inbox, and publish none."""
    routes = [(consumer.routes or Routes()).of_type(name) for name, _ in consumer.handlers.types()]
    return all(
        route is not None and consumer.name in route.consumers and not route.publish
        for route in routes
    )


def subscribes_to(consumer: ConsumerOptions, topic: str) -> bool:
    """Return whether the consumer has this topic, or a pattern that matches it."""
    topics = consumer.topics
    patterns = filter(is_pattern, topics)
    return topic in topics or any(matches_pattern(pattern, topic) for pattern in patterns)


def gets_history(consumer: ConsumerOptions, broker: Broker) -> bool:
    """Return whether a new group of the consumer receives the messages of the past."""
    is_log = with_defaults(broker).retains_messages and not broker.features.retention_is_ttl
    return is_log and consumer.source.start != "latest"


def introduce_consumer(consumer: ConsumerOptions, broker: object) -> None:
    """Tell the broker what the consumer reads, before any other call about its group."""
    if isinstance(broker, UsesExisting):
        broker.set_source(consumer.group, consumer.source, broker_retries=consumer.mode == "broker")
    driver = with_defaults(broker)
    driver.set_ordered(consumer.group, ordered=consumer.ordered)
    driver.know_topics(consumer.topics, group=consumer.group)


def failure_policy(consumer: ConsumerOptions) -> FailurePolicy:
    """Return how the consumer handles failures."""
    from postroom.consumer.failures import FailurePolicy  # noqa: PLC0415 - only for running

    return FailurePolicy(retry=consumer.retry, errors=consumer.errors, on_dead=consumer.on_dead)
