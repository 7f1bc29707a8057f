"""Check the URL options that MySQL and SQL Server have in common."""

from collections.abc import Sequence

from postroom._internal.user_input import suggestion


def unknown_option(given: str, name: str, known: Sequence[str]) -> ValueError:
    """Return the error for an option that was written as `given` and normalized to `name`."""
    hint = suggestion(name, known)
    return ValueError(f"unknown option {given!r} in the URL: remove it, or correct it; {hint}")


def connect_timeout(text: str | None) -> float | None:
    """Return the option in seconds, or None if it is absent."""
    if text is None:
        return None
    if not (text.isascii() and text.replace(".", "", 1).isdigit() and float(text)):
        raise ValueError("connect_timeout must be a number of seconds above 0")
    return float(text)
