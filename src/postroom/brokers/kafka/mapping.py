"""Convert between Postroom messages and Kafka records.

A received key is also in `broker_fields` if it is not UTF-8, has a NUL or exceeds 512 bytes. An
empty value is not a tombstone. A record's timestamp is visible to handlers but not to id or type
rules, and only as `properties["timestamp"]`: `get` and `in` do not see it.

A user's header such as `ce_id` is sent both with and without the prefix `postroom-header-`, so that
every consumer gets it under the given name. Debezium's JSON object in `postroom-headers` is
unpacked into headers. A record whose digest does not match keeps `postroom-sensitive`, and id rules
can read the copied headers, as in `ids.header("postroom-id")`.
"""

import json
from collections.abc import Callable, Collection, Mapping
from datetime import datetime
from functools import lru_cache
from typing import Any, NamedTuple
from zlib import crc32

from postroom._internal.clock import nearest_moment, to_micros
from postroom.broker_fields import BrokerFields, Value
from postroom.brokers.mapping import decode_text, invalid_unicode, is_binary
from postroom.codecs import received
from postroom.codecs.validation import MAX_KEY_BYTES
from postroom.errors import RefusedForGood
from postroom.message import FIELDS, NO_HEADERS, SENSITIVE, Message
from postroom.message.cloudevents import OURS, SPECVERSION, Binding

PREFIX = "postroom-"
ID, TYPE, CONTENT_TYPE = "postroom-id", "postroom-type", "postroom-content-type"
VERSION = "postroom-version"
DELIVER_AT, EXPIRES_AT = "postroom-deliver-at", "postroom-expires-at"
HEADERS = "postroom-headers"
"""All of a message's headers as a JSON object: Debezium cannot split that column."""
DIGEST = "x-postroom-digest"
"""Checksums of the id and the value, which show that another program has copied our headers."""

# Extra headers of a dead letter: its origin and the reason.
TOPIC, PARTITION, OFFSET = "postroom-topic", "postroom-partition", "postroom-offset"
REASON, DIED_AT, GROUP = "postroom-reason", "postroom-died-at", "postroom-group"
PART = "postroom-part"

RESERVED = frozenset(
    {ID, TYPE, CONTENT_TYPE, VERSION, DELIVER_AT, EXPIRES_AT, HEADERS, DIGEST}
    | {TOPIC, PARTITION, OFFSET, REASON, DIED_AT, GROUP}
)
_ESCAPE = "postroom-header-"
"""Prefix for header names that the driver reserves."""
_KEPT_IF_COPIED = (_ESCAPE, SENSITIVE, OURS)
"""Without `OURS`, copied CloudEvents attributes would replace a new record's id and type."""
_EVENTS = Binding("ce_")
_EVENT_TYPE = "content-type"
"""The content type header of the CloudEvents binding and of many other producers."""
_LONGEST_TOPIC = 249
_TOPIC_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-")

Headers = list[tuple[str, bytes | None]]


ANY_PARTITION, _NOW = -1, 0
"""The client's defaults for a record's partition and timestamp."""
_UNBOUND = 2**63
_BATCH, _MARGIN, _HEADER, _WIDEST = 61, 100, 10, 4


class Record(NamedTuple):
    """A record to publish."""

    topic: str
    key: bytes | None
    value: bytes | None
    headers: Headers
    bound: int = _UNBOUND
    """An upper bound of `size` that is cheap to compute."""
    partition: int = ANY_PARTITION
    timestamp: int = _NOW

    @property
    def size(self) -> int:
        """Bytes of a batch that holds this record alone, as the broker counts them."""
        body = 3 + _field_size(self.key) + _field_size(self.value) + _varint(len(self.headers))
        for name, value in self.headers:
            body += _field_size(name.encode()) + _field_size(value)
        return _BATCH + _varint(body) + body


def _field_size(data: bytes | None) -> int:
    return 1 if data is None else _varint(len(data)) + len(data)


