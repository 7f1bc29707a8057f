"""Encode and decode with the codec that a class names.

A class with a codec must be a generated Protobuf class, dataclass, msgspec `Struct`, attrs class,
pydantic model or `TypedDict`, unless the codec's functions take and return the event itself. Data
that `decode` returns passes through the class's upcasters.

`message.key` is the text of a key before `encode_key` and after `decode_key`. A key of the type
`bytes` passes through `encode_key` if `decode_key` returns the same bytes, or if the codec has no
`decode_key`. Other bytes count as serialized already, and so do bytes that the codec can decode,
such as `received.broker_fields.key`.
"""

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

from postroom.codecs.blocking import outage_in
from postroom.codecs.keys import key_text
from postroom.codecs.serializers import to_library_json
from postroom.errors import InvalidMessage, Undecodable, UnknownType
from postroom.message import Codec, Message, is_sensitive


def encode_payload(codec: Codec, event: object, draft: Message) -> bytes:
    """Return the payload. Raises InvalidMessage or CodecUnavailable."""
    if codec.encode is None and not codec.is_json:
        raise InvalidMessage(f"the codec of {draft.type} has no `encode` or serializer; add one")

    def write() -> object:
        result = event if codec.encode is None else codec.encode(event, draft)
        if isinstance(result, str):
            return result.encode()
        if isinstance(result, bytes | bytearray | None) or not codec.is_json:
            return result
        return to_library_json(result)

    return _encoded(codec, write, draft, "payload")


def encode_key(codec: Codec, key: object, draft: Message) -> tuple[str, bytes]:
    """Return the ordering key and the record's key. Raises like `encode_payload`.

    Bytes are a key that is serialized already, unless the codec's keys are bytes themselves.
    """
    text = key_text(key, "codec")
    if not isinstance(key, bytes):
        return text, _serialized(codec, key, draft)
    with suppress(InvalidMessage, ValueError):
        record_key = _serialized(codec, key, draft)
        is_key = codec.decode_key is None or decode_key([codec], record_key, draft) == text
        if is_key and not _is_serialized(codec, key, draft):
            return text, record_key
    try:
        # The text that a put of the decoded key has, so that both share one order.
        return decode_key([codec], key, draft), key
    except ValueError as error:
        raise InvalidMessage(
            f"the codec of {draft.type} cannot decode the given key ({error}); pass the key itself "
            "instead of its bytes"
        ) from None


def _serialized(codec: Codec, key: object, draft: Message) -> bytes:
    return _encoded(codec, lambda: codec.encode_key and codec.encode_key(key, draft), draft, "key")


def _is_serialized(codec: Codec, data: bytes, draft: Message) -> bool:
    """Return whether a codec for keys of the type bytes may have written the data."""
    with suppress(InvalidMessage, ValueError, Undecodable, UnknownType):
        key = codec.decode_key and _decoded(codec, codec.decode_key, data, draft)
        # A deserializer ignores bytes after the key, and the schema id may be an older one.
        return key is not None and len(_serialized(codec, key, draft)) == len(data)
    return False


def _encoded(codec: Codec, write: Callable[[], object], draft: Message, part: str) -> bytes:
    cause = None
    try:
        result = write()
    except Exception as error:  # noqa: BLE001 - the application's code
        cause = error
    else:
        if isinstance(result, bytes | bytearray):
            return bytes(result)
        raise InvalidMessage(f"the codec of {draft.type} gave {type(result).__name__}, not bytes")
    # Outside `except`, so that the error of a sensitive message has no context.
    shown = None if is_sensitive(draft) else cause
    if codec.blocking and (outage := outage_in(cause, sys.exception(), codec.server_label)):
        raise outage from shown
    detail = type(cause).__name__ if shown is None else f"{type(cause).__name__}: {cause}"
    problem = f"the codec of {draft.type} cannot encode its {part}: {detail}"
    if part == "key":
        problem += "; if the key is a record, pass it as key={...}"
    raise InvalidMessage(problem) from shown


def decode_payload(codec: Codec, message: Message) -> object:
    """Return the event, its data or its JSON. Raises ValueError or CodecUnavailable."""
    if not message.payload and message.broker_fields.tombstone:
        raise ValueError("it is a tombstone; give it a type and a handler of its own")
    if codec.decode is None:
        raise UnknownType(f"the codec of {message.type} has no `decode` or deserializer; add one")
    return _decoded(codec, codec.decode, message)


def decode_key(codecs: Sequence[Codec], data: bytes, message: Message) -> str:
    """Return the ordering key by the first codec that reads it. Raises like `decode_payload`."""
    failure = ValueError("no key deserializer returned a key")
    for codec in codecs:
        try:
            key = codec.decode_key and _decoded(codec, codec.decode_key, data, message)
        except (ValueError, Undecodable, UnknownType) as error:
            failure = ValueError(str(error))
        else:
            if key is not None:
                return key_text(key, "codec")
    raise failure


def _decoded(codec: Codec, decode: Callable[..., object], *arguments: object) -> object:
    handled = sys.exception()
    try:
        return decode(*arguments)
    except Undecodable, UnknownType:
        raise
    except Exception as error:
        if codec.blocking and (outage := outage_in(error, handled, codec.server_label)):
            raise outage from error
        raise ValueError(f"{type(error).__name__}: {error}") from error
