"""Decode messages into events, upcasting older revisions to the current class."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, TypeVar, cast

import msgspec

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.foreign import (
    MAX_DECOMPRESSED,
    NEAR_NEXT_SECOND,
    candidates,
    may_be_json,
    plain_json,
    without_rounding,
)
from postroom.codecs.revisions import (
    REVISION,
    has_revisions,
    known_revision,
    revision_of,
    upcast_data,
)
from postroom.codecs.serializers import codec_of, field_value, from_data, reader, to_json
from postroom.errors import Undecodable, UnknownType
from postroom.message import Codec, Message, is_sensitive

T = TypeVar("T")

JSON = "application/json"
TEXT_FIELDS = "application/json; values=text"
"""A JSON object made from fields that can only hold text, so that `"7"` may be an int."""
_SURROGATE = re.compile(rb"\\u[dD][89a-fA-F]")
_ESCAPES = re.compile(
    rb"""\\(?:
        \\                                            # a backslash, which starts no escape
        | ud[89ab][0-9a-f]{2} \\ud[c-f][0-9a-f]{2}    # a surrogate pair
        | (?P<lone> ud[89a-f][0-9a-f]{2} )
    )""",
    re.IGNORECASE | re.VERBOSE,
)
_plain_data = msgspec.json.Decoder(float_hook=str).decode
"""Keeps every digit of a number."""


def decode(message: Message, cls: type[T], *, max_bytes: int = MAX_DECOMPRESSED) -> T:
    """Return the payload decoded as `cls`; `bytes` returns it unchanged, for any content type.

    An older revision passes through the class's upcasters first. Unknown fields are ignored. A
    compressed payload may expand to at most `max_bytes`.

    Raises `Undecodable` with the path of the invalid value. Raises `UnknownType` if another version
    of the worker may be able to read it: a later revision does not match the class, or an upcaster
    is missing. Raises `CodecUnavailable` during an outage of the schema registry.
    """
    if cls is bytes:
        return cast("T", message.payload)
    kind: Any = cls
    codec = codec_of(kind)
    if codec is None and message.content_type != JSON and not may_be_json(message.content_type):
        raise Undecodable(
            f"{message.type} has content type {message.content_type!r}, not {JSON}; handle it as "
            "bytes, or give its class a codec"
        )
    received = revision_of(message) if REVISION in message.headers else 1
    known = 1

    def read(payload: bytes) -> T:
        if received < known:
            data = upcast_data(reader(Any)(payload), message, cls, since=received, until=known)
            payload = to_json(data)
        if NEAR_NEXT_SECOND in payload:
            payload = without_rounding(payload, cls)
        parse = reader(kind, strict=False) if message.content_type == TEXT_FIELDS else reader(kind)
        return cast("T", parse(payload))

    try:
        if has_revisions(kind):
            known = known_revision(message, cls)
        if codec is not None and (codec.decode is not None or not codec.is_json):
            return _read_with_codec(codec, message, cls, read, range(received, known))
        payload = message.payload
        is_plain = payload.startswith((b'{"', b"{}")) and payload.isascii()
        if is_plain and message.content_type == JSON and not _SURROGATE.search(payload):
            return read(payload)  # nothing to convert, as in most messages that Postroom puts
        return _read_converted(message, cls, max_bytes, read)
    except JSON_ERRORS as error:
        raise _failure(message, cls, error, received, known) from error


def _failure(
    message: Message, cls: type, error: Exception, received: int, known: int
) -> Undecodable | UnknownType:
    detail = type(error).__name__ if is_sensitive(message) else error
    if received > known:
        return UnknownType(
            f"{message.type} has revision {received}, but {cls.__qualname__} has revision "
            f"{known}: {detail}"
        )
    return Undecodable(f"{message.type} as {cls.__qualname__}: {detail}")


def _read_with_codec(
    codec: Codec, message: Message, cls: type[T], read: Callable[[bytes], T], upcasts: range
) -> T:
    """Convert what the codec returns to the class."""
    from postroom.codecs.custom import decode_payload  # noqa: PLC0415 - most classes have none

    result = decode_payload(codec, message)
    if cls in type(result).__mro__:
        return cast("T", result)
    if isinstance(result, str):
        return read(result.encode())
    if isinstance(result, bytes):
        return read(result)
    if codec.is_json:
        return read(to_json(result))
    data = upcast_data(result, message, cls, since=upcasts.start, until=upcasts.stop)
    try:
        return cast("T", from_data(data, cls))
    except JSON_ERRORS:
        # Avro's logical type `uuid` gives a UUID, also where the class declares a `str`.
        with suppress(*JSON_ERRORS):
            kept = bytes, date, datetime, time, timedelta, Decimal
            return cast("T", from_data(msgspec.to_builtins(data, builtin_types=kept), cls))
        raise


def _read_converted(message: Message, cls: type, max_bytes: int, read: Callable[[bytes], T]) -> T:
    """Convert another system's payload to plain JSON, and read it or the event inside it."""
    document = without_lone_surrogates(plain_json(message, max_bytes))
    first, *others = candidates(document, message.content_type, cls)
    if not first:
        raise ValueError(
            "the payload is empty, as in a Kafka tombstone; handle it with into=bytes, or by its "
            "type name without `into`"
        )
    try:
        return read(first)
    except JSON_ERRORS:
        for other in others:
            with suppress(*JSON_ERRORS):
                return read(other)
        raise


