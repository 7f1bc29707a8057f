"""Convert between Postroom messages and Service Bus messages.

Messages without a key share 16 sessions, and ten consecutive ones go to the same session. An id or
key over 128 characters is sent as its first 40 characters, `~` and a hash. A replay gets such a
`MessageId` too, so that duplicate detection does not drop it. `traceparent` is also sent as
`Diagnostic-Id`, and a `correlation-id` of up to 128 characters as `CorrelationId`. A header whose
name the driver or the service uses gets the prefix `postroom-x-`. On a route with `queue`,
`postroom-type` is left out if `subject` equals it.

In a foreign message, null properties are omitted from the headers. An AMQP value body becomes its
text or bytes, and any other value becomes JSON. `broker_fields` has the typed application
properties, `correlation_id`, `reply_to`, `reply_to_session_id` and `to`. It also has `subject`,
unless that is the message's type and `broker_fields` would have nothing else.
"""

import hashlib
import json
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from azure.servicebus import ServiceBusMessage, ServiceBusReceivedMessage
from azure.servicebus.amqp import AmqpAnnotatedMessage, AmqpMessageBodyType, AmqpMessageProperties

from postroom._internal.clock import to_micros
from postroom.broker_fields import Value
from postroom.brokers.mapping import (
    INT64,
    decode_text,
    invalid_unicode,
    is_binary,
    parse_int64,
    parse_moment,
    set_received_fields,
)
from postroom.brokers.servicebus import fields
from postroom.brokers.servicebus.fields import fits
from postroom.codecs import received
from postroom.errors import RefusedForGood
from postroom.message import FIELDS, NO_HEADERS, REPLAY, Message
from postroom.message.cloudevents import OURS, Binding
from postroom.store.lane import lane_of

ID, KEY = "postroom-id", "postroom-key"
"""Hold the id and the key if `MessageId` and `SessionId` differ from them."""
TYPE = "postroom-type"
"""Holds the type if `Subject` does not."""
CONTENT_TYPE, VERSION = "postroom-content-type", "postroom-version"
DELIVER_AT, EXPIRES_AT = "postroom-deliver-at", "postroom-expires-at"
GROUP = "postroom-group"
"""Marks a replayed dead letter, which only the subscription of this name may handle."""
DEAD_LETTER_PROPERTIES = ("DeadLetterReason", "DeadLetterErrorDescription")

_SEQ = "postroom-seq"
_DIAGNOSTIC_ID = "Diagnostic-Id"
"""Where Azure's SDKs look for the trace context."""
_RESERVED = frozenset(
    {ID, KEY, TYPE, CONTENT_TYPE, VERSION, DELIVER_AT, EXPIRES_AT, GROUP, _DIAGNOSTIC_ID}
).union(DEAD_LETTER_PROPERTIES)
_ESCAPE = "postroom-x-"
_EVENTS = Binding("cloudEvents_", "cloudEvents:", "ce-")

_MAX_PROPERTY = 32 * 1024
_MAX_PROPERTIES = 63 * 1024
"""Of the limit of 64 KB, this leaves room for the system properties."""
_PROPERTY_OVERHEAD = 10
_MAX_SCALAR_BYTES = 16
_PARTITION = "postroom-partition-"
_UNKEYED = "postroom-unkeyed-"
_UNKEYED_SESSIONS = 16
_UNKEYED_RUN = 10
_TRACEPARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")


def encode(message: Message, *, exact: bool = False) -> ServiceBusMessage:
    """Return the message for the SDK. Raises RefusedForGood.

    With `exact`, as for a named queue, nothing is shortened, renamed or given a default.
    """
    try:
        system = _exact_system_properties(message) if exact else _system_properties(message)
        headers: Mapping[str, object] = message.headers
        system_bytes = _utf8_length(message.type)
        if FIELDS in headers:
            typed_headers, given = fields.for_sdk(message)
            if given.get("partition_key") and not exact:
                raise RefusedForGood("the property partition_key needs a route with `queue`")
            headers = {
                name: text for name, text in headers.items() if name != FIELDS
            } | typed_headers
            system |= given
            system_bytes += sum(map(_size_of, given.values()))
        properties = _properties(message, headers, exact=exact)
        _add_missing_fields(properties, message, system)
        _check_size(properties, system_bytes)
        return ServiceBusMessage(message.payload, application_properties=properties, **system)
    except UnicodeEncodeError as error:
        raise invalid_unicode() from error


def _system_properties(message: Message) -> dict[str, Any]:
    correlation = message.headers.get("correlation-id")
    return {
        "message_id": _message_id(message),
        "session_id": _session_id(message),
        "subject": message.type,
        # AMQP allows only ASCII here.
        "content_type": message.content_type if message.content_type.isascii() else None,
        "correlation_id": correlation if correlation and fits(correlation) else None,
    }


def _exact_system_properties(message: Message) -> dict[str, Any]:
    for name, text in (("id", message.id), ("key", message.key)):
        if text is not None and not fits(text):
            raise RefusedForGood(
                f"its {name} has over {fields.MAX_ID} characters, which Service Bus cannot carry"
            )
    exact = {"session_id": message.key, "subject": None, "correlation_id": None}
    return _system_properties(message) | exact


