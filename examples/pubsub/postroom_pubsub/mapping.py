"""Convert between Postroom's messages and those of Pub/Sub.

The payload is the data, and a header is an attribute if the service allows that. All other fields
are one JSON object, split over the attributes `postroom-0`, `postroom-1` and so on.
"""

import hashlib
import json
import zlib
from collections.abc import Mapping
from datetime import datetime
from itertools import count, takewhile

from google.pubsub_v1 import PubsubMessage

from postroom import Message
from postroom.codecs import received
from postroom.errors import RefusedForGood

MAX_PAYLOAD_BYTES = 9_800_000
"""A request has at most 10 MB, which includes up to 128 kB of attributes."""

_MAX_ATTRIBUTES = 98
"""The service allows 100, and a dead letter needs two more."""
_MAX_PLAIN_HEADERS = 50
_MAX_NAME_BYTES = 256
_MAX_VALUE_BYTES = 1024
_MAX_KEY_BYTES = 1024
_CONTENT_TYPE = "content-type"
_TYPE = "postroom-type"
_RESERVED_PREFIXES = ("goog", "postroom", _CONTENT_TYPE)


def encode(message: Message) -> PubsubMessage:
    """Return the message to publish. Raises RefusedForGood if it is over a limit."""
    if len(message.payload) > MAX_PAYLOAD_BYTES:
        raise RefusedForGood(
            f"its payload has {len(message.payload)} bytes, and Pub/Sub takes "
            f"{MAX_PAYLOAD_BYTES}; store the data elsewhere and send a reference"
        )
    try:
        attributes = _attributes(message)
        ordering_key = _ordering_key(message.key)
    except UnicodeEncodeError as error:
        raise RefusedForGood("one of its fields is not valid Unicode") from error
    if len(attributes) > _MAX_ATTRIBUTES:
        raise RefusedForGood("its headers exceed Pub/Sub's attributes; move data into the payload")
    return PubsubMessage(data=message.payload, attributes=attributes, ordering_key=ordering_key)


def encode_dead_letter(message: Message, reason: str) -> PubsubMessage:
    """Return a copy with the original topic and the start of the reason."""
    encoded = encode(message)
    for name, text in (("postroom-topic", message.topic), ("postroom-reason", reason or "none")):
        start = text.encode(errors="backslashreplace")[:_MAX_VALUE_BYTES]
        encoded.attributes[name] = start.decode(errors="ignore")
    return encoded


def native_id(raw: PubsubMessage, topic_path: str) -> str:
    """Return an id that no other message has; `message_id` is unique only within one topic."""
    published = PubsubMessage.pb(raw).publish_time.ToMicroseconds()
    return f"{raw.message_id}-{published}-{zlib.crc32(topic_path.encode()):08x}"


def decode(raw: PubsubMessage, topic: str, fallback_id: str) -> Message:
    """Convert a message from any sender. Never raises, so that no message can stop a consumer."""
    attributes = dict(raw.attributes)
    if "postroom-0" in attributes:
        try:
            return received(_own_message(raw.data, attributes, topic), typed=True)
        except ValueError, LookupError, TypeError, RecursionError:
            # It may be a changed duplicate, or a new message with copied attributes. Without an
            # id, it becomes a dead letter instead of being repeated or dropped.
            fallback_id = ""
    is_typed = _TYPE in attributes
    attributes.pop("postroom-fields", None)  # only a driver may set this header
    message = Message(
        id=attributes.pop("postroom-id", fallback_id),
        type=attributes.pop(_TYPE, topic),
        content_type=attributes.pop(_CONTENT_TYPE, "application/octet-stream"),
        key=raw.ordering_key or None,
        topic=topic,
        payload=raw.data,
        headers=attributes,
    )
    return received(message, typed=is_typed)


def _attributes(message: Message) -> dict[str, str]:
    attributes: dict[str, str] = {}
    other_headers: dict[str, str] = {}
    for name, value in message.headers.items():
        is_plain = _fits(name, _MAX_NAME_BYTES) and _fits(value) and not _is_reserved(name)
        if is_plain and len(attributes) < _MAX_PLAIN_HEADERS:
            attributes[name] = value
        else:
            other_headers[name] = value
    fields = {
        "id": message.id,
        "type": message.type,
        "content_type": message.content_type,
        "key": message.key,
        "version": message.version,
        "deliver_at": message.deliver_at and message.deliver_at.isoformat(),
        "expires_at": message.expires_at and message.expires_at.isoformat(),
        "headers": other_headers,
        "crc32": zlib.crc32(message.payload),
    }
    # The JSON is ASCII, so each character is one byte.
    text = json.dumps(fields, separators=(",", ":"))
    for number, start in enumerate(range(0, len(text), _MAX_VALUE_BYTES)):
        attributes[f"postroom-{number}"] = text[start : start + _MAX_VALUE_BYTES]
    # These copies are for filters, and for consumers that do not use Postroom.
    copies = {_TYPE: message.type, _CONTENT_TYPE: message.content_type}
    return attributes | {name: value for name, value in copies.items() if _fits(value)}


def _own_message(payload: bytes, attributes: Mapping[str, str], topic: str) -> Message:
    names = takewhile(attributes.__contains__, (f"postroom-{number}" for number in count()))
    fields = json.loads("".join(attributes[name] for name in names))
    if fields["crc32"] != zlib.crc32(payload):
        raise ValueError("the attributes belong to another payload")
    headers = {name: value for name, value in attributes.items() if not _is_reserved(name)}
    headers.update(fields["headers"])
    texts = (fields["id"], fields["type"], fields["content_type"], *headers, *headers.values())
    if not (
        all(isinstance(text, str) for text in texts)
        and isinstance(fields["key"], str | None)
        and isinstance(fields["version"], int | None)
    ):
        raise TypeError("a field has the wrong type")
    return Message(
        id=fields["id"],
        type=fields["type"],
        content_type=fields["content_type"],
        key=fields["key"],
        version=fields["version"],
        deliver_at=_parse_time(fields["deliver_at"]),
        expires_at=_parse_time(fields["expires_at"]),
        topic=topic,
        payload=payload,
        headers=headers,
    )


def _parse_time(text: str | None) -> datetime | None:
    time = None if text is None else datetime.fromisoformat(text)
    if time is not None and time.tzinfo is None:
        raise ValueError("a time has no zone")
    return time


def _ordering_key(key: str | None) -> str:
    if key is None:
        return ""
    # An empty ordering key would mean no order.
    return key if _fits(key, _MAX_KEY_BYTES) else hashlib.sha256(key.encode()).hexdigest()


def _is_reserved(name: str) -> bool:
    return name.lower().startswith(_RESERVED_PREFIXES)


def _fits(text: str, limit: int = _MAX_VALUE_BYTES) -> bool:
    return 0 < len(text.encode()) <= limit
