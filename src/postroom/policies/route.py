"""Routes: the broker, topic and retry policy for each message type."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Literal

from postroom._internal.arguments import check_arguments, check_fields
from postroom._internal.patterns import check_globs, matches_glob
from postroom.broker import Destination, UsesExisting
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.message.cloudevents import is_source
from postroom.policies.retry import RetryPolicy
from postroom.store import consumer_of, inbox_route

DEFAULT_BROKER = "default"
"""The name of the broker that the `broker` setting configures."""
_LOCAL = "postroom:"
_INTEGRATION_KINDS = frozenset({"task", "webhook"})
"""The local types of Celery's and Django's tasks, and of webhooks."""
_LOCAL_BROKERS = frozenset({"sqlite", "memory"})
"""They replace any broker in development and tests, and so ignore a route's destination."""


def local_type(consumer: str, kind: str) -> str:
    """Return a message type that every outbox writes to this consumer's inbox, without a route."""
    if not consumer or ":" in consumer:
        raise ValueError(f"the consumer needs a name without a colon, not {consumer!r}")
    return f"{_LOCAL}{consumer}:{kind}"


def retyped(message_type: str, old: str, new: str) -> str:
    """Return the type that a message of one consumer has at another; only local types differ."""
    name = message_type.removeprefix(f"{_LOCAL}{old}:")
    return message_type if name == message_type else f"{_LOCAL}{new}:{name}"


def task_name(message_type: str) -> str | None:
    """Return the NAME in a task's type `postroom:CONSUMER:NAME`; a hook's is `NAME:failed`."""
    if not message_type.startswith(_LOCAL):
        return None
    name = message_type.removeprefix(_LOCAL).partition(":")[2]
    return name if name and name not in _INTEGRATION_KINDS else None


def type_title(message_type: str) -> str:
    """Return what operators see of a message type: for a task, its name."""
    return task_name(message_type) or message_type


@lru_cache
def _local_route(consumer: str) -> Route:
    return Route(name=inbox_route(consumer), consumers=(consumer,))


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """The rules for the messages whose type matches one of `types`."""

    name: str = "default"
    types: tuple[str, ...] = ("*",)
    """Names or patterns of message types; `*` is any text, including dots."""
    topic: str | None = None
    """The destination topic; None uses the type name."""
    broker: str = DEFAULT_BROKER
    """The destination broker, by its name in the settings."""
    consumers: tuple[str, ...] = ()
    """Consumers in the same database whose inboxes `put` writes to directly, without a broker."""
    publish: bool = False
    """Publish to the broker as well as to `consumers`; a route without them always publishes."""
    retry: RetryPolicy = field(default_factory=RetryPolicy)
    on_dead: Literal["continue", "park"] = "park"
    """Whether a dead message blocks its key until an operator acts, or the key continues."""
    pipelined_keys: bool = False
    """Send several messages of one key at once: faster, but a partial refusal loses the order."""
    at_most_once: bool = False
    """Delete before publishing: no duplicates, but a crash or a refusal loses the message."""
    cloudevents: str | None = None
    """Also send CloudEvents attributes, with this source: a URI, or a reference like `/shop`."""
    allow_no_subscribers: bool = False
    """Count a message as sent when the broker drops it because its topic has no subscriber."""
    per_outbox: bool = False
    """Publish to `OUTBOX.TOPIC`, so that each tenant has its own topics and queues."""
    external: bool = False
    """Debezium publishes its messages from PostgreSQL's log; relays send only their replays."""
    exchange: str | None = None
    """An existing RabbitMQ exchange; the topic is the routing key. In this and the next two names,
    `{type}` and `{topic}` stand for those of the message."""
    queue: str | None = None
    """An existing queue of RabbitMQ, SQS or Service Bus."""
    stream: str | None = None
    """An existing stream of Redis or NATS."""
    payload_field: str | None = None
    """The field of a Redis stream entry that gets the payload."""

    @property
    def destination(self) -> Destination:
        """The exchange, queue or stream, as drivers take it."""
        return Destination(
            exchange=self.exchange,
            queue=self.queue,
            stream=self.stream,
            payload_field=self.payload_field,
        )

    @property
    def uses_broker(self) -> bool:
        """Whether its messages are published to a broker."""
        return self.publish or not self.consumers

    @property
    def places(self) -> tuple[str, ...]:
        """The route names of a message's rows: its own for the broker, and one per consumer."""
        inboxes = tuple(inbox_route(each) for each in self.consumers)
        return (self.name, *inboxes) if self.uses_broker else inboxes

    def __post_init__(self) -> None:
        """Check the field types, the CloudEvents source and the options of an external route."""
        check_fields(self)
        if self.cloudevents is not None and not is_source(self.cloudevents):
            raise ValueError(
                f"cloudevents: {self.cloudevents!r} is not a valid event source; use a URI without "
                "spaces, such as https://example.com/shop"
            )
        check_globs(f"route {self.name}", self.types)
        self._check_destination()
        if self.pipelined_keys:  # later messages of a dead one's key may have been sent
            object.__setattr__(self, "on_dead", "continue")
        if not self.external:
            return
        for option in ("at_most_once", "cloudevents", "per_outbox"):
            if getattr(self, option):
                raise ValueError(f"{option} needs a relay: remove it, or remove external")
        if not self.uses_broker:
            raise ValueError(
                "external: a route with consumers publishes nothing; add publish = true, or "
                "remove external"
            )

    def _check_destination(self) -> None:
        names = [name for name in (self.exchange, self.queue, self.stream) if name is not None]
        if len(names) > 1:
            raise ValueError("a route has one destination: set only exchange, queue or stream")
        if "" in (self.queue, self.stream, self.payload_field):
            raise ValueError("queue, stream or payload_field is empty; set it, or leave it out")
        if self.payload_field is not None and self.stream is None:
            raise ValueError("payload_field needs a stream")
        if names and not self.uses_broker:
            raise ValueError(
                f"a route with consumers publishes nothing to {names[0]!r}; add publish = true"
            )


