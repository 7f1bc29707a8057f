"""Decode messages into events, upcasting older revisions to the current class."""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, partial
from typing import Any, cast

import msgspec

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.foreign import (
    MAX_DECOMPRESSED,
    NEAR_NEXT_SECOND,
    SURROGATE,
    candidates,
    may_be_json,
    plain_json,
    require_decodable_size,
    takes_envelope,
    without_lone_surrogates,
    without_rounding,
)
from postroom.codecs.revisions import revisions_of, upcast_data
from postroom.codecs.serializers import (
    JsonNumber,
    codec_of,
    field_value,
    from_data,
    has_own_parser,
    is_model,
    models_in,
    optional_fields,
    reader,
    to_json,
)
from postroom.errors import Undecodable
from postroom.message import Codec, Message, is_sensitive
from postroom.policies.route import task_name

_Revisions = tuple[int, int]
"""The revision of the message, and that of its class."""

JSON = "application/json"
TEXT_FIELDS = "application/json; values=text"
"""A JSON object made from fields that can only hold text, so that `"7"` may be an int."""
OTHER_WAYS = (
    "; unless the message is malformed, roll back the deploy that changed the class, give a new "
    "field a default, change the field's type, give the class a codec, or use into=bytes"
)
_plain_data = msgspec.json.Decoder(float_hook=str).decode
"""Keeps every digit of a number."""
_upcaster_input = msgspec.json.Decoder(float_hook=JsonNumber.parse).decode
_NON_FINITE = re.compile(rb"(?:nan|inf|infinity)\b")
_ENVELOPE_MEMBER = re.compile(rb'"(?:specversion|schema|after|TopicArn|detail-type|messageType)"')
_LONG_NUMBER = re.compile(rb"\d[\d.]{16}")
"""A float keeps the digits of any shorter one."""


def decode[T](message: Message, cls: type[T], *, max_bytes: int = MAX_DECOMPRESSED) -> T:
    """Return the payload decoded as `cls`; `bytes` returns it unchanged, for any content type.

    An older revision passes through the class's upcasters first. Unknown fields are ignored. A
    compressed payload may expand to at most `max_bytes`.

    Raises `Undecodable` with the path of the invalid value. Raises `UnknownType` if another version
    of the worker may be able to read it: the revision is newer than the class's, or an upcaster is
    missing. Raises `CodecUnavailable` during an outage of the schema registry.
    """
    return decode_event(message, cls, max_bytes, exact=False)


def decode_event[T](message: Message, cls: type[T], max_bytes: int, *, exact: bool) -> T:
    """Like `decode`; with `exact`, JSON that does not fit the class is not converted."""
    if cls is bytes:
        return cast("T", message.payload)
    kind: Any = cls
    revisions = revisions_of(message, cls)
    codec = codec_of(kind)
    if codec is None and message.content_type != JSON and not may_be_json(message.content_type):
        raise Undecodable(
            f"{message.type} has content type {message.content_type!r}, not {JSON}; handle it as "
            "bytes, or give its class a codec"
        )
    try:
        require_decodable_size(message, max_bytes)
        if codec is not None and (codec.decode is not None or not codec.is_json):
            return _read_with_codec(codec, message, cls, revisions, exact=exact)
        payload = message.payload
        is_plain = payload.startswith((b'{"', b"{}")) and payload.isascii()
        if is_plain and message.content_type == JSON and not SURROGATE.search(payload):
            # As most messages that Postroom puts.
            return _read(payload, message, cls, revisions, exact=exact)
        return _read_foreign(message, cls, revisions, max_bytes, exact=exact)
    except JSON_ERRORS as error:
        raise _failure(message, cls, error) from error


