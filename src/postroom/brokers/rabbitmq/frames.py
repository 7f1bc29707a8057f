"""Encode and parse AMQP 0-9-1 frames, message properties and field tables.

pamqp handles the control methods. Messages are encoded here for speed, because a batch has
hundreds, and parsed here because other producers may send malformed ones.
"""

import json
import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from struct import Struct
from struct import error as StructError  # noqa: N812 - it is a class

from postroom.broker_fields import Value
from postroom.brokers.mapping import decode_text

METHOD, HEADER, BODY, HEARTBEAT = 1, 2, 3, 8
END = b"\xce"
OVERHEAD = 8
"""The bytes that a frame adds to its payload."""

FRAME = Struct(">BHI")
METHOD_ID = Struct(">I")
LONG = Struct(">I")
LONGLONG = Struct(">Q")
SIGNED = Struct(">q")
DOUBLE = Struct(">d")
_HEAD = Struct(">BHIHHQH")
_CONTENT = Struct(">HHQH")
_SHORT = [bytes((size,)) for size in range(256)]

PUBLISH, RETURN, DELIVER, GET_OK = 0x3C0028, 0x3C0032, 0x3C003C, 0x3C0047
ACK, REJECT, NACK = 0x3C0050, 0x3C005A, 0x3C0078

CONTENT_TYPE, HEADERS, DELIVERY_MODE = 1 << 15, 1 << 13, 1 << 12
MESSAGE_ID, TIMESTAMP, TYPE = 1 << 7, 1 << 6, 1 << 5
CORRELATION_ID, EXPIRATION, USER_ID = 1 << 10, 1 << 8, 1 << 4
CONTENT_ENCODING, PRIORITY, REPLY_TO = 1 << 14, 1 << 11, 1 << 9
APP_ID, CLUSTER_ID = 1 << 3, 1 << 2
# Property types by flag, in wire order: s = short string, t = table, o = octet, m = timestamp.
_PROPERTIES = dict(
    zip((1 << bit for bit in range(15, 1, -1)), "sstoossssmssss", strict=True),
)

Table = dict[bytes, bytes]
"""Field names and their encoded values, including the type tag."""
NO_PROPERTIES = b"\0\x3c" + bytes(12)
"""A content header without properties."""
VOID = b"V"
MAX_DEPTH = 64
"""Tables and arrays that are nested deeper are read as an ellipsis."""


class Malformed(ValueError):
    """The bytes are not valid AMQP."""


def short(text: str) -> bytes:
    """Encode a short string. Raises ValueError if it exceeds 255 bytes."""
    return short_bytes(text.encode())


def short_bytes(data: bytes) -> bytes:
    """Like `short`, for bytes."""
    if len(data) > 255:  # noqa: PLR2004 - one byte holds the length
        raise ValueError(f"has {len(data)} bytes, but the limit is 255")
    return _SHORT[len(data)] + data


def text_value(text: str) -> bytes:
    """Encode a string as a table value."""
    data = text.encode()
    return b"S" + LONG.pack(len(data)) + data


def number_value(number: int) -> bytes:
    """Encode a signed 64-bit integer as a table value."""
    return b"l" + SIGNED.pack(number)


def frame(kind: int, channel: int, content: bytes) -> bytes:
    """Return a frame."""
    return FRAME.pack(kind, channel, len(content)) + content + END


def publish_method(channel: int, exchange: str, routing_key: str, *, mandatory: bool) -> bytes:
    """Return the frame of `basic.publish`."""
    names = short(exchange) + short(routing_key)
    content = METHOD_ID.pack(PUBLISH) + b"\0\0" + names + (b"\x01" if mandatory else b"\0")
    return frame(METHOD, channel, content)


def tagged_method(method: int, channel: int, tag: int, flags: bytes) -> bytes:
    """Return the frame of `basic.ack`, `basic.reject` or `basic.nack`."""
    return frame(METHOD, channel, METHOD_ID.pack(method) + LONGLONG.pack(tag) + flags)


