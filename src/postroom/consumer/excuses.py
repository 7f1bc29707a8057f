"""Distinguish database outages from handler errors. Outages do not count as attempts.

An error such as "database is locked" usually means an outage, which affects every message. But a
handler can cause the same error: through a second database, a lock of its own, or a pause longer
than the server's idle-in-transaction timeout. These rules separate the two cases:

- If a probe of the database fails after the error, it is an outage, however long it lasts.
- A message's first such error is treated as an outage without a probe.
- From the second one on, only that message waits and the others continue. It is retried without
  counting until it has failed more than `_ENOUGH` times over at least `_LONG` seconds, with a
  successful probe after each failure. After that, the error counts like any other.

So sessions that are terminated repeatedly for a few seconds cost no message an attempt.
"""

from datetime import timedelta

from postroom._clock import Clock
from postroom.consumer.remembered import Remembered

_ENOUGH = 5
_LONG = 10.0
AGAIN = timedelta(seconds=2)
"""The delay before an uncounted retry."""


class UnclearError(Exception):
    """A handler's error resembles an outage, but the database is up; no attempt is counted yet."""


class Excuses:
    """Tracks, per message, how many errors resembled an outage and when the first occurred."""

    def __init__(self, clock: Clock) -> None:
        """Start with no recorded errors."""
        self._clock = clock
        self._given = Remembered[str, tuple[int, float]]()

    def forget(self, message_id: str) -> None:
        """Reset a message's record: it succeeded, was dead-lettered, or hit a real outage."""
        self._given.pop(message_id, None)

    def first(self, message_id: str) -> bool:
        """Record the error and return True if it is the message's first; otherwise return False."""
        if message_id in self._given:
            return False
        self._given[message_id] = (1, self._clock.elapsed())
        return True

    def excuse(self, message_id: str) -> bool:
        """Record an error that occurred with the database up; return whether it goes uncounted."""
        now = self._clock.elapsed()
        times, since = self._given.get(message_id, (0, now))
        self._given[message_id] = (times + 1, since)
        return times < _ENOUGH or now - since < _LONG