def _read[T](
    payload: bytes, message: Message, cls: type[T], revisions: _Revisions, *, exact: bool = False
) -> T:
    """Read plain JSON. Unless `exact`, what does not fit the class is unwrapped or converted."""
    kind: Any = cls
    received, known = revisions
    converts = not exact and message.content_type != TEXT_FIELDS
    parse = _parser(kind, strict=message.content_type != TEXT_FIELDS)
    document = None
    try:
        if received < known:
            data = upcast_data(_upcaster_input(payload), message, cls, since=received, until=known)
            document = _json_of(data)
        else:
            document = payload
        if NEAR_NEXT_SECOND in document:
            document = without_rounding(document, cls)
        event: T = parse(document)
    except JSON_ERRORS:
        if not converts:
            raise
        if (cloudevent := _cloudevent_for(cls, payload)) is not None:
            return _read(cloudevent.payload, message, cls, revisions)
        parse = partial(_converted, kind)
        if document is None or (event := parse(document)) is None:
            raise
    if optional_fields(kind) and _ENVELOPE_MEMBER.search(document):
        from postroom.codecs import unread_envelopes as unread  # noqa: PLC0415 - rarely needed

        inner = _cloudevent_for(cls, payload)
        if inner is not None and unread.has_unread_fields(event, cls, document, inner.payload):
            return _read(inner.payload, message, cls, revisions)
        unread.refuse_unread_envelope(event, cls, document)
    return _with_sent_numbers(event, kind, document, parse)


def _with_sent_numbers[T](event: T, cls: Any, document: bytes, parse: Callable[[bytes], T]) -> T:
    text = document.lower()
    # The regular expression alone would be slow.
    if (b"nan" in text or b"inf" in text) and _NON_FINITE.search(text):
        _refuse_non_finite(event)
    if has_own_parser(cls) and _LONG_NUMBER.search(document):
        from postroom.codecs.numbers import with_every_digit  # noqa: PLC0415 - rarely needed

        return with_every_digit(event, document, parse)
    return event


@cache
def _parser(cls: Any, *, strict: bool) -> Callable[[bytes], Any]:
    parse = reader(cls) if strict else reader(cls, strict=False)
    if codec_of(cls) is None or not (models := [cls] if is_model(cls) else models_in(cls)):
        return parse
    from postroom.codecs.pydantic_models import has_output_aliases  # noqa: PLC0415 - optional

    def parse_own_output(document: bytes) -> object:
        """The other way round, a field with an output alias would get its default."""
        event = _converted(cls, document) if any(map(has_output_aliases, models)) else None
        return parse(document) if event is None else event

    return parse_own_output


def _converted(cls: Any, document: bytes) -> Any:
    from postroom.codecs.conversions import read_converted  # noqa: PLC0415 - rarely needed

    return read_converted(document, cls)


def _refuse_non_finite(value: object) -> None:
    from postroom.codecs.numbers import refuse_non_finite  # noqa: PLC0415 - rarely needed

    refuse_non_finite(value)


def _json_of(data: object) -> bytes:
    """Encode what an upcaster or a codec has returned; msgspec would write NaN as null."""
    document = to_json(data)
    if b"null" in document:
        _refuse_non_finite(data)
    return document


def _cloudevent_for(cls: type, payload: bytes) -> Message | None:
    """Return the event in a CloudEvent's envelope, unless the class describes the envelope."""
    if b'"specversion"' not in payload or takes_envelope(cls, "specversion", "data", "data_base64"):
        return None
    from postroom.codecs.envelope import unlabelled_event  # noqa: PLC0415 - rarely needed

    return unlabelled_event(Message(type="", payload=payload))


def _failure(message: Message, cls: type, error: Exception) -> Undecodable:
    detail = type(error).__name__ if is_sensitive(message) else error
    names_fix = re.search(r"\b(as bytes|into=|codec|handler)", str(detail))
    fix = "" if names_fix or codec_of(cast("Any", cls)) or task_name(message.type) else OTHER_WAYS
    return Undecodable(f"{message.type} as {cls.__qualname__}: {detail}{fix}")


