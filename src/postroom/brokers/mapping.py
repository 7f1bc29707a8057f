"""Helpers for converting between messages and the formats of brokers."""

from postroom.errors import RefusedForGood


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
