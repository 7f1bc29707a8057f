"""Convert between messages and table rows."""

import json
from datetime import datetime
from typing import Any

from postroom._internal.clock import from_micros, to_micros
from postroom.brokers.mapping import invalid_unicode, too_large
from postroom.codecs import received
from postroom.errors import RefusedForGood
from postroom.message import NO_HEADERS, Message

COLUMNS = "topic, key, id, type, version, content_type, payload, headers, deliver_at, expires_at"
"""The columns of a message, in the order of `to_row` and `from_row`."""
PLACEHOLDERS = ", ".join("?" * 10)

Row = tuple[Any, ...]
_INT64_LIMIT = 2**63
_encode = json.JSONEncoder().encode
_decode = json.JSONDecoder().decode


def refusal(message: Message, limit: int) -> RefusedForGood | None:
    """Return the error for a message that can never be stored, otherwise None."""
    size = len(message.payload)
    if size > limit:
        return too_large(size, limit)
    if message.version is not None and not -_INT64_LIMIT <= message.version < _INT64_LIMIT:
        return RefusedForGood("its version does not fit into 64 bits")
    texts = (message.id, message.type, message.topic, message.key, message.content_type)
    try:
        "".join(filter(None, (*texts, *message.headers, *message.headers.values()))).encode()
    except UnicodeEncodeError:
        return invalid_unicode()
    return None


def to_row(message: Message) -> Row:
    """Return the columns of a message."""
    return (
        message.topic,
        message.key,
        message.id,
        message.type,
        message.version,
        message.content_type,
        message.payload,
        _encode(dict(message.headers)) if message.headers else "{}",
        _micros(message.deliver_at),
        _micros(message.expires_at),
    )


def from_row(row: Row) -> Message:
    """Return the message for these columns, applying any CloudEvent attributes."""
    topic, key, message_id, type_, version, content_type, payload, headers, *moments = row
    deliver_at, expires_at = moments
    message = Message(
        topic=topic,
        key=key,
        id=message_id,
        type=type_,
        version=version,
        content_type=content_type,
        payload=payload,
        headers=NO_HEADERS if headers == "{}" else _decode(headers),
        deliver_at=None if deliver_at is None else from_micros(deliver_at),
        expires_at=None if expires_at is None else from_micros(expires_at),
    )
    return received(message, typed=bool(message_id))


def _micros(moment: datetime | None) -> int | None:
    return None if moment is None else to_micros(moment)
