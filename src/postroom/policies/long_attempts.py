"""The rule for an attempt that runs too long, which readiness, the status and alerts share."""

import math
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from datetime import timedelta
from typing import NamedTuple

from postroom.message import Message

LONG = 3.0
"""The most seconds after which an attempt is long."""


def is_overdue(seconds: float, silent: float, limit: float | None, default: timedelta) -> bool:
    """Return whether an attempt has passed its limit or, without one, is silent for `default`."""
    return silent > default.total_seconds() if limit is None else seconds > limit


class RunningHandler(NamedTuple):
    """What `Health` needs to know of a running attempt."""

    name: str
    message: Message
    seconds: float
    is_long: bool
    limit: float | None
    progress_at: float | None = None

    def is_overdue(self, now: float, default: timedelta) -> bool:
        """Apply the module's `is_overdue` at this time of `time.monotonic`."""
        silent = min(self.seconds, now - (self.progress_at or -math.inf))
        return is_overdue(self.seconds, silent, self.limit, default)


ReadHandlers = Callable[[float], Sequence[RunningHandler]]
"""Returns a consumer's running handlers, oldest first, at a time of `time.monotonic`."""
running_handlers: ContextVar[ReadHandlers | None] = ContextVar("running_handlers", default=None)
"""Set while `ConsumerStarted` is emitted; an event itself holds only data."""