def _add_missing_fields(
    properties: dict[str, object], message: Message, system: Mapping[str, Any]
) -> None:
    """Add an application property for each field that its system property does not hold."""
    if system["message_id"] != message.id:
        properties[ID] = message.id
    if message.key is not None and system["session_id"] != message.key:
        properties[KEY] = message.key
    if system["subject"] != message.type:
        properties[TYPE] = message.type
    content_type = message.content_type
    is_sent = content_type and system["content_type"] == content_type
    # The property also keeps an envelope from being unwrapped.
    if not is_sent or "cloudevents" in content_type.lower():
        properties[CONTENT_TYPE] = content_type


def short_form(text: str, *variant: str) -> str:
    """Return a stable id within the length limit: the start of the text, and a hash of it all."""
    digest = hashlib.sha256(json.dumps([text, *variant]).encode()).hexdigest()
    return f"{text[:40]}~{digest[:40]}"


def _message_id(message: Message) -> str:
    """Return the id, or a variant of it where duplicate detection must see a different message."""
    if (replay := message.headers.get(REPLAY)) is not None:
        return short_form(message.id, replay)
    return message.id if fits(message.id) else short_form(message.id)


def _session_id(message: Message) -> str:
    """Return the key. Messages without one share a few sessions, which are slow to open."""
    key = message.key
    if key is None:
        seq = message.headers.get(_SEQ, "")[:20]
        return f"{_UNKEYED}{int(seq) // _UNKEYED_RUN % _UNKEYED_SESSIONS if seq.isdecimal() else 0}"
    return session_of(key, None)


def session_of(key: str, partitions: int | None) -> str:
    """Return a key's session. Part of the wire format: all releases must agree."""
    if partitions is not None:
        return f"{_PARTITION}{lane_of(key, '') % partitions}"
    return key if fits(key) and not key.startswith(_UNKEYED) else short_form(key)


def set_session(
    encoded: ServiceBusMessage | AmqpAnnotatedMessage, key: str, partitions: int | None
) -> None:
    """Put the message in its key's session, and keep the key in a property."""
    raw: Any = encoded.raw_amqp_message if isinstance(encoded, ServiceBusMessage) else encoded
    raw.properties.group_id = session_of(key, partitions)
    raw.application_properties = {**(raw.application_properties or {}), KEY: key}


def session_in(raw: ServiceBusReceivedMessage) -> str:
    """Return the session of a received message; empty if it has none."""
    return _text((raw.raw_amqp_message.properties or AmqpMessageProperties()).group_id)


def in_partition(raw: ServiceBusReceivedMessage) -> bool:
    """Return whether the message's session is shared by many keys."""
    return session_in(raw).startswith(_PARTITION)


def is_foreign(raw: ServiceBusReceivedMessage) -> bool:
    """Return whether a producer other than a relay chose the message's session."""
    return not (_SEQ.encode() in (raw.application_properties or {}) or in_partition(raw))


def _properties(message: Message, headers: Mapping[str, object], *, exact: bool) -> dict[Any, Any]:
    if not exact:
        found = {_wire_name(name): value for name, value in headers.items()}
    elif OURS in headers:
        found = {_EVENTS.sent(name) or name: value for name, value in headers.items()}
    else:
        found = dict(headers)
    if (traceparent := message.headers.get("traceparent")) is not None:
        found.setdefault(_DIAGNOSTIC_ID, traceparent)
    # As text: the SDK would choose a different integer type for each size.
    if message.version is not None:
        if message.version not in INT64:
            raise RefusedForGood("its version does not fit into 64 bits")
        found[VERSION] = str(message.version)
    if message.deliver_at is not None:
        found[DELIVER_AT] = str(to_micros(message.deliver_at))
    if message.expires_at is not None:
        found[EXPIRES_AT] = str(to_micros(message.expires_at))
    return found


def _check_size(properties: Mapping[str, object], total: int) -> None:
    """Check what the service would report in the same way as a full queue."""
    for name, value in properties.items():
        size = _utf8_length(name) + _size_of(value) + _PROPERTY_OVERHEAD
        if size > _MAX_PROPERTY:
            raise RefusedForGood(
                f"its header {name[:80]!r} has {size} bytes, but Service Bus allows 32 KB"
            )
        total += size
    if total > _MAX_PROPERTIES:
        raise RefusedForGood(f"its headers have {total} bytes, but Service Bus allows 64 KB")


def _size_of(value: object) -> int:
    if isinstance(value, str):
        return _utf8_length(value)
    return len(value) if isinstance(value, bytearray) else _MAX_SCALAR_BYTES


def _utf8_length(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode())


@lru_cache(maxsize=4096)
def _wire_name(name: str) -> str:
    if (attribute := _EVENTS.sent(name)) is not None:
        return attribute
    special = not name or name in _RESERVED or name.startswith(_ESCAPE) or _EVENTS.received(name)
    return _ESCAPE + name if special else name


