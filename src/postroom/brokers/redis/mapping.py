"""Convert between messages and stream entries.

On an existing stream, an entry that starts with `id`, `type` and `content_type` and has a `payload`
is read in Postroom's format, and an entry from a route needs no id rule. In an entry that arrives
as a JSON object, each field is UTF-8 text, which is converted where the handler's class declares a
number or a boolean. A header that is not UTF-8, or has a NUL, is also in `broker_fields`, as bytes.
On Postroom's own streams, a missing `payload` is empty, and a position starts with the topic and
ends with a partition other than 0, as in `@3`.
"""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from hashlib import sha256
from itertools import takewhile

from postroom._internal.clock import nearest_moment, to_micros
from postroom.broker import Source
from postroom.brokers.mapping import decode_text, invalid_unicode, is_binary, set_received_fields
from postroom.brokers.redis.protocol import bulk
from postroom.brokers.sources import DEFAULT_SOURCE
from postroom.codecs import received
from postroom.codecs.decoding import TEXT_FIELDS
from postroom.codecs.validation import RESERVED
from postroom.errors import RefusedForGood
from postroom.message import FIELDS, NO_HEADERS, SENSITIVE, Message
from postroom.message.cloudevents import SPECVERSION, Binding

ID, TYPE, CONTENT_TYPE, PAYLOAD = b"id", b"type", b"content_type", b"payload"
KEY, VERSION = b"key", b"version"
DELIVER_AT, EXPIRES_AT = b"deliver_at", b"expires_at"
HEADER = b"header:"
"""The prefix of header fields. Unknown fields from other programs are also read as headers."""

_EVENTS = Binding("ce-", "ce_")
"""CloudEvents has no Redis binding: write the NATS prefix, and also read the Kafka one."""
_EVENT_TYPE = b"ce-datacontenttype"

# Extra fields of dead letters and replayed entries.
TOPIC, ENTRY = b"postroom-topic", b"postroom-entry"
REASON, ATTEMPTS, DIED_AT = b"postroom-reason", b"postroom-attempts", b"postroom-died-at"
ONLY = b"postroom-only"
"""The group that a replayed entry is for; other groups skip it."""
SOURCE_GROUP, PAYLOAD_FIELD = b"postroom-source-group", b"postroom-payload-field"
"""The source of a dead letter from a named stream, for commands that have loaded no consumer."""

_DEAD_LETTER_HEADERS = frozenset(
    {TOPIC, ENTRY, REASON, ATTEMPTS, DIED_AT, SOURCE_GROUP, PAYLOAD_FIELD}
)
_RESERVED = frozenset({ID, TYPE, CONTENT_TYPE, PAYLOAD, KEY, VERSION, DELIVER_AT, EXPIRES_AT})
_NOT_HEADERS = _RESERVED | _DEAD_LETTER_HEADERS | {ONLY}
PREFIXED = {name: b"postroom-" + name.replace(b"_", b"-") for name in _RESERVED - {PAYLOAD}}
"""The names of our fields in a named stream, whose owner may use the plain ones."""
DIGEST = b"postroom-digest"
"""Ties our fields in a named stream to their entry, because others copy them to new entries."""
_MAX_ENTRY_BYTES = 1_000_000_000
"""Redis's size limit for an entry, in bytes."""

Fields = Sequence[bytes]
"""Alternating field names and values, as in a stream entry."""


def encode(message: Message, max_bulk_bytes: int | None) -> tuple[int, bytes]:
    """Return the message's fields as XADD arguments: their number and their encoded bytes.

    `max_bulk_bytes` is the server's size limit for one argument. Raises RefusedForGood.
    """
    try:
        parts = [_ID, bulk(message.id.encode()), *_type_headers(message.type, message.content_type)]
        if message.key is not None:
            parts += (_KEY, bulk(message.key.encode()))
        if FIELDS in message.headers:
            headers = header_values(message).items()
            parts += (part for name, value in headers for part in (_header(name), bulk(value)))
        else:
            for name, text in message.headers.items():
                parts += (_header(name), bulk(text.encode()))
        if SPECVERSION in message.headers:
            parts += (bulk(_EVENT_TYPE), bulk(message.content_type.encode()))
    except UnicodeEncodeError as error:
        raise invalid_unicode() from error
    if message.version is not None:
        parts += (_VERSION, bulk(b"%d" % message.version))
    if message.deliver_at is not None:
        parts += (_DELIVER_AT, bulk(b"%d" % to_micros(message.deliver_at)))
    if message.expires_at is not None:
        parts += (_EXPIRES_AT, bulk(b"%d" % to_micros(message.expires_at)))
    parts += (_PAYLOAD, bulk(message.payload))
    data = b"".join(parts)
    if len(data) > min(max_bulk_bytes or _MAX_ENTRY_BYTES, _MAX_ENTRY_BYTES):
        check_size(parts, max_bulk_bytes)
    return len(parts), data


