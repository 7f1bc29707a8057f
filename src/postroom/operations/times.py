"""Parse the times that operators type into filters."""

import re
from datetime import UTC, datetime

from postroom._internal.durations import ExplainedError, duration
from postroom._internal.store_clock import store_now
from postroom.errors import InvalidOperation


def parse_time(text: str, name: str) -> datetime:
    """Parse a duration before now, or a date (UTC unless it has a time zone).

    Raises InvalidOperation, which calls the filter `name`.
    """
    stripped = text.strip()
    if stripped.lower() == "now":
        return store_now()
    try:
        return store_now() - duration(re.sub(r"(?i)^(?:now)?-| ago$", "", stripped))
    except ExplainedError as error:
        raise InvalidOperation(f"{name}: {error}") from None
    except ValueError:
        pass
    try:
        found = datetime.fromisoformat(stripped.upper().removesuffix("UTC").rstrip())
    except ValueError:
        raise InvalidOperation(
            f"{name}: {text!r} is neither a duration nor a date",
            fix=f"for example {name} 2h, {name} 7d or {name} 2026-01-31T12:00:00Z",
        ) from None
    return found.replace(tzinfo=UTC) if found.tzinfo is None else found
