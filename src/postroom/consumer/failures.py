"""Decide what happens after a handler fails, without any I/O."""

import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from types import TracebackType
from typing import Literal

from postroom._clock import Clock
from postroom.connections import outage
from postroom.connections.redaction import words_of
from postroom.consumer.cache import Remembered
from postroom.consumer.versions import EarlyError
from postroom.errors import (
    HandlerNeverEnded,
    PostroomError,
    PutRefused,
    SchemaMismatch,
    SettingsError,
    Undecodable,
    UnknownType,
    printable,
)
from postroom.events import HandlerFailed, Stored
from postroom.message import Message
from postroom.outcome import Dead, Retry
from postroom.retry import RetryPolicy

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


Action = Literal["retry", "dead", "ignore", "pause"]
"""What to do about a handler's error.

- `retry`: retry with backoff, and dead-letter the message after the last attempt.
- `dead`: dead-letter the message immediately.
- `ignore`: record the message as handled, without an effect.
- `pause`: treat the error as an outage; the consumer pauses and then retries.
"""

BEGIN = (
    "`begin` is a function that begins one in the database of `store`, not yet called: "
    "engine.begin, or sqlite3_transactions(path)"
)
"""Describes a valid `begin`, for error messages."""
_UNKNOWN = timedelta(seconds=30)
"""The longest delay between retries of an unknown type, which a newer worker may handle."""
_ANSWERS = " (so the handler was told; the database of the consumer answers)"
_FRAMES = -8
"""How many innermost frames of a traceback to keep, as a negative limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Failures:
    """A consumer's failure handling policy."""

    retry: RetryPolicy = field(default_factory=RetryPolicy)
    errors: Mapping[type[BaseException], Action] = field(default_factory=dict)
    """The action by exception class; the nearest base class applies, and the default is `retry`.

    An undecodable message is dead-lettered unless the error's exact class, such as `Undecodable`,
    is listed.
    """
    on_dead: Literal["continue", "park"] = "continue"
    """Whether a key continues past a dead message, or is parked until an operator acts."""

    @property
    def park(self) -> bool:
        """Whether a dead message blocks the later messages of its key."""
        return self.on_dead == "park"

    def action(self, error: BaseException) -> Action:
        """Return what to do about an error."""
        if isinstance(error, HandlerNeverEnded):
            return "dead"
        if isinstance(error, EarlyError | UnclearError):
            return "retry"
        if isinstance(error, Undecodable):
            # Retrying cannot help, so only a rule for this exact class overrides `dead`.
            return self.errors.get(type(error), "dead")
        for base in type(error).__mro__:
            if base in self.errors:
                return self.errors[base]
        return "retry"

    def names(self, error: BaseException) -> bool:
        """Return whether `errors` has a rule for this error other than a catch-all."""
        named = next((base for base in type(error).__mro__ if base in self.errors), Exception)
        return named not in {Exception, BaseException}

    def decide(self, error: BaseException, attempt: int, told: str) -> Retry | Dead:
        """Return the outcome of a failed attempt; attempts are numbered from 1."""
        if self.action(error) == "dead":
            return Dead(error=told, blocks=self.park)
        return self.retry.decide(attempt, told, blocks=self.park)

    def store(self, error: BaseException, attempt: int) -> Retry | Dead:
        """Return the outcome for a message stored in the inbox, which can wait indefinitely."""
        if isinstance(error, EarlyError):
            return error.waiting()
        if isinstance(error, UnclearError):
            return Retry(delay=AGAIN, error=f"{error}{_ANSWERS}", attempted=False)
        if isinstance(error, UnknownType) and self.action(error) == "retry":
            # A newer worker may know the type, so no attempt is counted.
            delay = min(_UNKNOWN, self.retry.backoff.maximum)
            return Retry(delay=delay, error=reason_of(error), attempted=False)
        return self.decide(error, attempt, traced(error))


def reason_of(error: BaseException) -> str:
    """Return printable text for any error, with row values redacted."""
    if isinstance(error, PostroomError):
        return error.reason
    return printable(f"{type(error).__name__}: {words_of(error)}")


def pause_reason(error: Exception) -> str:
    """Return the pause reason for a failed consumer statement; re-raises a SettingsError."""
    if isinstance(error, SettingsError):
        raise error
    return printable(outage(error) or reason_of(error))


def traced(error: BaseException) -> str:
    """Return the reason, followed by the traceback."""
    trace = _said(lambda: "".join(traceback.format_tb(_from_handler(error), _FRAMES)))
    return printable(f"{reason_of(error)}\n{trace}".rstrip())


def _from_handler(error: BaseException) -> TracebackType | None:
    """Return the traceback without Postroom's own frames before the handler."""
    frame = error.__traceback__
    while frame is not None and frame.tb_next is not None:
        if not str(frame.tb_frame.f_globals.get("__name__")).startswith("postroom."):
            break
        frame = frame.tb_next
    return frame


def unusable(consumer: str, error: BaseException) -> PostroomError:
    """Return the error for a consumer that is permanently unable to write to its inbox."""
    reason = reason_of(error)
    if isinstance(error, TypeError | PutRefused):
        return SettingsError(f"consumer {consumer!r} cannot begin a transaction: {reason}; {BEGIN}")
    return SchemaMismatch(
        f"consumer {consumer} cannot write to its inbox: {reason}; `begin` and `store` have to "
        "mean one database, with the tables that `postroom init` or `await store.migrate()` makes, "
        "and no handler may leave another role or search_path on a connection"
    )


def failed(
    consumer: str, message: Message, attempt: int, outcome: Retry, error: BaseException
) -> HandlerFailed | Stored:
    """Return the event for a failed attempt that will be retried."""
    if isinstance(error, EarlyError | UnclearError):
        return Stored(consumer=consumer, message=message)
    return HandlerFailed(
        consumer=consumer,
        message=message,
        error=reason_of(error),
        attempt=attempt,
        delay=outcome.delay,
        exception=error,
    )


def _said(words: Callable[[], str]) -> str:
    try:
        return words()
    except Exception:
        return "(its text cannot be had)"