def _varint(number: int) -> int:
    """Return the size in bytes of a length encoded as a zigzag varint."""
    return max(1, -(-(number * 2).bit_length() // 7))


def record_of(message: Message) -> Record:
    """Return the message as a record. Raises RefusedForGood, which names the field."""
    check_topic(message.topic)
    if FIELDS in message.headers:
        return _record_with_fields(message)
    try:
        identity = message.id.encode()
        kind, content_type, bound = _type_headers(message.type, message.content_type)
        digest = b"%08x %08x" % (crc32(identity), crc32(message.payload))
        headers: Headers = [(ID, identity), kind, content_type, (DIGEST, digest)]
        bound += len(identity) + len(message.payload)
        for name, text in message.headers.items():
            data = text.encode()
            wire_name = _header_name(name)
            headers.append((wire_name, data))
            bound += _HEADER + _WIDEST * len(name) + len(data)
            if wire_name != name and _is_also_unescaped(name, message.headers):
                headers.append((name, data))
                bound = _UNBOUND
        if SPECVERSION in message.headers and (
            OURS in message.headers or _EVENT_TYPE not in message.headers
        ):
            headers.append((_EVENT_TYPE, content_type[1]))
            bound += _HEADER + len(_EVENT_TYPE) + len(content_type[1])
        key = None
        if message.key is not None:
            key = message.key.encode()
            bound += len(key)
    except UnicodeEncodeError as error:
        raise invalid_unicode() from error
    if message.version is not None:
        headers.append((VERSION, b"%d" % message.version))
        bound += len(headers[-1][1] or b"")
    if message.deliver_at is not None:
        headers.append((DELIVER_AT, b"%d" % to_micros(message.deliver_at)))
    if message.expires_at is not None:
        headers.append((EXPIRES_AT, b"%d" % to_micros(message.expires_at)))
    return Record(message.topic, key, message.payload, headers, bound)


def _is_also_unescaped(name: str, headers: Collection[str]) -> bool:
    """Return whether a header such as `ce_id` is also sent under its exact name.

    Other consumers need that name. Postroom's would read it as `ce-id`, and use the escaped one.
    """
    attribute = _EVENTS.received(name)
    return attribute is not None and attribute not in headers


def _record_with_fields(message: Message) -> Record:
    fields = message.broker_fields
    check_fields(fields)
    texts = {**message.headers, **dict.fromkeys(fields.headers, "")}
    del texts[FIELDS]
    record = record_of(message.with_headers(texts))
    typed = {}
    for name, value in fields.headers.items():
        typed[_header_name(name)] = values = _header_values(name, value)
        if _is_also_unescaped(name, texts):
            typed[name] = values
    return Record(
        topic=record.topic,
        key=record.key if fields.key is None else fields.key,
        value=None if fields.tombstone else record.value,
        headers=[(name, data) for name, text in record.headers for data in typed.get(name, [text])],
        partition=_partition(fields),
        timestamp=_timestamp(fields),
    )


def check_fields(fields: BrokerFields) -> None:
    """Raise RefusedForGood, naming a field that a record cannot have."""
    fields.require_only(
        "Kafka",
        key=True,
        tombstone=True,
        header_types=(bytes, list, type(None)),
        properties=("partition", "timestamp"),
    )
    for name, value in fields.headers.items():
        _header_values(name, value)
    _partition(fields)
    _timestamp(fields)


def _header_values(name: str, value: Value) -> list[bytes | None]:
    """Return the value of each occurrence of a header."""
    values = value if isinstance(value, list) else [value]
    if not values or not all(isinstance(item, str | bytes | None) for item in values):
        raise RefusedForGood(
            f"Kafka repeats the header {name} for each item of a list, which needs one or more "
            "of str, bytes or None"
        )
    try:
        return [_bytes(item) for item in values]
    except UnicodeEncodeError as error:
        raise invalid_unicode() from error


def _partition(fields: BrokerFields) -> int:
    partition = fields.properties.get("partition")
    if partition is None:
        return ANY_PARTITION
    if type(partition) is not int or not ANY_PARTITION <= partition < 2**31:
        raise RefusedForGood(f"the property partition must be an int from 0, not {partition!r:.80}")
    return partition


def _timestamp(fields: BrokerFields) -> int:
    timestamp = fields.properties.get("timestamp")
    if timestamp is None:
        return _NOW
    if isinstance(timestamp, datetime) and timestamp.utcoffset() is not None:
        timestamp = to_micros(timestamp) // 1000
    if type(timestamp) is not int or not 0 <= timestamp < 2**63:
        raise RefusedForGood(
            "the property timestamp must be an int of milliseconds since 1970, or a datetime with "
            f"a time zone, not {timestamp!r:.80}"
        )
    return timestamp


@lru_cache(maxsize=4096)
def check_topic(topic: str) -> None:
    """Raise RefusedForGood if the name is not a valid Kafka topic name."""
    if (
        not topic
        or len(topic) > _LONGEST_TOPIC
        or topic in {".", ".."}
        or set(topic) - _TOPIC_CHARACTERS
    ):
        raise RefusedForGood(
            f"{topic[:100]!r} is not a valid Kafka topic: use up to {_LONGEST_TOPIC} letters, "
            "digits and the characters . _ -"
        )


@lru_cache(maxsize=4096)
def _type_headers(kind: str, content_type: str) -> tuple[tuple[str, bytes], tuple[str, bytes], int]:
    """Return the type and content type headers, and a size bound for all overhead but the id."""
    data, second = kind.encode(), content_type.encode()
    bound = _BATCH + _MARGIN + len(data) + len(second) + _RESERVED_BYTES
    return (TYPE, data), (CONTENT_TYPE, second), bound


_RESERVED_BYTES = sum(_HEADER + len(name) + len(str(2**63)) + 10 for name in RESERVED)


@lru_cache(maxsize=4096)
def _header_name(name: str) -> str:
    """Return a header's name in Kafka, escaped if it is reserved."""
    if "\0" in name:
        raise RefusedForGood("a header name contains a NUL character")
    name.encode()
    if (event := _EVENTS.sent(name)) is not None:
        return event
    special = name in RESERVED or name.startswith(_ESCAPE) or _EVENTS.received(name)
    return _ESCAPE + name if special else name


def message_of(
    topic: str,
    key: bytes | None,
    value: bytes | None,
    headers: Collection[tuple[str, bytes | None]],
) -> Message:
    """Convert a record from any producer to a `Message`; never raises.

    A missing `postroom-type` defaults to the topic. A missing id becomes the empty string, which
    consumers treat as no id. A tombstone has an empty payload, and a header with a null value is
    omitted; `broker_fields` has both. A CloudEvent is read from its own attributes.
    """
    found = {name: data for name, data in headers if data is not None}
    if has_null_or_repeated := len(found) < len(headers):
        found = {name: data for name, data in dict(headers).items() if data is not None}
    reserved = {name: found.pop(name) for name in RESERVED.intersection(found)}
    if _ESCAPE in "".join(found):
        found = {name: data for name, data in found.items() if not _is_copy(name, found)}
    theirs = found.get(_EVENT_TYPE)
    if theirs is not None and _SPECVERSION in found:
        del found[_EVENT_TYPE]
    message = Message(
        id=decode_text(reserved.get(ID, b"")),
        type=decode_text(reserved[TYPE]) if TYPE in reserved else topic,
        content_type=decode_text(
            reserved.get(CONTENT_TYPE) or theirs or b"application/octet-stream"
        ),
        payload=value or b"",
        topic=decode_text(reserved[TOPIC]) if TOPIC in reserved else topic,
        key=None if key is None else decode_text(key),
        version=_number(reserved[VERSION]) if VERSION in reserved else None,
        headers=_user_headers(found) if HEADERS not in reserved else _unpacked(reserved, found),
        deliver_at=_moment(reserved[DELIVER_AT]) if DELIVER_AT in reserved else None,
        expires_at=_moment(reserved[EXPIRES_AT]) if EXPIRES_AT in reserved else None,
    )
    # A stored message has only the beginning of a long key.
    binary_key = key if key and (len(key) > MAX_KEY_BYTES or is_binary(key)) else None
    has_typed_headers = has_null_or_repeated or is_binary(b" ".join(found.values()))
    if binary_key or value is None or has_typed_headers or FIELDS in message.headers:
        message = _with_received_fields(message, binary_key, value, headers)
    return received(message, typed=TYPE in reserved)


def with_timestamp(message: Message, timestamp: int) -> Message:
    """Return a received message with its record's time, in milliseconds, as a property."""
    if FIELDS in message.headers:
        fields = message.broker_fields._with_record_time(timestamp).to_header()  # noqa: SLF001
    else:  # the same text, at a tenth of the cost
        fields = f'{{"record_time":{timestamp},"received":true}}'
    return message.with_headers({**message.headers, FIELDS: fields})


def without_copied_identity(headers: Headers, value: bytes | None) -> Headers:
    """Remove our headers if another program has copied them to a record with another value.

    The id and the type remain as ordinary headers, for a consumer's rules.
    """
    by_name = dict(headers)
    id_checksum, _, value_checksum = (by_name.get(DIGEST) or b"").partition(b" ")
    # A stored record may have another message's digest, forwarded beside its own id.
    is_for_this_id = id_checksum == b"%08x" % crc32(by_name.get(ID) or b"")
    if not is_for_this_id or value_checksum == b"%08x" % crc32(value or b""):
        return headers
    escaped = ((_ESCAPE + name if name in {ID, TYPE} else name, data) for name, data in headers)
    return [
        (name, data)
        for name, data in escaped
        if not name.startswith(PREFIX) or name.startswith(_KEPT_IF_COPIED)
    ]


def _is_copy(name: str, headers: Mapping[str, bytes]) -> bool:
    """Return whether the header only repeats an escaped one for other consumers."""
    return headers.get(_ESCAPE + name) == headers[name] and _EVENTS.received(name) is not None


def _with_received_fields(
    message: Message,
    binary_key: bytes | None,
    value: bytes | None,
    headers: Collection[tuple[str, bytes | None]],
) -> Message:
    """Add what the message's own fields lose, and drop a sender's `postroom-fields`."""
    occurrences: dict[str, list[bytes | None]] = {}
    for wire_name, data in headers:
        name = _EVENTS.received(wire_name) or wire_name.removeprefix(_ESCAPE)
        occurrences.setdefault(name, []).append(data)
    typed: dict[str, Value] = {}
    for name, values in occurrences.items():
        last = values[-1]
        if name.startswith(PREFIX) or (last is not None and name not in message.headers):
            continue
        if len(values) > 1:
            typed[name] = values
        elif last is None or is_binary(last):
            typed[name] = last
    fields = BrokerFields(key=binary_key, tombstone=value is None, headers=typed, is_received=True)
    texts = {name: text for name, text in message.headers.items() if name != FIELDS}
    if fields:
        texts[FIELDS] = fields.to_header()
    return message.with_headers(texts)


_SPECVERSION = _EVENTS.sent(SPECVERSION)


def native_id_of(topic: str, partition: int, offset: int, timestamp: int) -> str:
    """Return a record's position, with its timestamp in case the topic is recreated."""
    return f"{topic}/{partition}/{offset}@{timestamp}"


def headers_of(read: Callable[[], Any]) -> Headers:
    """Return the headers from `read`, or an empty list if the client cannot decode them."""
    try:
        return [(str(name), _bytes(value)) for name, value in read() or ()]
    except UnicodeDecodeError, SystemError, TypeError, ValueError:
        return []


def dead_letter(
    record: Record,
    *,
    topic: str,
    group: str,
    partition: int,
    offset: int,
    reason: str,
    at: datetime,
) -> Record:
    """Return a copy of the record for a dead-letter topic, with its origin and the reason."""
    kept = [one for one in record.headers if one[0] not in _DEAD_LETTER_HEADERS]
    if not any(name == TOPIC for name, _ in kept):
        kept.append((TOPIC, record.topic.encode()))
    kept += [
        (PARTITION, b"%d" % partition),
        (OFFSET, b"%d" % offset),
        (GROUP, group.encode("utf-8", "backslashreplace")),
        (REASON, reason.encode("utf-8", "backslashreplace")),
        (DIED_AT, b"%d" % to_micros(at)),
    ]
    return Record(topic, record.key, record.value, kept)


_DEAD_LETTER_HEADERS = frozenset({PARTITION, OFFSET, GROUP, REASON, DIED_AT})


def _user_headers(found: Mapping[str, bytes]) -> Mapping[str, str]:
    if not found:
        return NO_HEADERS
    return {
        _EVENTS.received(name) or name.removeprefix(_ESCAPE): decode_text(data)
        for name, data in found.items()
    }


def _unpacked(reserved: Mapping[str, bytes], found: Mapping[str, bytes]) -> Mapping[str, str]:
    """Add the headers in `postroom-headers`; unless it is an object of strings, keep it as is."""
    text = decode_text(reserved[HEADERS])
    try:
        packed = json.loads(text)
        "".join([*packed, *packed.values()]).encode()
    except ValueError, TypeError, AttributeError, RecursionError:
        packed = {HEADERS: text}
    return {**packed, **_user_headers(found)}


def _bytes(value: object) -> bytes | None:
    return value if isinstance(value, bytes) or value is None else str(value).encode()


def _number(data: bytes) -> int | None:
    try:
        return int(data)
    except ValueError:
        return None


def _moment(data: bytes) -> datetime | None:
    micros = _number(data)
    return None if micros is None else nearest_moment(micros)
