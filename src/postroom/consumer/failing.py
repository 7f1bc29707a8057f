"""What follows when a handler fails: a pure decision."""

import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from types import TracebackType
from typing import Literal

from postroom.connections import outage
from postroom.connections.discretion import words_of
from postroom.consumer.excuses import AGAIN, UnclearError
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

Action = Literal["retry", "dead", "ignore", "pause"]
"""`retry`: try again after a backoff, then give up. `dead`: give up at once. `ignore`: remember the
message as done, without an effect. `pause`: nobody's fault; the consumer waits and tries again."""

BEGIN = (
    "`begin` is a function that begins one in the database of `store`, not yet called: "
    "engine.begin, or sqlite3_transactions(path)"
)
"""What a consumer takes, for errors about anything else."""
_UNKNOWN = timedelta(seconds=30)
"""At most, between two looks whether there is a worker now that knows the type."""
_ANSWERS = " (so the handler was told; the database of the consumer answers)"
_FRAMES = -8
"""The innermost frames of a traceback."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Failures:
    """The rules by which one consumer takes failures."""

    retry: RetryPolicy = field(default_factory=RetryPolicy)
    errors: Mapping[type[BaseException], Action] = field(default_factory=dict)
    """By the class of what was raised; the nearest base class counts, `retry` where none is.

    What cannot be decoded is dead unless `Undecodable` itself is named.
    """
    on_dead: Literal["continue", "park"] = "continue"
    """What a dead message does to its key: let the next go on, or wait for a person."""

    @property
    def park(self) -> bool:
        """Whether a dead message keeps the later ones of its key behind it."""
        return self.on_dead == "park"

    def action(self, error: BaseException) -> Action:
        """Return what to do about an error."""
        if isinstance(error, HandlerNeverEnded):
            return "dead"
        if isinstance(error, EarlyError | UnclearError):
            return "retry"
        if isinstance(error, Undecodable):
            # Trying again cannot help, so only who names the class itself may want it otherwise.
            return self.errors.get(type(error), "dead")
        for base in type(error).__mro__:
            if base in self.errors:
                return self.errors[base]
        return "retry"

    def names(self, error: BaseException) -> bool:
        """Whether the author says what to do about errors of this class, and not just about all."""
        named = next((base for base in type(error).__mro__ if base in self.errors), Exception)
        return named not in {Exception, BaseException}

    def decide(self, error: BaseException, attempt: int, told: str) -> Retry | Dead:
        """Decide about a message whose try of that number, from 1, has failed."""
        if self.action(error) == "dead":
            return Dead(error=told, blocks=self.park)
        return self.retry.decide(attempt, told, blocks=self.park)

    def store(self, error: BaseException, attempt: int) -> Retry | Dead:
        """Decide the same for a message that waits in the inbox, where it may wait for long."""
        if isinstance(error, EarlyError):
            return error.waiting()
        if isinstance(error, UnclearError):
            return Retry(delay=AGAIN, error=f"{error}{_ANSWERS}", attempted=False)
        if isinstance(error, UnknownType) and self.action(error) == "retry":
            # A newer worker may know it: that is not the message's fault.
            delay = min(_UNKNOWN, self.retry.backoff.maximum)
            return Retry(delay=delay, error=reason_of(error), attempted=False)
        return self.decide(error, attempt, traced(error))


def reason_of(error: BaseException) -> str:
    """Return what the error says, whatever it is made of, but not the values of a row."""
    if isinstance(error, PostroomError):
        return error.reason
    return printable(f"{type(error).__name__}: {words_of(error)}")


def pause_reason(error: Exception) -> str:
    """Return why the consumer pauses after one of its own statements failed, in whatever way."""
    if isinstance(error, SettingsError):
        raise error
    return printable(outage(error) or reason_of(error))


def traced(error: BaseException) -> str:
    """Return the reason, and below it where it was raised: what a person needs at night."""
    trace = _said(lambda: "".join(traceback.format_tb(_from_handler(error), _FRAMES)))
    return printable(f"{reason_of(error)}\n{trace}".rstrip())


def _from_handler(error: BaseException) -> TracebackType | None:
    """Return the traceback without the frames that stand before the handler: they are ours."""
    frame = error.__traceback__
    while frame is not None and frame.tb_next is not None:
        if not str(frame.tb_frame.f_globals.get("__name__")).startswith("postroom."):
            break
        frame = frame.tb_next
    return frame


def unusable(consumer: str, error: BaseException) -> PostroomError:
    """Return what to tell where a consumer cannot write to its inbox, and waiting does not help."""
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
    """Return the event that tells of a try that failed, with another to come."""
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