def header_values(message: Message) -> dict[str, bytes]:
    """Return the bytes of each header that is sent. Raises UnicodeEncodeError."""
    values = {name: text.encode() for name, text in message.headers.items()}
    if values.pop(FIELDS, None):
        typed_headers = message.broker_fields.headers
        values |= {name: data for name, data in typed_headers.items() if isinstance(data, bytes)}
    return values


def check_size(parts: Sequence[bytes], max_bulk_bytes: int | None) -> None:
    """Raise RefusedForGood if the server would refuse these XADD arguments."""
    limit = min(max_bulk_bytes or _MAX_ENTRY_BYTES, _MAX_ENTRY_BYTES)
    longest = max(map(len, parts))
    if longest > limit or sum(map(len, parts)) > _MAX_ENTRY_BYTES:
        raise RefusedForGood(
            f"one field or the whole entry is over the server's limit of {limit} bytes"
        )


@lru_cache(maxsize=4096)
def _type_headers(kind: str, content_type: str) -> tuple[bytes, ...]:
    return (bulk(TYPE), bulk(kind.encode()), bulk(CONTENT_TYPE), bulk(content_type.encode()))


@lru_cache(maxsize=4096)
def _header(name: str) -> bytes:
    event = _EVENTS.sent(name)
    return bulk(HEADER + name.encode() if event is None else event.encode())


_ID, _PAYLOAD, _KEY, _VERSION = bulk(ID), bulk(PAYLOAD), bulk(KEY), bulk(VERSION)
_DELIVER_AT, _EXPIRES_AT = bulk(DELIVER_AT), bulk(EXPIRES_AT)


def message_of(topic: str, fields: Fields, source: Source = DEFAULT_SOURCE) -> Message:
    """Convert an entry from any producer to a message; never raises.

    Without a `type` field, the topic is the type. Without an `id` field, the id is empty, which a
    consumer never treats as an id. A CloudEvent's attributes become message fields.
    """
    found = named(fields)
    if source.stream and PREFIXED[ID] in found and PREFIXED[TYPE] in found:
        if found.get(DIGEST) == digest(fields):
            return _routed_message(topic, fields, source.payload_field)
        copied = frozenset(name for name in found if name.startswith(RESERVED.encode()))
        copied -= {SENSITIVE.encode()}  # the sensitive data may have been copied too
        return _foreign_message(topic, _without(fields, copied), source.payload_field)
    if source.stream and not (tuple(fields[:6:2]) == (ID, TYPE, CONTENT_TYPE) and PAYLOAD in found):
        return _foreign_message(topic, fields, source.payload_field)  # `encode` did not write it
    theirs = found.pop(_EVENT_TYPE, None)
    content_type = found.get(CONTENT_TYPE) or theirs
    kind, key = found.get(TYPE), found.get(KEY)
    message = Message(
        id=decode_text(found.get(ID, b"")),
        type=topic if kind is None else decode_text(kind),
        content_type=decode_text(content_type or b"application/octet-stream"),
        payload=found.get(PAYLOAD, b""),
        topic=topic,
        key=None if key is None else decode_text(key),
        version=number(found.get(VERSION)),
        headers=_headers(found, _NOT_HEADERS) or NO_HEADERS,
        deliver_at=moment(found.get(DELIVER_AT)),
        expires_at=moment(found.get(EXPIRES_AT)),
    )
    return received(message, typed=kind is not None)


def digest(fields: Fields) -> bytes:
    """Return a hash of an entry's names and values in their order, which its dead letter shares."""
    parts = _without(fields, _DEAD_LETTER_HEADERS | {DIGEST})
    return sha256(b"".join(map(bulk, parts))).hexdigest()[:16].encode()


def _foreign_message(topic: str, fields: Fields, payload_field: str | None) -> Message:
    """Convert an entry of a named stream, where a field such as `id` may be that of an entity."""
    values = named(_without(fields, _DEAD_LETTER_HEADERS))
    payload = values.pop(_bytes(payload_field), None) if payload_field else None
    if payload is None:
        marker = values.pop(SENSITIVE.encode(), None)
        payload = _as_json(values)
        headers = {SENSITIVE: decode_text(marker)} if marker else _member_headers(values)
        content_type = TEXT_FIELDS.encode()
    else:
        declared = values.pop(_EVENT_TYPE, None) or values.get(CONTENT_TYPE)
        content_type = declared or b"application/octet-stream"
        headers = _headers(values)
    message = Message(
        id="",
        type=topic,
        content_type=decode_text(content_type),
        payload=payload,
        topic=topic,
        headers=headers,
    )
    return received(message, typed=False)