def content_frames(
    channel: int, properties: bytes, flags: int, body: bytes, frame_max: int
) -> bytes:
    """Return a message's header and body frames, each at most `frame_max` bytes."""
    return message_frames(b"", channel, (properties,), flags, body, frame_max)


def message_frames(
    method: bytes,
    channel: int,
    properties: Iterable[bytes],
    flags: int,
    body: bytes,
    frame_max: int,
) -> bytes:
    """Return the method frame followed by the message's header and body frames.

    `properties` holds the encoded properties in pieces. Raises ValueError if they do not fit into
    one frame of `frame_max` bytes.
    """
    size, length = len(body), 14 + sum(map(len, properties))
    if length + OVERHEAD > frame_max:
        raise ValueError("the properties do not fit")
    head = _HEAD.pack(HEADER, channel, length, 60, 0, size, flags)
    room = frame_max - OVERHEAD
    if 0 < size <= room:
        # Hot path: a single join, because a batch has hundreds of messages.
        return b"".join(
            (method, head, *properties, END, FRAME.pack(BODY, channel, size), body, END)
        )
    pieces = [body[start : start + room] for start in range(0, size, room)]
    bodies = [frame(BODY, channel, piece) for piece in pieces]
    return b"".join((method, head, *properties, END, *bodies))


@dataclass(slots=True, kw_only=True)  # not frozen, which would triple the cost of each one
class Properties:
    """The properties of a message, still encoded."""

    fields: Mapping[int, bytes]
    """The properties other than the headers, by flag."""
    headers: Table

    def text(self, flag: int) -> str | None:
        """Return a short string property, or None if it is absent."""
        data = self.fields.get(flag)
        return None if data is None else decode_text(data[1:])

    def header(self, name: bytes) -> str | None:
        """Return a header as text, or None if it is absent or void."""
        value = self.headers.get(name, VOID)
        return None if value == VOID else as_text(value)

    def number(self, name: bytes) -> int | None:
        """Return an integer header, or None if it is absent or has another type."""
        value = self.headers.get(name)
        if value is None:
            return None
        found = decoded(value)
        return found if isinstance(found, int) and not isinstance(found, bool) else None

    def packed(self, *, without: int = 0, extra: Table | None = None) -> tuple[int, bytes]:
        """Return flags and encoded properties, omitting `without` and adding `extra` headers."""
        fields = {flag: data for flag, data in self.fields.items() if not flag & without}
        table = {**self.headers, **(extra or {})}
        if table:
            fields[HEADERS] = pack_table(table)
        ordered = [flag for flag in _PROPERTIES if flag in fields]
        return sum(ordered), b"".join(fields[flag] for flag in ordered)


def read_header(content: bytes) -> tuple[int, Properties]:
    """Return the size of the body and the properties. Raises Malformed."""
    try:
        _, _, size, flags = _CONTENT.unpack_from(content)
        if flags & 1:
            raise Malformed("more properties than AMQP 0-9-1 has")
        at, fields, headers = _CONTENT.size, {}, Table()
        for flag, kind in _present(flags):
            end = at + 1 + content[at] if kind == "s" else _property_end(content, at, kind)
            if end > len(content):
                raise Malformed("a truncated property")
            if flag == HEADERS:
                headers = read_table(content[at + 4 : end])
            else:
                fields[flag] = content[at:end]
            at = end
    except (StructError, IndexError) as error:
        raise Malformed(f"truncated properties: {error}") from error
    return size, Properties(fields=fields, headers=headers)


@lru_cache(maxsize=256)
def _present(flags: int) -> tuple[tuple[int, str], ...]:
    return tuple((flag, kind) for flag, kind in _PROPERTIES.items() if flags & flag)


def _property_end(content: bytes, at: int, kind: str) -> int:
    match kind:
        case "t":
            return at + 4 + int(LONG.unpack_from(content, at)[0])
        case "o":
            return at + 1
        case _:
            return at + 8