def without_lone_surrogates(document: bytes) -> bytes:
    """Replace each half of a surrogate pair with U+FFFD, as left by a sender that cut an emoji.

    JSON allows such an escape, but UTF-8 cannot hold it, so parsers and databases refuse it.
    """
    if not _SURROGATE.search(document):
        return document
    return _ESCAPES.sub(lambda escape: rb"\ufffd" if escape["lone"] else escape[0], document)


class Body:
    """A message's payload as plain data, parsed at the first use."""

    __slots__ = ("_data", "_max_bytes", "_message", "codec")

    def __init__(self, message: Message, max_bytes: int = MAX_DECOMPRESSED) -> None:
        """A compressed payload may expand to at most `max_bytes`."""
        self._message = message
        self._max_bytes = max_bytes
        self._data: object = None
        self.codec: Codec | None = None
        """Reads the payload, if that is not JSON."""

    def text_at(self, path: str) -> str | None:
        """Return the string or number at a dotted path, if there is one. Raises Undecodable."""
        if self._data is None and self._message.payload:
            self._data = self._parse()
        value: Any = self._data
        rest = path
        while rest and value is not None:
            if isinstance(value, dict) and rest in value:  # a name may have dots
                value = value[rest]
                break
            name, _, rest = rest.partition(".")
            if _is_list(value) and name.isdecimal() and int(name) < len(value):
                value = value[int(name)]
            elif isinstance(value, dict | Mapping):
                value = value.get(name)
            else:
                value = None if self.codec is None else _field_or_none(value, name)
        if value is None or type(value) is str:
            return value
        from postroom.codecs.keys import key_text  # noqa: PLC0415 - most are plain text

        try:
            return key_text(value, "body")
        except TypeError:
            kind = type(value).__name__
            raise Undecodable(f"{path} is a {kind}, not a string or a number") from None

    def _parse(self) -> object:
        if self.codec is not None:
            from postroom.codecs.custom import decode_payload  # noqa: PLC0415 - rarely needed

            result = decode_payload(self.codec, self._message)
            return _plain_data(result) if isinstance(result, str | bytes) else result
        try:
            return _plain_data(without_lone_surrogates(plain_json(self._message, self._max_bytes)))
        except JSON_ERRORS as error:
            raise Undecodable(f"the body is not JSON ({error})") from None


def _field_or_none(event: object, name: str) -> object:
    with suppress(AttributeError, KeyError):
        return field_value(event, name)
    return None


def _is_list(value: object) -> bool:
    return isinstance(value, Sequence) and not isinstance(value, str | bytes)