def _routed_message(topic: str, fields: Fields, payload_field: str | None) -> Message:
    """Convert an entry that a route has added to a named stream."""
    values = named(_without(fields, _DEAD_LETTER_HEADERS))
    content_names = list(takewhile(lambda name: name != PREFIXED[ID], values))
    payload = values.get(_bytes(payload_field)) if payload_field else None
    own = {name: values[prefixed] for name, prefixed in PREFIXED.items() if prefixed in values}
    omitted = frozenset({*PREFIXED.values(), DIGEST, _EVENT_TYPE, _bytes(payload_field or "")})
    if payload is None:
        members = {name: values.pop(name) for name in content_names}
        payload = _as_json(members)
        content_type = TEXT_FIELDS
        headers = _headers(values, omitted)
        if SENSITIVE not in headers:
            headers |= _member_headers(members)
    else:
        content_type = decode_text(own.get(CONTENT_TYPE) or b"application/octet-stream")
        headers = _headers(values, omitted)
    message = Message(
        id=decode_text(own[ID]),
        type=decode_text(own[TYPE]),
        content_type=content_type,
        payload=payload,
        topic=topic,
        key=decode_text(own[KEY]) if KEY in own else None,
        version=number(own.get(VERSION)),
        headers=headers,
        deliver_at=moment(own.get(DELIVER_AT)),
        expires_at=moment(own.get(EXPIRES_AT)),
    )
    return received(message, typed=True)


def _as_json(values: Mapping[bytes, bytes]) -> bytes:
    texts = {decode_text(name): decode_text(value) for name, value in values.items()}
    return json.dumps(texts, ensure_ascii=False).encode()


def _member_headers(members: Mapping[bytes, bytes]) -> dict[str, str]:
    """Return the payload's fields as text headers; broker fields must not repeat the payload."""
    headers = {_header_of(name): decode_text(value) for name, value in members.items()}
    headers.pop(FIELDS, None)
    return headers


def native_id(topic: str, entry: bytes, partition: int | None) -> str:
    """Return the topic, the entry id, which starts with a timestamp, and any partition but 0."""
    return f"{topic}/{entry.decode()}{f'@{partition}' if partition else ''}"


def source_fields(source: Source, group: str) -> list[bytes]:
    """Return the fields from which `source_of` restores a dead letter's source."""
    if source.stream is None:
        return []
    return [SOURCE_GROUP, _bytes(group), PAYLOAD_FIELD, _bytes(source.payload_field or "")]


def source_of(letter: Mapping[bytes, bytes]) -> Source:
    """Return the source of a dead letter."""
    stream, group, payload_field = (
        decode_text(letter.get(name, b"")) or None for name in (TOPIC, SOURCE_GROUP, PAYLOAD_FIELD)
    )
    if group is None:
        return DEFAULT_SOURCE
    return Source(stream=stream, group=group, payload_field=payload_field)


def own_key(fields: Fields) -> str | None:
    """Return the key of an entry that `encode` wrote, as recognized by the order of its fields."""
    ours = tuple(fields[:8:2]) == (ID, TYPE, CONTENT_TYPE, KEY)
    return decode_text(fields[7]) if ours else None


def named(fields: Fields) -> dict[bytes, bytes]:
    """Return the fields by name; for a repeated name, the last value wins."""
    pairs = iter(fields)
    return dict(zip(pairs, pairs, strict=False))


def dead_fields(
    fields: Fields, *, topic: str, entry: bytes, reason: str, attempts: int, at: datetime
) -> list[bytes]:
    """Return the fields of a dead letter: the original fields plus the failure details."""
    return [
        *_without(fields, _DEAD_LETTER_HEADERS | {ONLY}),
        *(TOPIC, _bytes(topic)),
        *(ENTRY, entry),
        *(ATTEMPTS, b"%d" % attempts),
        *(REASON, _bytes(reason)),
        *(DIED_AT, b"%d" % to_micros(at)),
    ]


def replayed_fields(fields: Fields, group: str) -> list[bytes]:
    """Return a dead letter's original fields, marked as for `group` only."""
    return [*_without(fields, _DEAD_LETTER_HEADERS | {ONLY}), ONLY, _bytes(group)]


def _without(fields: Fields, names: frozenset[bytes]) -> list[bytes]:
    pairs = iter(fields)
    return [
        part
        for name, value in zip(pairs, pairs, strict=False)
        if name not in names
        for part in (name, value)
    ]


def _headers(
    values: Mapping[bytes, bytes], omitted: frozenset[bytes] = frozenset()
) -> dict[str, str]:
    headers = {}
    binary_headers = {}
    for name, value in values.items():
        if name in omitted:
            continue
        text = headers[_header_of(name)] = decode_text(value)
        if ("\\" in text or "\0" in text) and is_binary(value):  # the first tests are faster
            binary_headers[_header_of(name)] = value
    if binary_headers or FIELDS in headers:
        set_received_fields(headers, binary_headers)
    return headers


@lru_cache(maxsize=4096)
def _header_of(name: bytes) -> str:
    """Return the header name for a field name."""
    text = decode_text(name)
    return _EVENTS.received(text) or text.removeprefix(HEADER.decode())


def number(data: bytes | None) -> int | None:
    """Parse an integer; return None if it is missing or invalid."""
    try:
        return None if data is None or len(data) > _DIGITS else int(data)
    except ValueError:
        return None


_DIGITS = 40


def moment(data: bytes | None) -> datetime | None:
    """Parse microseconds since 1970 as a datetime; return None if missing or invalid."""
    micros = number(data)
    return None if micros is None else nearest_moment(micros)


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "backslashreplace")
