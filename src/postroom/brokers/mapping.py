"""Build the error for a payload that exceeds `max_message_bytes`."""

from postroom.errors import RefusedForGood


def too_large(size: int, limit: int) -> RefusedForGood:
    """Return the refusal, which names the option to change."""
    return RefusedForGood(
        f"its payload of {size} bytes is over the limit of {limit} (the broker's max_message_bytes)"
    )