def pack_table(table: Table) -> bytes:
    """Encode a table, with its length prefix."""
    entries = b"".join(_SHORT[len(name)] + name + value for name, value in table.items())
    return LONG.pack(len(entries)) + entries


def read_table(data: bytes) -> Table:
    """Parse a table that is given without its length prefix. Raises Malformed."""
    found, at = Table(), 0
    try:
        while at < len(data):
            start = at + 1 + data[at]
            end = _value_end(data, start)
            if end > len(data):
                raise Malformed("a truncated table")
            found[data[at + 1 : start]] = data[start:end]
            at = end
    except (StructError, IndexError) as error:
        raise Malformed(f"a truncated table: {error}") from error
    return found


_NUMBERS = {
    ord(kind): Struct(f">{code}")
    for kind, code in {
        "b": "b",
        "B": "B",
        "s": "h",
        "u": "H",
        "I": "i",
        "i": "I",
        "l": "q",
        "L": "q",
        "f": "f",
        "d": "d",
        "T": "Q",
        "t": "?",
    }.items()
}
_SIZED = frozenset(b"SxFA")


def _value_end(data: bytes, at: int) -> int:
    kind = data[at]
    if kind in _SIZED:
        return at + 5 + int.from_bytes(data[at + 1 : at + 5])
    if kind in _NUMBERS:
        return at + 1 + _NUMBERS[kind].size
    if kind == ord("D"):
        return at + 6
    if kind == ord("V"):
        return at + 1
    raise Malformed(f"a value of the unknown type {chr(kind)!r}")


def decoded(value: bytes, depth: int = 0, *, exact: bool = False) -> Value:  # noqa: PLR0911 - per type
    """Decode a table value. Raises Malformed.

    Without `exact`, bytes, times and decimals become the nearest types of JSON.
    """
    kind = value[0]
    if kind in _NUMBERS:
        number = _NUMBERS[kind].unpack_from(value, 1)[0]
        return _moment(number, exact=exact) if kind == ord("T") else number
    match chr(kind):
        case "S" | "x" if not exact:
            return decode_text(value[5:])
        case "S":
            return text_or_bytes(value[5:])
        case "x":
            return value[5:]
        case "F" | "A" if depth >= MAX_DEPTH:
            return "..."
        case "F":
            return {
                decode_text(name): decoded(item, depth + 1, exact=exact)
                for name, item in read_table(value[5:]).items()
            }
        case "A":
            return [decoded(item, depth + 1, exact=exact) for item in _items(value[5:])]
        case "D":
            scale, unscaled = value[1], int.from_bytes(value[2:6], signed=True)
            decimal = Decimal(f"{unscaled}E-{scale}")
            return decimal if exact else float(decimal)
        case _:
            return None


def text_or_bytes(data: bytes) -> str | bytes:
    """Decode a string, unless it is not UTF-8."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def as_text(value: bytes) -> str:
    """Return a table value as text: strings unchanged, timestamps in ISO 8601, others as JSON."""
    if value[:1] in {b"S", b"x"}:
        return decode_text(value[5:])
    found = decoded(value)
    return found if isinstance(found, str) else json.dumps(_plain(found), ensure_ascii=False)


def _items(data: bytes) -> Iterator[bytes]:
    at = 0
    while at < len(data):
        end = _value_end(data, at)
        if end > len(data):
            raise Malformed("a truncated array")
        yield data[at:end]
        at = end


def _moment(seconds: int, *, exact: bool) -> Value:
    try:
        moment = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds)
    except OverflowError:
        return seconds if exact else str(seconds)
    return moment if exact else moment.isoformat().replace("+00:00", "Z")


def _plain(value: object) -> object:
    """Replace NaN and infinities with strings, because JSON cannot represent them."""
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    if isinstance(value, dict):
        return {name: _plain(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    return value
