"""Resolve the setting `sends`, which declares the messages that an application publishes."""

import pkgutil
import re
from collections.abc import Iterable
from typing import Any, NamedTuple

from postroom.codecs import decode, encode
from postroom.codecs.revisions import revision_of
from postroom.codecs.serializers import codec_of
from postroom.errors import PostroomError, SettingsError
from postroom.message import Message, MessageType, message_type
from postroom.policies.route import Route, Routes
from postroom.settings import Settings


class Sent(NamedTuple):
    """A type that is published to a topic."""

    cls: Any
    """None if only the type's name is declared."""
    declared: MessageType
    route: Route
    topic: str


def sent_types(settings: Settings) -> list[Sent]:
    """Import the classes that `sends` names; those that only local consumers get are left out."""
    routes = Routes(settings.routes)
    sent = {}
    for entry in settings.sends:
        given, topic = entry if isinstance(entry, tuple) else (entry, None)
        cls, declared = _described(given)
        route = routes.of_type(declared.name)
        if route is None:
            raise SettingsError(f"sends: no route matches {declared.name}; add it to a route")
        if route.uses_broker:
            topic = topic or declared.topic or route.topic or declared.name
            sent[cls, declared.name, topic] = Sent(cls, declared, route, topic)
    return list(sent.values())


def _described(given: Any) -> tuple[type | None, MessageType]:
    if isinstance(given, str):
        if not re.fullmatch(r"[\w.]+:[\w.]+", given):
            return None, MessageType(name=given)
        try:
            given = pkgutil.resolve_name(given)
        except (ImportError, AttributeError, ValueError) as error:
            raise SettingsError(f"sends: cannot import {given!r}: {error}") from error
    declared = (
        message_type(given) if isinstance(given, type) or hasattr(given, "__origin__") else None
    )
    if declared is None:
        raise SettingsError(f'sends: {given!r:.80} has no type name; put @message("...") above it')
    return given, declared


def assert_declared(settings: Settings, messages: Iterable[Message]) -> None:
    """Raise AssertionError if a published message differs from what `sends` declares."""
    __tracebackhide__ = True
    routes, sent = Routes(settings.routes), sent_types(settings)
    published = [each for each in messages if getattr(routes.of(each), "uses_broker", False)]
    if not published:
        raise AssertionError(
            "no message for a broker was put, so nothing was compared with `sends`"
        )
    problems = dict.fromkeys(filter(None, (_difference(message, sent) for message in published)))
    if problems:
        raise AssertionError("\n".join(problems))


def _difference(message: Message, sent: list[Sent]) -> str | None:
    of_type = [entry for entry in sent if entry.declared.name == message.type]
    if not of_type:
        return f"{message.type} was put, but is not declared; add its class to `sends`"
    on_topic = [entry for entry in of_type if entry.topic == message.topic]
    if not on_topic:
        pair = f"({getattr(of_type[0].cls, '__name__', repr(message.type))}, {message.topic!r})"
        return f"{message.type} was put to the topic {message.topic}; add {pair} to `sends`"
    problems = [_difference_from_class(message, entry) for entry in on_topic]
    return f"{message.type} {problems[0]}" if all(problems) else None


def _difference_from_class(message: Message, entry: Sent) -> str | None:
    cls, declared = entry.cls, entry.declared
    if cls is None or not has_schema(cls) or message.broker_fields.tombstone:
        return None
    other_class = f"was not put as a {cls.__name__}; put one, or declare what was put in `sends`"
    if revision_of(message) != declared.revision:
        return other_class
    try:
        expected = encode(decode(message, cls), type=cls)
    except PostroomError:
        return other_class
    if expected.key != message.key:
        return "was put with a key that its class does not give; name that field in its @message"
    return None


def has_schema(cls: Any) -> bool:
    """Return whether the class alone decides its bytes; a codec's functions may call a server."""
    codec = codec_of(cls)
    return codec is None or (codec.is_json and codec.encode is None and codec.encode_key is None)
