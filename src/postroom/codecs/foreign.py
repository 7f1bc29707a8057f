"""Turn JSON as other systems send it into plain UTF-8 JSON.

A content type may be in quotes, as Spring for Kafka sends it. A Schema Registry prefix is byte 0
and the schema id, before a JSON object or array. A timestamp such as 23:59:59.9999999 keeps its
day. A class with a field named `message` gets MassTransit's whole envelope if the envelope fits the
class.
"""

import codecs
import email.message
import json
import re
import zlib
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import inspect as types

from postroom.codecs.errors import JSON_ERRORS
from postroom.message import Limits, Message

_MAX_DECODED = 64 * 2**20
MAX_DECOMPRESSED = Limits().max_payload_bytes
CONTENT_ENCODING = "content-encoding"
_UNSPECIFIC = {"text/plain", "application/octet-stream"}
"""Content types that senders or their drivers use for JSON when none was set."""
_MASSTRANSIT = "application/vnd.masstransit+json"
_GZIP = b"\x1f\x8b"
_ZLIB = b"\x78"
_KOMBU_ZLIB = "application/x-gzip"
"""The value for zlib in kombu's `compression` header."""
_REGISTRY_PREFIX = 5
"""Confluent's Schema Registry puts byte 0 and a schema id of four bytes before the payload."""
_REGISTRY_JSON = re.compile(rb"\0.{4}\s*[{\[]", re.DOTALL)
SERVICE_ID = "postroom-service-id"
"""A header that repeats the id if the broker chose it, and the message also has a `sender_id`."""
_NOT_CHARSETS = {"idna", "punycode", "unicode-escape", "raw-unicode-escape"}
NEAR_NEXT_SECOND = b".999999"
"""Only a payload with this text needs `without_rounding`."""
ROUNDS_UP = re.compile(rb"(:\d\d\.999999)\d+")
SURROGATE = re.compile(rb"\\u[dD][89a-fA-F]")
_ESCAPES = re.compile(
    rb"""\\(?:
        \\                                            # a backslash, which starts no escape
        | ud[89ab][0-9a-f]{2} \\ud[c-f][0-9a-f]{2}    # a surrogate pair
        | (?P<lone> ud[89a-f][0-9a-f]{2} )
    )""",
    re.IGNORECASE | re.VERBOSE,
)
_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_string = msgspec.json.Decoder(str).decode
_strings = msgspec.json.Decoder(list[str]).decode
_items = msgspec.json.Decoder(list[msgspec.Raw]).decode


def media_type(content_type: str) -> str:
    """Return the content type without its parameters."""
    # Spring's Kafka header mapper writes the value as a JSON string, with the quotes.
    return content_type.partition(";")[0].strip().strip('"').lower()


def may_be_json(content_type: str) -> bool:
    """Return whether the content type is JSON or unspecific."""
    media = media_type(content_type)
    is_media_type = "/" in media  # some producers put the event's type there
    return (
        media.endswith(("/json", "+json", "/x-json")) or media in _UNSPECIFIC or not is_media_type
    )


def charset_label(content_type: str) -> str:
    """Return the content type's parameter `charset`; empty if it has none."""
    headers = email.message.Message()
    headers["content-type"] = content_type.strip('"') if content_type[:1] == '"' else content_type
    return headers.get_content_charset("")


def charset(name: str) -> str:
    """Return Python's name of a character set. Raises LookupError, also for other codecs."""
    found = codecs.lookup(name).name
    if found in _NOT_CHARSETS:
        raise LookupError(f"unknown encoding: {name}")
    return found


def require_decodable_size(message: Message, max_bytes: int) -> None:
    """Raise ValueError for a payload whose decoding would take many times its size in memory."""
    size, limit = len(message.payload), max(max_bytes, _MAX_DECODED)
    if size > limit:
        raise ValueError(
            f"the payload has {size} bytes, and at most {limit} are decoded; "
            "raise limits.max_payload_bytes, or handle it with into=bytes"
        )


