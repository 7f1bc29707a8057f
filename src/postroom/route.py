"""Routes: which way a type of message goes, and by which rules."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Literal

from postroom._arguments import check_arguments, check_fields
from postroom.cloudevents import is_source
from postroom.message import Message
from postroom.retry import RetryPolicy
from postroom.store import consumer_of, inbox_route

DEFAULT_BROKER = "default"
"""What the broker is called that `broker` in the settings gives the address of."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """The rules for the messages whose type matches one of `types`."""

    name: str = "default"
    types: tuple[str, ...] = ("*",)
    """Names or patterns (`shop.*`) of message types."""
    topic: str | None = None
    """Where they go; None means a topic named like the type."""
    broker: str = DEFAULT_BROKER
    """The broker that they go to, by its name in the settings."""
    consumers: tuple[str, ...] = ()
    """Consumers in this same database that get them by the put itself, instead of any broker."""
    retry: RetryPolicy = field(default_factory=RetryPolicy)
    on_dead: Literal["continue", "park"] = "continue"
    """What a dead message does to its key: let the next go on, or wait for a person."""
    pipelined_keys: bool = False
    """Send several messages of one key at once: faster, but a partial refusal loses the order."""
    at_most_once: bool = False
    """Delete first and send second: never twice, but what a crash or a refusal meets is lost."""
    cloudevents: str | None = None
    """Send them as CloudEvents too, of this source: a URI, or a part of one such as `/shop`."""
    allow_no_subscribers: bool = False
    """Count a message as sent when the broker drops it because its topic has no subscriber."""

    @property
    def places(self) -> tuple[str, ...]:
        """Under which names its messages stand in the table: its own, or its consumers' inboxes."""
        return tuple(inbox_route(each) for each in self.consumers) or (self.name,)

    def __post_init__(self) -> None:
        """Refuse a source that no CloudEvent can have."""
        check_fields(self)
        if self.cloudevents is not None and not is_source(self.cloudevents):
            raise ValueError(
                f"cloudevents: {self.cloudevents!r} is no source of events; write a URI without "
                "blanks, such as https://example.com/shop"
            )


class Routes:
    """All routes of a process, in order; the first that matches a type takes it."""

    def __init__(self, routes: Sequence[Route] = ()) -> None:
        """Take the routes in order; a catch-all `default` follows them unless one is named so."""
        check_arguments(Routes.__init__, ValueError, routes=routes)
        named = list(routes)
        if all(route.name != "default" for route in named):
            named.append(Route())
        names = [route.name for route in named]
        if len(set(names)) != len(names):
            raise ValueError("two routes have the same name")
        if taken := [name for name in names if consumer_of(name) is not None]:
            raise ValueError(
                f"a route cannot be called {taken[0]!r}: what consumers have stored stands under "
                "such names; see `consumers` for a route to them"
            )
        self._routes = {route.name: route for route in named}

    def __iter__(self) -> Iterator[Route]:
        """Go through the routes in order."""
        return iter(self._routes.values())

    def of(self, message: Message) -> Route | None:
        """Return the route of a message's type, or None when none matches."""
        return self.of_type(message.type)

    def of_type(self, name: str) -> Route | None:
        """Return the route of a type's name, or None when none matches."""
        for route in self._routes.values():
            if any(fnmatchcase(name, pattern) for pattern in route.types):
                return route
        return None

    def named(self, name: str) -> Route | None:
        """Return the route of that name."""
        return self._routes.get(name)
