"""Move a put's binary key, null payload, typed headers and properties into their header."""

import json
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any

from postroom.broker_fields import BrokerFields
from postroom.codecs.keys import key_text
from postroom.codecs.validation import check_header_name
from postroom.errors import InvalidMessage
from postroom.message import FIELDS, Message
from postroom.message.chain import has_cause_with_empty_key


def with_stored_fields(
    message: Message, properties: object = None, record_key: bytes | None = None
) -> Message:
    """Return the message with bytes as its payload, and text as its key and headers."""
    given: Any = message  # its fields do not have their declared types yet
    for name, table in (("headers", given.headers), ("properties", properties)):
        if table is not None and not isinstance(table, Mapping):
            raise InvalidMessage(f"{name} must be a mapping, not {type(table).__name__}")
    key = given.key
    decoded_key = None if record_key is None else key
    if isinstance(key, bytes):
        record_key = key
        key = key_text(key, "put")
    if record_key is not None and record_key == str(key).encode(errors="replace"):
        record_key = None
    headers, typed_headers = _split_headers(given.headers or {})
    earlier = BrokerFields.from_header(headers.pop(FIELDS, "{}"))
    if key == "" and has_cause_with_empty_key():
        key = key_text(b"", "put")
        earlier = replace(earlier, key=b"", decoded_key=None, is_received=True)
    for name in earlier.headers.keys() & headers.keys():
        headers[name] = headers[name].replace("\0", "\\x00")  # a driver leaves NUL in the text
    message = replace(message, key=key, payload=b"" if given.payload is None else given.payload)
    earlier = _unchanged_part(earlier, message.with_headers(headers))
    fields = BrokerFields(
        key=record_key,
        decoded_key=decoded_key,
        tombstone=given.payload is None,
        headers=typed_headers,
        properties=properties if isinstance(properties, Mapping) else {},
    )
    if fields := _merged(earlier, fields):
        if fields.tombstone and key is None and not fields.is_received:
            raise InvalidMessage("a tombstone needs the key that it deletes; set `key`")
        try:
            headers[FIELDS] = fields.to_header()
        except (TypeError, ValueError, RecursionError) as error:
            raise InvalidMessage(f"a header or property cannot be sent: {error}") from None
    return message.with_headers(headers)


def header_types_of(stored: str) -> str:
    """Return the part of another message's fields that belongs to its copied headers."""
    headers = BrokerFields.from_header(stored).headers
    return BrokerFields(headers=headers, is_received=True).to_header()


def _split_headers(given: Mapping[str, Any]) -> tuple[dict[str, str], dict[str, Any]]:
    """Return the text form of all headers, and those that are not text."""
    texts = {}
    typed = {}
    for name, value in given.items():
        if isinstance(value, str):
            texts[name] = value
            continue
        check_header_name(name, allow_reserved=False)
        typed[name] = value
        if value is not None:
            texts[name] = _text_of(name, value)
    return texts, typed


def _text_of(name: str, value: object) -> str:
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace").replace("\0", "\\x00")
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise InvalidMessage(f"header {name} has no time zone; use datetime.now(UTC)")
        return value.isoformat().replace("+00:00", "Z")
    if not isinstance(value, int | list | tuple | dict):
        return str(value)
    try:
        return json.dumps(value, ensure_ascii=False, default=lambda part: _text_of(name, part))
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidMessage(f"header {name} cannot be sent: {error}") from None


def _unchanged_part(fields: BrokerFields, message: Message) -> BrokerFields:
    """Return the fields that still apply to a message whose headers were copied from another."""
    headers = {
        name: value
        for name, value in fields.headers.items()
        if _is_text_of(message.headers.get(name), name, value)
    }
    key = fields.key
    has_same_key = key is not None and message.key == (fields.decoded_key or key_text(key, "put"))
    return replace(
        fields,
        key=key if has_same_key else None,
        tombstone=fields.tombstone and not message.payload,
        headers=headers,
        # Properties such as `expiration` and `user_id` concern only the first hop.
        properties={} if fields.is_received else fields.properties,
    )


def _is_text_of(text: str | None, name: str, value: object) -> bool:
    if text == (None if value is None else _text_of(name, value)):
        return True
    # Of a repeated header, a driver gives only the last value as text.
    return isinstance(value, list) and bool(value) and _is_text_of(text, name, value[-1])


def _merged(earlier: BrokerFields, requested: BrokerFields) -> BrokerFields:
    if not requested:
        return earlier
    keyed = earlier if requested.key is None else requested
    return BrokerFields(
        key=keyed.key,
        decoded_key=keyed.decoded_key,
        tombstone=earlier.tombstone or requested.tombstone,
        headers={**earlier.headers, **requested.headers},
        properties={**earlier.properties, **requested.properties},
    )
