"""Convert between messages and CloudEvents 1.0 attributes, in binary mode.

Within Postroom, an attribute is a `ce-...` header of the message. Each driver renames it as its
protocol binding requires, which is the only difference between brokers.

An attribute identifies Postroom's own events, which keep their message id. A bridge that drops it
changes the id, so a consumer must receive through one path only.

On RabbitMQ, Postroom follows the released AMQP binding. Knative and the Python SDK's `rabbitmq`
module know only the prefix `ce-`, and do not recognize its events. That SDK's Kafka and AMQP
modules (2.2) do.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from functools import lru_cache

from postroom._internal.clock import nearest_moment
from postroom.message import Message

SPECVERSION = "ce-specversion"
"""Every CloudEvent has it, and no other message."""
OURS = "postroom-cloudevent"
"""Marks an event that Postroom created, whose message id and type are sent separately."""

_AS_HEADERS = {
    "ce-traceparent": "traceparent",
    "ce-tracestate": "tracestate",
    "ce-correlationid": "correlation-id",
    "ce-causationid": "causation-id",
}
"""CloudEvents extensions and the Postroom headers that they correspond to."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_UUID7 = re.compile(r"([0-9a-f]{8})-([0-9a-f]{4})-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
_ATTRIBUTE = re.compile(r"ce-([a-z0-9]+)")
_NAME = re.compile(r"[a-z0-9]+")


def event_of(message: Message, source: str) -> Message:
    """Return the message with the attributes of a CloudEvent of that source.

    The message's own `ce-...` headers take precedence, except for the id, type and spec version.
    The time comes from the message id, so it is the same on every duplicate.
    """
    headers = message.headers
    optional = {
        "ce-time": _time_of(message.id),
        "ce-partitionkey": message.key,
        **{attribute: headers.get(name) for attribute, name in _AS_HEADERS.items()},
    }
    attributes = {name: text for name, text in optional.items() if text and _is_string(text)}
    fixed = {SPECVERSION: "1.0", "ce-id": message.id, "ce-type": message.type, OURS: "1"}
    return message.with_headers({"ce-source": source, **attributes, **headers, **fixed})


def understood(message: Message) -> Message:
    """Give a foreign CloudEvent its own id, type and key; return any other message unchanged.

    An event's id is unique only within its source, so the message id combines both: `/shop 42`.
    """
    headers = message.headers
    if SPECVERSION not in headers or OURS in headers:
        return message
    source, name, kind = (headers.get(f"ce-{each}") for each in ("source", "id", "type"))
    if not (source and name and kind):
        return message
    key = message.key if message.key is not None else headers.get("ce-partitionkey") or None
    return replace(
        message,
        id=f"{source} {name}",
        type=kind,
        key=key,
        headers={**_attributes_of(headers), **headers},
    )


def is_source(text: str) -> bool:
    """Return whether the text can be an event source: a URI, or a reference such as `/shop`."""
    return bool(text) and text.isprintable() and " " not in text


class Binding:
    """Maps attributes to and from the header names of one protocol."""

    def __init__(self, *prefixes: str) -> None:
        """Write the first of these prefixes, and read all of them."""
        self._prefixes = prefixes
        self.sent = lru_cache(maxsize=4096)(self._sent)
        self.received = lru_cache(maxsize=4096)(self._received)

    def _sent(self, name: str) -> str | None:
        """Return the wire name of an attribute header; None for any other header."""
        found = _ATTRIBUTE.fullmatch(name)
        return f"{self._prefixes[0]}{found[1]}" if found else None

    def _received(self, name: str) -> str | None:
        """Return the `ce-...` header for a wire name; None if it is not an attribute."""
        for prefix in self._prefixes:
            if name.startswith(prefix) and _NAME.fullmatch(name, len(prefix)):
                return f"ce-{name.removeprefix(prefix)}"
        return None


def _attributes_of(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: headers[each] for each, name in _AS_HEADERS.items() if each in headers}


def _time_of(message_id: str) -> str | None:
    """Return the timestamp of a UUIDv7 in RFC 3339 format; None for any other id."""
    found = _UUID7.fullmatch(message_id)
    if found is None:
        return None
    moment = nearest_moment(int(found[1] + found[2], 16) * 1000)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _is_string(text: str) -> bool:
    """Whether the specification allows the text as a value."""
    return _CONTROL.search(text) is None