def plain_json(message: Message, max_bytes: int) -> bytes:
    """Return the payload decompressed and in UTF-8. Raises ValueError with the cause."""
    require_decodable_size(message, max_bytes)
    payload = message.payload
    if payload.startswith(b'{"') and payload.isascii():
        return payload
    # Spring AMQP writes the character set there too: "UTF-8", "gzip:UTF-8" or "gzip, UTF-8".
    labels = re.findall(r"[\w.-]+", _header(message, CONTENT_ENCODING).lower())
    compression = _header(message, "compression")
    if compression == _KOMBU_ZLIB and payload.startswith(_ZLIB):
        labels.append("deflate")
    payload = _decompressed(payload, labels, max_bytes)
    if _REGISTRY_JSON.match(payload) and _is_utf8(payload[_REGISTRY_PREFIX:]):
        return payload[_REGISTRY_PREFIX:]
    try:
        text = _in_utf8(payload, message.content_type, labels)
    except UnicodeError:
        _refuse_binary(payload, compression)
        raise
    if text.startswith(b"\0") or (compression and not _is_utf8(text)):
        _refuse_binary(payload, compression)
    return text


def _header(message: Message, name: str) -> str:
    return next((text for key, text in message.headers.items() if key.lower() == name), "")


def _in_utf8(payload: bytes, content_type: str, labels: list[str]) -> bytes:
    if (encoding := json.detect_encoding(payload)) != "utf-8":
        return payload.decode(encoding).encode()
    if not _is_utf8(payload):
        for label in (charset_label(content_type), *labels):
            with suppress(LookupError):
                return payload.decode(charset(label)).encode()
        if unknown := set(labels) - {"gzip", "x-gzip", "deflate", "identity"}:
            raise _unsupported(f"content encoding {min(unknown):.40}")
    return payload


def _unsupported(what: str) -> ValueError:
    return ValueError(
        f"{what} is not supported, only gzip and deflate; handle the message as bytes"
    )


def _refuse_binary(payload: bytes, compression: str) -> None:
    """Raise ValueError if there is a known reason why the payload is not text."""
    if compression.startswith("application/") and compression != _KOMBU_ZLIB:
        raise _unsupported(f"compression {compression:.40}")
    if payload.startswith(b"\0"):
        raise ValueError(
            "the payload starts with byte 0 and is not JSON: handle Avro or Protobuf from a Schema "
            "Registry as bytes"
        )


def _is_utf8(payload: bytes) -> bool:
    try:
        return "\0" not in payload.decode()
    except UnicodeDecodeError:
        return False


def _decompressed(payload: bytes, labels: list[str], max_bytes: int) -> bytes:
    if payload.startswith(_GZIP):
        window = zlib.MAX_WBITS | 16
    elif "deflate" in labels:
        # Java writes a zlib header, .NET's DeflateStream none.
        window = zlib.MAX_WBITS if payload.startswith(_ZLIB) else -zlib.MAX_WBITS
    else:
        return payload
    stream = zlib.decompressobj(window)
    try:
        data = stream.decompress(payload, max_bytes + 1)
    except zlib.error as error:
        raise ValueError(f"the compressed payload is damaged: {error}") from None
    if len(data) > max_bytes:
        raise ValueError(
            f"the payload decompresses to more than {max_bytes} bytes; raise "
            "limits.max_payload_bytes if that is expected"
        )
    if not stream.eof:
        raise ValueError("the compressed payload is truncated")
    return data


def without_lone_surrogates(document: bytes) -> bytes:
    """Replace each half of a surrogate pair with U+FFFD, as left by a sender that cut an emoji.

    JSON allows such an escape, but UTF-8 cannot hold it, so parsers and databases refuse it.
    """
    if not SURROGATE.search(document):
        return document
    return _ESCAPES.sub(lambda escape: rb"\ufffd" if escape["lone"] else escape[0], document)


