"""Check a message's broker fields, and encode it for a stream with field names of its own.

Without `payload_field`, each member is sent as its text, its digits, `true` or `false`, and a
header that contradicts a member is refused. A Postroom consumer gets such a put's headers as
headers, so a field that its class or `ids.body` reads must be a member of the event.

`postroom-digest` ties the added fields to their entry. If another program copies them to an entry
with other fields, values or field order, a consumer ignores the copied fields. An exact copy is the
same message.
"""

import msgspec

from postroom._internal.clock import to_micros
from postroom.brokers.mapping import INT64, invalid_unicode
from postroom.brokers.redis import mapping
from postroom.brokers.redis.protocol import bulk
from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.validation import RESERVED
from postroom.errors import RefusedForGood
from postroom.message import Message
from postroom.message.cloudevents import OURS

_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_string = msgspec.json.Decoder(str).decode
_NOT_FLAT = {b"n": "null", b"[": "a list", b"{": "an object"}
"""The JSON values that a field cannot hold, by their first byte."""
_FLAT_FIX = "set payload_field on the route, or give the class a codec"


def check_fields(message: Message) -> None:
    """Raise RefusedForGood for a broker field that Redis cannot carry."""
    fields = message.broker_fields
    fields.require_only("Redis", header_types=(bytes,), properties=("maxlen", "approximate"))
    maxlen = fields.properties.get("maxlen")
    if maxlen is not None and not (type(maxlen) is int and 0 < maxlen < INT64.stop):
        raise RefusedForGood("the property maxlen must be a positive int of at most 64 bits")
    if not isinstance(fields.properties.get("approximate", True), bool):
        raise RefusedForGood("the property approximate must be True or False")


def trimming(message: Message) -> list[bytes]:
    """Return the XADD arguments of the message's properties."""
    properties = message.broker_fields.properties
    maxlen = properties.get("maxlen")
    if not isinstance(maxlen, int):
        return []
    return [b"MAXLEN", b"~" if properties.get("approximate", True) else b"=", b"%d" % maxlen]


def encode_named(
    message: Message, payload_field: str | None, max_bulk_bytes: int | None
) -> tuple[int, bytes]:
    """Like `mapping.encode`, for a named stream."""
    try:
        entry = _entry(message, payload_field)
        fields = [part for name, value in entry.items() for part in (name.encode(), value)]
    except UnicodeEncodeError as error:
        raise invalid_unicode() from error
    parts = [bulk(part) for part in (*fields, mapping.DIGEST, mapping.digest(fields))]
    mapping.check_size(parts, max_bulk_bytes)
    return len(parts), b"".join(parts)


def _entry(message: Message, payload_field: str | None) -> dict[str, bytes]:
    """Return the fields; a reader without `payload_field` decodes those before `postroom-id`."""
    headers = mapping.header_values(message)
    if OURS in headers:
        headers["ce-datacontenttype"] = message.content_type.encode()
    if payload_field is None:
        content = _flattened(message.payload)
    else:
        content = {name: data for name, data in headers.items() if not name.startswith(RESERVED)}
        content[payload_field] = message.payload
    for name, value in content.items():
        if name.startswith(RESERVED):
            raise RefusedForGood(f"the field name {name[:80]!r} is reserved; rename it")
        if headers.get(name, value) != value:
            raise RefusedForGood(f"the header {name} is also a field of the payload; rename it")
    return content | _metadata(message) | headers


def _metadata(message: Message) -> dict[str, bytes]:
    values = {
        mapping.ID: message.id,
        mapping.TYPE: message.type,
        mapping.CONTENT_TYPE: message.content_type,
        mapping.KEY: message.key,
        mapping.VERSION: message.version,
        mapping.DELIVER_AT: message.deliver_at and to_micros(message.deliver_at),
        mapping.EXPIRES_AT: message.expires_at and to_micros(message.expires_at),
    }
    return {
        mapping.PREFIXED[name].decode(): str(value).encode()
        for name, value in values.items()
        if value is not None
    }


def _flattened(payload: bytes) -> dict[str, bytes]:
    """Return a field for each member of a JSON object; a number keeps its digits."""
    try:
        return {name: _field_value(name, bytes(raw)) for name, raw in _members(payload).items()}
    except JSON_ERRORS:
        raise RefusedForGood(f"its payload is not a JSON object; {_FLAT_FIX}") from None


def _field_value(name: str, member: bytes) -> bytes:
    if kind := _NOT_FLAT.get(member[:1]):
        raise RefusedForGood(
            f"its member {name[:80]!r} is {kind}, which a Redis field cannot hold; {_FLAT_FIX}"
        )
    return _string(member).encode() if member.startswith(b'"') else member
