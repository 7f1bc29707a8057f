"""Encode events as messages."""

import json
import re
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from types import MappingProxyType
from typing import Any, TypedDict, Unpack, get_origin
from uuid import UUID

from postroom._internal.durations import Duration
from postroom._internal.fast_init import draft_of
from postroom._internal.logs import warn_once
from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.revisions import REVISION, known_revision
from postroom.codecs.roundtrip import payload_of
from postroom.codecs.serializers import codec_of, field_value
from postroom.codecs.validation import check, check_fields
from postroom.errors import InvalidMessage
from postroom.message import (
    FIELDS,
    NO_HEADERS,
    SENSITIVE,
    Codec,
    Message,
    MessageType,
    is_protobuf,
    made_at,
    message_type,
    new_id_text,
)
from postroom.message.chain import without_reserved_labels
from postroom.message.derived_ids import BatchIds, DerivedIds


class PutOptions(TypedDict, total=False):
    """The options for putting an event.

    A prebuilt `Message` takes only `properties` and the options of a unique put.
    """

    type: type | str | None
    """The `@message` class or type name, for an event that has none (a TypedDict or dict).
    With a class, the event None is a tombstone."""
    id: str | UUID | int | None
    """The message id, in place of a new one; it must be unique across all senders."""
    key: Any
    """The ordering key, in place of the type's key field: a str, UUID, int, enum, date or bytes,
    or whatever the key codec of its class takes."""
    version: int | None
    """The aggregate's version; overrides the version field declared by the type."""
    headers: Mapping[str, Any] | None
    """Headers such as `correlation-id`; a value that is not text needs a broker with that type."""
    topic: str | None
    """The topic; overrides that of the type or route."""
    deliver_at: datetime | None
    """The message is not sent before this time."""
    expires_at: datetime | None
    """The message becomes a dead letter if it is not sent by this time."""
    properties: Mapping[str, Any] | None
    """The broker's own properties, such as `reply_to`; each driver's page lists them."""
    unique: str | UUID | int | None
    """Nothing is written, and `()` returned, if the type was put with this value in the window."""
    unique_for: Duration | None
    """The window that this put opens for its `unique` value, or "until_start" for a debounce.

    By default it lasts 24 hours, and at least until an hour after `deliver_at`.
    """
    unique_per: Sequence[str] | None
    """The headers, such as a tenant, for each of whose values the `unique` value is separate."""


_JSON_OBJECT = re.compile(r'\s*(\[\s*)?\{\s*"')
_SERIALIZED = bytes, bytearray, memoryview, str
_UNIQUE_OPTIONS = frozenset({"unique", "unique_for", "unique_per"})
_MESSAGE_OPTIONS = frozenset(PutOptions.__annotations__) - _UNIQUE_OPTIONS
UNIQUE_NEEDS_PUT = "a Message cannot carry `unique` or `unique_for`; pass them to put() with it"


def encode(event: object, **options: Unpack[PutOptions]) -> Message:
    """Return the event as a message, with a new id; a `Message` keeps its own.

    Raises `InvalidMessage`, naming the field and the fix, for values that would not round-trip:
    NaN, lone surrogates, naive datetimes, and values that do not match their annotations. It also
    refuses a body that is already serialized.
    """
    if isinstance(event, Message) and "type" not in options:
        return from_prebuilt(event, options)
    return encode_to(event, options, _no_topic)


def encode_to(
    event: object,
    options: PutOptions,
    topic_of: Callable[[str], str],
    ids: DerivedIds | BatchIds | None = None,
    choose_codec: Callable[[Any], Codec | None] = codec_of,
) -> Message:
    """Return the event as a message; `topic_of` maps its type name to the default topic."""
    if options and (unknown := options.keys() - _MESSAGE_OPTIONS):
        if unknown <= _UNIQUE_OPTIONS:
            raise InvalidMessage(UNIQUE_NEEDS_PUT)
        raise TypeError(f"put() has no option {', '.join(sorted(unknown))}")
    named = options.get("type")
    cls: Any = type(event)
    declared = _declared_type(cls) if named is None else None
    if declared is None:
        if isinstance(event, _SERIALIZED) and not (isinstance(named, type) and choose_codec(named)):
            _refuse_serialized(event, named)
        declared, cls = _described(event, named)
    key, version = options.get("key"), options.get("version")
    if key is None and declared.key is not None and event is not None:
        key = _key_field(event, declared.key)
    if version is None and declared.version is not None and event is not None:
        version = _field(event, declared.version)
    codec = choose_codec(cls)
    given_id = _given_id(options) if options else None
    message = _draft()
    message.type = declared.name
    message.headers = _headers(options.get("headers"), declared, type(event))
    message.payload = b"" if codec is not None else _json_of(event, cls, message.headers)
    message.content_type = "application/json" if codec is None else codec.content_type
    message.key = key if key is None or (codec is None and type(key) is str) else _key(key, codec)
    message.version = version
    message.topic = options.get("topic") or declared.topic or topic_of(declared.name)
    message.deliver_at = options.get("deliver_at")
    message.expires_at = options.get("expires_at")
    message.id = new_id_text() if given_id is None else _text("id", given_id)
    message.__class__ = Message
    encoded = normalized(message, options.get("properties"))
    if given_id is not None:
        check(encoded)
    else:
        check_fields(encoded)
        if ids is not None:
            content = _content(event, encoded.payload, codec) if ids.by_content else b""
            identity = encoded.type, encoded.topic, encoded.key
            encoded = replace(encoded, id=ids.next_id(identity, content))
    return encoded if codec is None else _with_codec(encoded, codec, event, key)