def candidates(payload: bytes, content_type: str, cls: Any) -> Iterator[bytes]:
    """Yield the payloads to try for the class, likeliest first: the envelope and its event."""
    is_envelope = media_type(content_type) == _MASSTRANSIT
    event = _members(payload).get("message") if is_envelope else None
    if event is None:
        yield payload
    elif takes_envelope(cls, "message"):
        yield from (payload, bytes(event))
    else:
        yield from (bytes(event), payload)


def envelope_types(message: Message) -> list[str]:
    """Return the types that MassTransit lists: in its envelope, or for raw JSON in a header."""
    if media_type(message.content_type) == _MASSTRANSIT:
        with suppress(KeyError, *JSON_ERRORS):
            return _strings(_envelope_member(message, "messageType"))
    names = (name.strip() for name in _header(message, "mt-messagetype").split(";"))
    return [name for name in names if name]


def sender_id(message: Message) -> str:
    """Return the id that MassTransit or NServiceBus gave the message; empty if there is none."""
    content_types = message.content_type, _header(message, "content-type")
    is_envelope = _MASSTRANSIT in map(media_type, content_types)
    if is_envelope:
        with suppress(KeyError, *JSON_ERRORS):
            return _string(_envelope_member(message, "messageId"))
    # From an unknown sender, a header with so common a name need not be unique.
    if is_envelope or _header(message, "mt-messagetype"):
        return _header(message, "messageid")
    return _header(message, "nservicebus.messageid")


def _envelope_member(message: Message, name: str) -> bytes:
    """Return a member's JSON. Raises KeyError or one of `JSON_ERRORS`."""
    envelope = plain_json(message, MAX_DECOMPRESSED)
    try:
        return bytes(_members(envelope)[name])
    except msgspec.DecodeError:
        members = json.loads(envelope)  # which allows half a surrogate pair in another member
        if not isinstance(members, dict):
            raise
        return json.dumps(members[name]).encode()


def takes_envelope(cls: Any, *members: str) -> bool:
    """Return whether the class takes any object, or has a field for one of these members."""
    fields = getattr(cls, "__pydantic_fields__", None) or field_types(types.type_info(cls))
    return not fields or any(member in fields for member in members)


def without_rounding(payload: bytes, cls: Any) -> bytes:
    """Truncate times such as 23:59:59.9999999 to microseconds; msgspec would round them up.

    Rounding could move the value to the next day.
    """
    try:
        return _truncated(payload.strip(), types.type_info(cls))
    except JSON_ERRORS:
        return payload  # the decoder reports it, with the path


def _truncated(data: bytes, kind: types.Type) -> bytes:
    """Truncate by type, so that a string field that looks like a time is unchanged."""
    if not ROUNDS_UP.search(data):
        return data
    if isinstance(kind, types.DateTimeType | types.TimeType):
        return ROUNDS_UP.sub(rb"\1", data) if data.startswith(b'"') else data
    if isinstance(kind, types.UnionType | types.Metadata):
        for each in kind.types if isinstance(kind, types.UnionType) else (kind.type,):
            data = _truncated(data, each)
        return data
    fields = field_types(kind)
    other = getattr(kind, "value_type", None) or getattr(kind, "item_type", None)

    def part(raw: msgspec.Raw, of: types.Type | None) -> msgspec.Raw:
        return raw if of is None else msgspec.Raw(_truncated(bytes(raw), of))

    if data.startswith(b"{"):
        members = _members(data).items()
        return msgspec.json.encode({key: part(raw, fields.get(key, other)) for key, raw in members})
    if data.startswith(b"["):
        places = iter(getattr(kind, "item_types", fields.values()))
        return msgspec.json.encode([part(raw, next(places, other)) for raw in _items(data)])
    return data


def field_types(kind: types.Type | None) -> dict[str, types.Type]:
    """Return the types of a class's fields, by their names in JSON."""
    return {field.encode_name: field.type for field in getattr(kind, "fields", ())}
