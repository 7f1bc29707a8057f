"""Which handler takes which type: a small table, filled by a decorator."""

import inspect
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, NamedTuple

from postroom._arguments import check_arguments, check_run
from postroom._clock import check_span
from postroom.codecs import decode
from postroom.codecs.foreign import MAX_DECOMPRESSED, envelope_types
from postroom.errors import SettingsError, UnknownType
from postroom.message import Message, message_type
from postroom.route import Routes

Handler = Callable[[Any, Any], Any]
SHORTEST_TIMEOUT = timedelta(milliseconds=1)

_UNEVALUATED: dict[str, Any] = {}
if sys.version_info >= (3, 14):
    from annotationlib import Format

    # Annotations may use names that are imported only under TYPE_CHECKING.
    _UNEVALUATED = {"annotation_format": Format.FORWARDREF}


@dataclass(frozen=True, slots=True)
class _Registration:
    handler: Handler
    into: type | None
    name: str
    timeout: timedelta | None


class KeyedType(NamedTuple):
    """A handled type that declares a key."""

    key: str
    topic: str
    explicit: bool
    """Whether somebody chose the topic."""


class Handlers:
    """Handlers by the name of the type."""

    def __init__(self) -> None:
        """Begin with none."""
        self._table: dict[str, _Registration] = {}
        self._topics: list[tuple[str | None, tuple[str, ...]]] = []
        self._untyped: dict[str, _Registration | None] = {}
        """What a message without a type is, by its topic; None where several types arrive."""
        self._keyed: list[tuple[str, str, str | None]] = []
        self.complete = False
        """Whether a consumer runs with them, which asks for their topics and their kind once."""

    def __iter__(self) -> Iterator[Handler]:
        """Go through the handlers."""
        return (registration.handler for registration in self._table.values())

    def topics(self, routes: Routes) -> tuple[str, ...]:
        """Return the topics that carry what the handlers take, in the order of registration.

        What was said at the registration comes first, then the topic of the type's route.
        """
        found: dict[str, None] = {}
        for topic, names in self._topics:
            for name in names:
                route = routes.of_type(name)
                found[topic or (route and route.topic) or name] = None
        return tuple(found)

    def keyed(self, routes: Routes) -> Iterator[KeyedType]:
        """Yield the types that declare a key."""
        for name, key, topic in self._keyed:
            route = routes.of_type(name)
            if route is None or not route.consumers:
                chosen = topic or (route.topic if route else None)
                yield KeyedType(key, chosen or name, explicit=bool(chosen))

    def add(
        self,
        kind: type | str,
        handler: Handler,
        *,
        into: type | None,
        topic: str | None,
        timeout: timedelta | None = None,
    ) -> None:
        """Let the handler take a class, by its name and aliases, or a name."""
        if self.complete:
            raise SettingsError("the consumer runs already: register all its handlers before")
        check_arguments(
            Handlers.add, SettingsError, kind=kind, into=into, topic=topic, timeout=timeout
        )
        if timeout is not None:
            check_span("timeout", timeout, least=SHORTEST_TIMEOUT)
        require_context(handler)
        names: tuple[str, ...]
        if isinstance(kind, str):
            names = (kind,)
        else:
            stamp = message_type(kind)
            if stamp is None:
                raise SettingsError(
                    f"{kind.__name__} has no stable name; decorate it with "
                    '@message("...") or register the handler for a name'
                )
            names = stamp.names
            into = into or kind
            topic = topic or stamp.topic or None
            if stamp.key is not None:
                self._keyed.append((stamp.name, stamp.key, topic))
        function = getattr(handler, "func", handler)  # a partial has no name of its own
        label = getattr(function, "__name__", type(function).__name__)
        registration = _Registration(handler, into, label, timeout)
        for name in names:
            if name in self._table:
                raise SettingsError(f"two handlers take {name}; one consumer has one for a type")
            self._table[name] = registration
        if topic is not None:
            self._untyped[topic] = None if topic in self._untyped else registration
        self._topics.append((topic, names))

    def of(self, message: Message, max_bytes: int = MAX_DECOMPRESSED) -> tuple[Handler, object]:
        """Return the handler of a message and the event for it.

        One without a type is what was registered for its topic, if that is one type alone.
        Raises UnknownType for what a newer worker may know, a type or a revision of it, and
        Undecodable for what no worker can read.
        """
        registration = self._find(message)
        if registration is None:
            kind = message.type or ", ".join(envelope_types(message)) or _no_type(message)
            raise UnknownType(f"no handler takes {kind}")
        if registration.into is None:
            return registration.handler, message
        return registration.handler, decode(message, registration.into, max_bytes=max_bytes)

    def name_and_timeout(self, message: Message) -> tuple[str, timedelta | None]:
        """Return the name of the message's handler, and the timeout it was registered with."""
        registration = self._find(message)
        return ("", None) if registration is None else (registration.name, registration.timeout)

    def _find(self, message: Message) -> _Registration | None:
        kind = message.type or message.topic
        registration = self._table.get(kind)
        if registration is not None or kind != message.topic:
            return registration
        # Drivers name a message without a type after its topic.
        listed = (self._table[name] for name in envelope_types(message) if name in self._table)
        return self._untyped.get(message.topic) or next(listed, None)


def _no_type(message: Message) -> str:
    if message.topic:
        return f"a message without a type from the topic {message.topic}"
    return "a message without a type or topic; have the sender set a type or a routing key"


def require_types(types: Sequence[object]) -> None:
    """Refuse `@consumer.on` without its parentheses, which would register nothing."""
    if not types or any(inspect.isroutine(one) for one in types):
        raise SettingsError("say which events it takes: @consumer.on(OrderPlaced)")


def require_context(handler: Handler) -> None:
    """Refuse a function that cannot be given an event and its context, or that yields."""
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise SettingsError(f"{handler.__name__} yields, and would never run: leave `yield` out")
    try:
        # A decorator may give more than it is given, so what it wraps is not asked.
        signature = inspect.signature(handler, follow_wrapped=False, **_UNEVALUATED)
    except ValueError:  # some functions written in C do not tell
        return
    try:
        signature.bind(object(), object())
    except TypeError:
        name = getattr(handler, "__name__", "the handler")
        raise SettingsError(
            f"{name}{signature} cannot be a handler, which takes two arguments: "
            f"def {name}(event, context)"
        ) from None


def require_run(result: object) -> None:
    """Raise TypeError if a handler gave back what has still to run: nobody would run it."""
    check_run(
        result,
        "handler",
        "what decorates an async function has to be one as well, and to await it",
    )


def is_async(handler: Handler) -> bool:
    """Say whether calling the handler gives something to await."""
    call = inspect.unwrap(handler)
    return inspect.iscoroutinefunction(call) or inspect.iscoroutinefunction(
        getattr(call, "__call__", None)  # noqa: B004 - the method itself is looked at
    )