def _refuse_serialized(event: object, named: type | str | None) -> None:
    """Refuse bytes, and the JSON text of objects; any other text may be meant as a JSON string."""
    if not isinstance(event, str):
        problem = f"a {type(event).__name__} value would be sent as a JSON string in Base64"
        payload = "body" if isinstance(event, bytes) else "bytes(body)"
    elif _is_json_of_objects(event):
        problem, payload = "a str that holds JSON would be encoded a second time", "body.encode()"
    else:
        return
    declared = message_type(named) if isinstance(named, type) else None
    name = named if isinstance(named, str) else declared.name if declared else "your.name"
    raise InvalidMessage(
        f"{problem}; pass the dict or event itself, or send it unchanged with "
        f'put(..., Message(type="{name}", payload={payload})), and move options such as `key` and '
        "`headers` into the Message"
    )


def _is_json_of_objects(text: str) -> bool:
    with suppress(*JSON_ERRORS):
        return bool(_JSON_OBJECT.match(text) and json.loads(text))
    return False


def _content(event: object, payload: bytes, codec: Codec | None) -> bytes:
    """Return the bytes that a derived id depends on."""
    from postroom.codecs import stable_content  # noqa: PLC0415 - few handlers need it

    if codec is None:
        return stable_content.with_sorted_sets(payload, event)
    # Not a codec's payload: an envelope may hold the id, and the current time.
    return stable_content.readable_content(event)


def _given_id(options: PutOptions) -> object:
    """Return the option `id`, or else the property `message_id`: receivers use it as the id."""
    properties = options.get("properties")
    if options.get("id") is None and isinstance(properties, Mapping):
        message_id = properties.get("message_id")
        return message_id if isinstance(message_id, str) else None
    return options.get("id")


def from_prebuilt(message: Message, options: PutOptions) -> Message:
    """Return a `Message` with the options of its put applied."""
    if not options:
        return normalized(message)
    if others := options.keys() - {"properties"}:
        raise InvalidMessage(
            f"put() does not apply {', '.join(sorted(others))} to a prebuilt Message; set it "
            "on the Message"
        )
    given_id = _given_id(options)
    if given_id is not None and made_at(str(message.id)) is not None:
        message = replace(message, id=str(given_id))
    return normalized(message, options.get("properties"))


def _json_of(event: object, cls: Any, headers: Mapping[str, str]) -> bytes | None:
    if event is None:
        if cls is not type(None):
            return None
        fix = "for a tombstone, pass the class as `type`, or put a Message with payload=None"
        warn_once("put", "None is sent as the JSON value null", fix)
    return _sensitive_payload_of(event, cls) if SENSITIVE in headers else payload_of(event, cls)


def _with_codec(message: Message, codec: Codec, event: object, key: object) -> Message:
    from postroom.codecs import custom  # noqa: PLC0415 - most classes have no codec

    draft: Any = replace(message, topic=message.topic or message.type, headers={**message.headers})
    record_key = None
    if key is not None and codec.encode_key is not None:
        text, record_key = custom.encode_key(codec, key, draft)
        draft = replace(draft, key=text)
    payload = None if event is None else custom.encode_payload(codec, event, draft)
    headers = MappingProxyType(draft.headers)
    message = replace(draft, topic=message.topic, payload=payload, headers=headers)
    message = normalized(message, record_key=record_key)
    check_fields(message)
    return message


def _key(value: object, codec: Codec | None) -> str | bytes:
    if isinstance(value, bytes):
        return value
    if codec is None or codec.encode_key is None:
        return _text("key", value)
    from postroom.codecs.keys import key_text  # noqa: PLC0415 - most keys are plain text

    return key_text(value, "codec")


def may_block(events: Iterable[object], options: PutOptions) -> bool:
    """Return whether the codec of one of these events may wait for a server."""
    named = options.get("type")
    for event in events:
        cls: Any = type(event) if named is None or isinstance(named, str) else named
        codec = codec_of(cls)
        if codec is not None and codec.blocking:
            return True
    return False


