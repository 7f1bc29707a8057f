"""Check the options of a unique put, and compute the digest that the store keeps."""

import hashlib
from dataclasses import dataclass
from datetime import timedelta
from uuid import UUID

from postroom._internal.clock import check_span
from postroom._internal.durations import Duration, to_timedelta
from postroom.codecs.encoding import PutOptions
from postroom.errors import InvalidMessage

DEFAULT_WINDOW = timedelta(hours=24)
_SHORTEST_WINDOW = timedelta(milliseconds=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Unique:
    """The checked `unique` and `unique_for` of a put."""

    value: str
    window: timedelta

    def digest(self, type_name: str, salt: bytes = b"") -> bytes:
        """Return the key of the claim. No release may change how it is computed."""
        name = type_name.encode()
        value = self.value.encode(errors="surrogatepass")
        return hashlib.sha256(salt + len(name).to_bytes(4) + name + value).digest()


def options_of(unique: Unique | None) -> PutOptions:
    """Return the options that make a later put of a prepared message unique."""
    return {} if unique is None else {"unique": unique.value, "unique_for": unique.window}


def pop_unique(options: PutOptions, event_count: int) -> Unique | None:
    """Remove `unique` and `unique_for` from the options; raises InvalidMessage for wrong ones."""
    window = options.pop("unique_for", None)
    if window is not None and "unique" not in options:
        raise InvalidMessage("unique_for has no effect without unique; pass both, or neither")
    value = options.pop("unique", None)
    if value is None:
        return None
    if event_count > 1:
        raise InvalidMessage(
            f"a unique put takes one event, not {event_count}; put each with its own value, or put "
            "the others only if the first put returns a message"
        )
    return Unique(value=_text(value), window=DEFAULT_WINDOW if window is None else _window(window))


def _text(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | UUID | int):
        raise InvalidMessage(
            "unique must be a string, a UUID or an int that identifies the event, such as "
            f'"paid:7", not {type(value).__name__}'
        )
    if value == "":
        raise InvalidMessage("unique is empty; pass None for a put that is not unique")
    try:
        return str.__str__(value) if isinstance(value, str) else str(value)
    except ValueError as error:  # exceeds Python's digit limit for int to str conversion
        raise InvalidMessage(f"unique: {error}") from error


def _window(given: Duration) -> timedelta:
    if isinstance(given, bool) or not isinstance(given, timedelta | int | float | str):
        raise InvalidMessage(
            'unique_for must be a timedelta, seconds, or text such as "1h", not '
            + type(given).__name__
        )
    window = to_timedelta("unique_for", given, InvalidMessage)
    try:
        check_span("unique_for", window, least=_SHORTEST_WINDOW)
    except ValueError as error:
        raise InvalidMessage(str(error)) from None
    return window