def _read_with_codec[T](
    codec: Codec, message: Message, cls: type[T], revisions: _Revisions, *, exact: bool
) -> T:
    """Convert what the codec returns to the class."""
    from postroom.codecs.custom import decode_payload  # noqa: PLC0415 - most classes have none

    result = decode_payload(codec, message)
    if cls in type(result).__mro__:
        return cast("T", result)
    if isinstance(result, str):
        result = result.encode()
    if isinstance(result, bytes) or codec.is_json:
        payload = result if isinstance(result, bytes) else _json_of(result)
        return _read(payload, message, cls, revisions, exact=exact)
    data = upcast_data(result, message, cls, since=revisions[0], until=revisions[1])
    try:
        return cast("T", from_data(data, cls))
    except JSON_ERRORS:
        # Avro's logical type `uuid` gives a UUID, also where the class declares a `str`.
        with suppress(*JSON_ERRORS):
            kept = bytes, date, datetime, time, timedelta, Decimal
            return cast("T", from_data(msgspec.to_builtins(data, builtin_types=kept), cls))
        from postroom.codecs.conversions import from_converted  # noqa: PLC0415 - rarely needed

        with suppress(*JSON_ERRORS):  # JSON Schema allows 3.0 for an integer
            if not exact and (event := from_converted(data, cls)) is not None:
                return cast("T", event)
        raise


def _read_foreign[T](
    message: Message, cls: type[T], revisions: _Revisions, max_bytes: int, *, exact: bool
) -> T:
    """Convert another system's payload to plain JSON, and read it or the event inside it."""
    document = without_lone_surrogates(plain_json(message, max_bytes))
    first, *others = candidates(document, message.content_type, cls)
    if not first:
        raise ValueError(
            "the payload is empty, as in a Kafka tombstone; handle it with into=bytes, or by its "
            "type name without `into`"
        )
    # Only the likeliest is converted: a class with defaults would fit the other one too.
    for candidate in (first, *others) if others else ():
        with suppress(*JSON_ERRORS):
            return _read(candidate, message, cls, revisions, exact=True)
    return _read(first, message, cls, revisions, exact=exact)


class Body:
    """A message's payload as plain data, parsed at the first use."""

    __slots__ = ("_data", "_max_bytes", "_message", "codec", "found_by", "is_guess")

    def __init__(self, message: Message, max_bytes: int = MAX_DECOMPRESSED) -> None:
        """A compressed payload may expand to at most `max_bytes`."""
        self._message = message
        self._max_bytes = max_bytes
        self._data: object = None
        self.codec: Codec | None = None
        """Reads the payload, if that is not JSON."""
        self.is_guess = False
        """Whether the codec is that of another type's class."""
        self.found_by: tuple[str, ...] = ()
        """The options whose rule has found its field in this message."""

    @property
    def is_parsed(self) -> bool:
        """Whether a rule has read it, so that another `codec` would have no effect."""
        return self._data is not None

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
            return _body_data(result) if isinstance(result, str | bytes) else result
        try:
            return _body_data(without_lone_surrogates(plain_json(self._message, self._max_bytes)))
        except JSON_ERRORS as error:
            raise Undecodable(f"the body is not JSON ({error})") from None


def json_hash(message: Message, max_bytes: int) -> int | None:
    """Return a hash that all spellings of a JSON payload share in this process; None for others."""
    try:
        data = _comparable_data(without_lone_surrogates(plain_json(message, max_bytes)))
        return hash(_sorted_json(data))
    except JSON_ERRORS:
        return None


def _comparable_number(text: str) -> int | float:
    number = float(text)
    return int(number) if number.is_integer() else number


_comparable_data = msgspec.json.Decoder(float_hook=_comparable_number).decode
_sorted_json = msgspec.json.Encoder(order="sorted").encode


def _body_data(document: str | bytes) -> object:
    try:
        return _plain_data(document)
    except msgspec.DecodeError:
        with suppress(*JSON_ERRORS):  # NaN and Infinity identify nothing, so they count as null
            text = document if isinstance(document, str) else document.decode()
            return json.loads(text, parse_float=str, parse_constant=lambda _: None)
        raise


def _field_or_none(event: object, name: str) -> object:
    with suppress(AttributeError, KeyError):
        return field_value(event, name)
    return None


def _is_list(value: object) -> bool:
    return isinstance(value, Sequence) and not isinstance(value, str | bytes)
