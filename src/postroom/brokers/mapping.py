"""Helpers for converting between messages and the formats of brokers."""

import re
from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING

from postroom._internal.clock import nearest_moment
from postroom.errors import RefusedForGood
from postroom.message import FIELDS, NO_HEADERS, Message
from postroom.message.chain import OUTBOX

if TYPE_CHECKING:
    from postroom.broker_fields import Value

INT64 = range(-(2**63), 2**63)
_RANDOM_UUID = re.compile(r"[0-9a-f]{8}-?[0-9a-f]{4}-?[47][0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}")


def sender_of(message: Message) -> tuple[str, str]:
    """Return the outbox name and the CloudEvents source, within which an id is unique."""
    return message.headers.get(OUTBOX, ""), message.headers.get("ce-source", "")


def has_random_id(message: Message) -> bool:
    """Return whether the id is a UUID of version 4 or 7, which no other sender picks by chance."""
    return _RANDOM_UUID.fullmatch(message.id.lower()) is not None


def too_large(size: int, limit: int) -> RefusedForGood:
    """Return the refusal of a payload that exceeds `max_message_bytes`."""
    return RefusedForGood(
        f"its payload of {size} bytes is over the limit of {limit} (the broker's max_message_bytes)"
    )


def invalid_unicode(field: str = "one of its fields") -> RefusedForGood:
    """Return the refusal of a message that cannot be encoded as UTF-8."""
    return RefusedForGood(f"{field} is not valid Unicode (an unpaired surrogate)")


def decode_text(data: bytes) -> str:
    """Decode UTF-8, with backslash escapes for invalid bytes."""
    return data.decode("utf-8", "backslashreplace")


def is_binary(data: bytes) -> bool:
    """Return whether the data would be changed if it were stored as text."""
    return 0 in data or not (data.isascii() or decode_text(data).encode() == data)


def set_received_fields(
    headers: dict[str, str],
    typed_headers: Mapping[str, Value],
    properties: Mapping[str, Value] = NO_HEADERS,
) -> None:
    """Store these broker fields in the headers, in place of any that the sender has put there."""
    headers.pop(FIELDS, None)
    if FIELDS in typed_headers:
        typed_headers = {name: value for name, value in typed_headers.items() if name != FIELDS}
    if typed_headers or properties:
        from postroom.broker_fields import BrokerFields  # noqa: PLC0415 - rarely needed

        fields = BrokerFields(headers=typed_headers, properties=properties, is_received=True)
        headers[FIELDS] = fields.to_header()


def parse_int64(text: str | bytes | None) -> int | None:
    """Return a header as a 64-bit integer, or None if it is absent or invalid."""
    try:
        number = None if text is None else int(text)
    except ValueError:
        return None
    return number if number is not None and number in INT64 else None


def parse_moment(text: str | bytes | None) -> datetime | None:
    """Return a header in microseconds as a datetime, or None if it is absent or invalid."""
    micros = parse_int64(text)
    return None if micros is None else nearest_moment(micros)