class Routes:
    """All routes of a process, in order; a type uses the first route that matches."""

    def __init__(self, routes: Sequence[Route] = ()) -> None:
        """Take the routes in order; append a catch-all `default` unless one has that name."""
        check_arguments(Routes.__init__, ValueError, routes=routes)
        named = list(routes)
        if all(route.name != "default" for route in named):
            named.append(Route())
        names = [route.name for route in named]
        if len(set(names)) != len(names):
            raise ValueError("two routes have the same name; give each its own `name`")
        if taken := [name for name in names if consumer_of(name) is not None]:
            raise ValueError(
                f"a route cannot be called {taken[0]!r}: such names are reserved for the stored "
                "messages of consumers; use `consumers` to route to them"
            )
        if len({route.broker for route in named if route.external}) > 1:
            raise ValueError("one connector publishes all external routes: give them one broker")
        self._routes = {route.name: route for route in named}
        self.brokers: Mapping[str, object] = {}
        """The brokers by name, if known, so that `put` can refuse what one cannot carry."""

    @property
    def external(self) -> tuple[Route, ...]:
        """The routes that a connector publishes."""
        return tuple(route for route in self if route.external)

    def __iter__(self) -> Iterator[Route]:
        """Iterate over the routes in order."""
        return iter(self._routes.values())

    def of(self, message: Message) -> Route | None:
        """Return the route of a message's type, or None when none matches."""
        return self.of_type(message.type)

    def of_type(self, name: str) -> Route | None:
        """Return the route of a type's name, or None when none matches."""
        if name.startswith(_LOCAL):
            consumer, colon, _ = name.removeprefix(_LOCAL).partition(":")
            if consumer and colon:
                return _local_route(consumer)
        for route in self._routes.values():
            if matches_glob(route.types, name):
                return route
        return None

    def named(self, name: str) -> Route | None:
        """Return the route of that name."""
        return self._routes.get(name)


def introduce_route(route: Route, broker: object) -> None:
    """Tell the broker where the route publishes. Raises SettingsError if that does not fit."""
    destination = route.destination
    if not destination:
        return
    try:
        if isinstance(broker, UsesExisting):
            broker.add_destination(destination)
        elif (driver := getattr(broker, "name", "this broker")) not in _LOCAL_BROKERS:
            destination.require_only(driver)
    except SettingsError as error:
        raise SettingsError(f"route {route.name!r}: {error}") from None


def introduce_routes(routes: Routes, brokers: Mapping[str, object]) -> None:
    """Set `routes.brokers`, and tell each where its routes publish. Raises SettingsError."""
    routes.brokers = brokers
    for route in routes:
        if route.broker in brokers:
            introduce_route(route, brokers[route.broker])


def reaches_twice(route: Route, consumer: str) -> bool:
    """Return whether the broker may deliver copies of what `put` writes to this inbox."""
    return route.publish and consumer in route.consumers
