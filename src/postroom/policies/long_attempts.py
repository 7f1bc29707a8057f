"""The rule for an attempt that runs too long, which readiness, the status and alerts share."""

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from datetime import timedelta
from typing import NamedTuple

from postroom.message import Message

LONG = 3.0
"""The most seconds after which an attempt is long."""


def is_overdue(seconds: float, limit: float | None, default: timedelta) -> bool:
    """Return whether an attempt has passed its own limit or, without one, the default."""
    return seconds > (default.total_seconds() if limit is None else limit)


class RunningHandler(NamedTuple):
    """What `Health` needs to know of a running attempt."""

    name: str
    message: Message
    seconds: float
    is_long: bool
    limit: float | None


ReadHandlers = Callable[[float], Sequence[RunningHandler]]
"""Returns a consumer's running handlers, oldest first, at a time of `time.monotonic`."""
running_handlers: ContextVar[ReadHandlers | None] = ContextVar("running_handlers", default=None)
"""Set while `ConsumerStarted` is emitted; an event itself holds only data."""