def decode(raw: ServiceBusReceivedMessage, topic: str) -> Message:
    """Convert a message from any producer, whatever it contains.

    A missing `Subject` defaults to the topic. A missing id becomes the empty string, which
    consumers treat as no id. A CloudEvent is read from its own attributes.
    """
    system = raw.raw_amqp_message.properties or AmqpMessageProperties()
    properties = properties_of(raw)
    session = _text(system.group_id)
    key = None if not session or session.startswith(_UNKEYED) else session
    headers = _headers(properties, system)
    _add_broker_fields(headers, raw, system, properties)
    message = Message(
        id=properties.get(ID, _text(system.message_id)),
        type=properties.get(TYPE, topic if system.subject is None else _text(system.subject)),
        content_type=properties.get(
            CONTENT_TYPE, _text(system.content_type) or "application/octet-stream"
        ),
        payload=_payload(raw),
        topic=topic,
        key=properties.get(KEY, key),
        version=parse_int64(properties.get(VERSION)),
        headers=headers or NO_HEADERS,
        deliver_at=parse_moment(properties.get(DELIVER_AT)),
        expires_at=parse_moment(properties.get(EXPIRES_AT)),
    )
    return received(message, typed=CONTENT_TYPE in properties)


def native_id_of(raw: ServiceBusReceivedMessage, topic: str) -> str:
    """Return the entity, sequence number and enqueue time; a recreated entity reuses numbers."""
    enqueued_at = to_micros(raw.enqueued_time_utc) if raw.enqueued_time_utc else 0
    return f"{topic}:{raw.sequence_number}:{enqueued_at}"


def replayed_for(raw: ServiceBusReceivedMessage) -> str:
    """Return the only subscription that may handle a replayed dead letter; else empty."""
    return _text((raw.application_properties or {}).get(GROUP.encode()))


def properties_of(raw: ServiceBusReceivedMessage) -> dict[str, str]:
    """Return the application properties as text; the SDK returns bytes."""
    found = raw.application_properties or {}
    return {_text(name): _text(value) for name, value in found.items() if value is not None}


def _headers(properties: Mapping[str, str], system: AmqpMessageProperties) -> dict[str, str]:
    found = {_header_name(name): text for name, text in properties.items() if name not in _RESERVED}
    if _TRACEPARENT.fullmatch(properties.get(_DIAGNOSTIC_ID, "")):
        found.setdefault("traceparent", properties[_DIAGNOSTIC_ID])
    if system.correlation_id:
        found.setdefault("correlation-id", _text(system.correlation_id))
    if system.content_encoding:
        found["content-encoding"] = _text(system.content_encoding)
    return found


@lru_cache(maxsize=4096)
def _header_name(wire_name: str) -> str:
    if wire_name.startswith(_ESCAPE):
        return wire_name.removeprefix(_ESCAPE)
    return _EVENTS.received(wire_name) or wire_name


def _add_broker_fields(
    headers: dict[str, str],
    raw: ServiceBusReceivedMessage,
    system: AmqpMessageProperties,
    texts: Mapping[str, str],
) -> None:
    """Keep what an ordinary message lacks; `texts` are the application properties."""
    typed_headers: dict[str, Value] = {
        _header_name(_text(name)): value
        for name, value in (raw.application_properties or {}).items()
        if _is_typed(value) and _text(name) not in _RESERVED
    }
    properties = {
        name: _text(value)
        for name, amqp_name in fields.RECEIVED_PROPERTIES.items()
        if (value := getattr(system, amqp_name)) is not None
    }
    is_ordinary = not properties or properties == {"correlation_id": texts.get("correlation-id")}
    if is_ordinary and not typed_headers and TYPE not in texts:
        properties = {}
    elif system.subject is not None:
        properties["subject"] = _text(system.subject)
    set_received_fields(headers, typed_headers, properties)


def _is_typed(value: object) -> bool:
    """Return whether a property is not text, which the SDK also returns as bytes."""
    return (
        is_binary(value) if isinstance(value, bytes) else isinstance(value, fields.RECEIVED_TYPES)
    )


def _payload(raw: ServiceBusReceivedMessage) -> bytes:
    """Return the body. JMS and older clients send a value instead of bytes; a map becomes JSON."""
    body = raw.body
    if raw.body_type == AmqpMessageBodyType.DATA:
        return b"".join(body)
    if raw.body_type == AmqpMessageBodyType.SEQUENCE:
        body = [item for section in body for item in section]
    if body is None or isinstance(body, bytes | bytearray | memoryview):
        return bytes(body or b"")
    return body.encode() if isinstance(body, str) else json.dumps(_plain(body)).encode()


def _plain(value: object) -> object:
    if isinstance(value, dict):
        return {_text(name): _plain(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    return value if value is None or isinstance(value, int | float) else _text(value)


def _text(value: object) -> str:
    if isinstance(value, bytes | bytearray | memoryview):
        return decode_text(bytes(value))
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)