def normalized(
    message: Message, properties: object = None, record_key: bytes | None = None
) -> Message:
    """Return the message with whatever its own fields cannot hold in `broker_fields`."""
    given: Any = message
    has_binary_key = record_key is not None or isinstance(given.key, bytes) or given.key == ""
    has_fields = has_binary_key or properties is not None or given.payload is None
    if not has_fields and (not given.headers or _are_plain(given.headers)):
        return message
    from postroom.codecs.wire_fields import with_stored_fields  # noqa: PLC0415 - rarely needed

    return with_stored_fields(message, properties, record_key)


def _are_plain(headers: object) -> bool:
    if not isinstance(headers, Mapping) or FIELDS in headers:
        return False
    return all(isinstance(value, str) for value in headers.values())


_draft = draft_of(Message)


def is_sensitive_event(event: object, options: PutOptions) -> bool:
    """Return whether a put would make a sensitive message; its arguments may be invalid."""
    headers = event.headers if isinstance(event, Message) else options.get("headers")
    if isinstance(headers, Mapping) and SENSITIVE in headers:
        return True
    named = options.get("type")
    declared = message_type(named if isinstance(named, type) else type(event))
    return declared is not None and declared.sensitive


def _sensitive_payload_of(event: object, cls: Any) -> bytes:
    """Like `payload_of`, but its error names only fields: a validator's text may quote values."""
    try:
        return payload_of(event, cls)
    except InvalidMessage as error:
        declared = get_annotations(get_origin(cls) or cls, format=Format.FORWARDREF)
        names = declared.keys() & re.findall(r"\w+", str(error))
    fields = ", ".join(sorted(names))  # outside `except`, so that the error has no context
    raise InvalidMessage(
        f"{type(event).__qualname__} would not survive a JSON round trip; check that "
        f"{fields or 'each field'} holds what its annotation says, and that times have a zone. "
        "The details are not shown, because the message is sensitive"
    )


def _no_topic(_name: str) -> str:
    return ""


_declared_type = lru_cache(maxsize=1024)(message_type)


def _described(event: object, named: type | str | None) -> tuple[MessageType, Any]:
    """Return the type's description, and what to decode the payload as."""
    if isinstance(named, str):
        declared = message_type(type(event))
        cls = type(event) if declared is not None or not isinstance(event, dict) else Any
        return MessageType(name=named) if declared is None else _renamed(declared, named), cls
    cls = type(event) if named is None else named
    if isinstance(event, type):
        raise InvalidMessage(f"{event.__qualname__} is a class; put an instance of it")
    declared = message_type(cls)
    if cls in (list, tuple):
        raise InvalidMessage(
            f"a {cls.__name__} has no message type; for several events, write put(..., *events)"
        )
    if declared is None:
        raise InvalidMessage(
            f'{cls.__qualname__} has no message type; put @message("your.name") above the class, '
            "or name it: put(..., type=...)"
        )
    return declared, cls


def _renamed(declared: MessageType, name: str) -> MessageType:
    """Describe a class under another name; it keeps its revision only under its own names."""
    revision = declared.revision if name in declared.names else 1
    return replace(declared, name=name, aliases=(), revision=revision)


def _key_field(event: object, name: str) -> Any:
    key = _field(event, name)
    if key is None and is_protobuf(type(event)):
        raise InvalidMessage(
            f"the key field {name!r} of {type(event).__qualname__} is not set, so the message "
            "would have no order; set it, or pass `key`"
        )
    return key


def _field(event: object, name: str) -> Any:
    try:
        return field_value(event, name)
    except (AttributeError, KeyError) as error:
        raise InvalidMessage(
            f"{type(event).__qualname__} has no field {name!r}, which its @message names"
        ) from error


def _text(option: str, value: object) -> str:
    if type(value) is str:
        return value
    from postroom.codecs.keys import key_text  # noqa: PLC0415 - most keys are plain text

    try:
        if not isinstance(value, bytes):  # only a key may be binary
            return key_text(value, "put")
    except ValueError as error:  # exceeds Python's digit limit for int to str conversion
        raise InvalidMessage(f"{option}: {error}") from error
    except TypeError:
        pass
    raise InvalidMessage(f"{option} must be a string, a UUID or an int, not {type(value).__name__}")


def _headers(
    headers: Mapping[str, str] | None, declared: MessageType, cls: type
) -> Mapping[str, str]:
    if not headers and declared.revision == 1 and not declared.sensitive:
        return NO_HEADERS
    if headers is not None and not isinstance(headers, Mapping):
        raise InvalidMessage(f"headers must be a mapping, not {type(headers).__name__}")
    made = without_reserved_labels(headers or {})
    if FIELDS in made:
        from postroom.codecs.wire_fields import header_types_of  # noqa: PLC0415 - rarely needed

        made[FIELDS] = header_types_of(made[FIELDS])
    if declared.revision > 1:
        made[REVISION] = str(declared.revision)
    elif REVISION in made and known_revision(cls, declared.name):
        del made[REVISION]  # copied from another message; this one would wait for ever
    if declared.sensitive:
        made[SENSITIVE] = "true"
    return MappingProxyType(made)
