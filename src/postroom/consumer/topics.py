"""The topics that a consumer's handlers make it subscribe to."""

from collections.abc import Iterator
from typing import NamedTuple

from postroom.broker import Source
from postroom.consumer.handlers import Handlers
from postroom.consumer.registration import Registration
from postroom.policies.route import Routes


class KeyedType(NamedTuple):
    """A handled type that declares a key."""

    name: str
    key: str
    topic: str
    explicit: bool
    """Whether the topic was set explicitly."""


def subscribed_topics(handlers: Handlers, routes: Routes, source: Source) -> tuple[str, ...]:
    """Return the source's topics, and then those of the handlers, in registration order."""
    topics = list(source.topics)
    for registration in handlers.registrations:
        topics += topics_of(registration, routes, source)
    return tuple(dict.fromkeys(handlers.matcher.prefix + topic for topic in topics))


def topics_of(registration: Registration, routes: Routes, source: Source) -> list[str]:
    """Return the handler's own topic; otherwise those of its types, unless the source has some."""
    if registration.topic:
        return [registration.topic]
    if source.topics:
        return []
    return [_routed_topic(name, routes, source) for name in registration.types]


def keyed_types(handlers: Handlers, routes: Routes, consumer: str) -> Iterator[KeyedType]:
    """Yield the types that declare a key, and that only a broker delivers to the consumer."""
    for registration in handlers.registrations:
        name = registration.types[0]
        route = routes.of_type(name)
        is_local = route is not None and (consumer in route.consumers or not route.uses_broker)
        if registration.key_field is not None and not is_local:
            chosen = registration.topic or (route.topic if route else None)
            yield KeyedType(name, registration.key_field, chosen or name, explicit=bool(chosen))


def _routed_topic(name: str, routes: Routes, source: Source) -> str:
    """Return the topic of the type's route if the source reads that route, or else its name."""
    route = routes.of_type(name)
    if route is None or not route.topic:
        return name
    has_unknown_bindings = source.queue and not source.exchanges
    if not route.destination or has_unknown_bindings:
        return route.topic
    destination = route.destination.name_for(name, route.topic)
    is_read = destination in {*source.exchanges, source.queue, source.stream}
    return route.topic if is_read else name
