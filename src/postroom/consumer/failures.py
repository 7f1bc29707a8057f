"""Decide what happens after a handler fails, without any I/O.

An "ignore" rule does not apply inside an `ExceptionGroup`, because the group has cancelled its
other asyncio tasks, whose work is unfinished.
"""

import traceback
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from types import TracebackType
from typing import Literal

from postroom._internal.printable import printable
from postroom._internal.redact import without_credentials
from postroom._internal.sensitive_errors import has_hidden_text, hide_text
from postroom.codecs.revisions import UnknownRevision
from postroom.connections.failures.outages import caused_by_setup, outage
from postroom.connections.failures.redaction import error_text
from postroom.connections.handlers.commit_guard import ENDED_BY_HANDLER, EndedByHandler
from postroom.connections.protocols import BEGIN_HINT
from postroom.consumer.handlers import Handlers
from postroom.consumer.result import Action
from postroom.consumer.versions import VersionGapError
from postroom.errors import (
    CodecUnavailable,
    HandlerNeverEnded,
    HandlerTimeout,
    NoTransaction,
    PostroomError,
    PutRefused,
    SchemaMismatch,
    SettingsError,
    Undecodable,
    UnknownType,
)
from postroom.events import DeadLettered, HandlerFailed, Skipped, SkipReason, Stored, Warned
from postroom.message import Message, WaitReason, is_sensitive
from postroom.policies.retry import DEFAULT_RETRY, SHORT_RETRY, RetryAfter, RetryPolicy
from postroom.store.outcome import Dead, Retry
from postroom.store.tasks import TICK

_CANCELLED_BY = "cancelled by "
_UNCOUNTED_RETRY_DELAY = timedelta(seconds=2)
"""The delay before an uncounted retry."""


class AmbiguousError(Exception):
    """A handler's error resembles an outage, but the database is up; no attempt is counted yet."""


class LeaseLostError(RetryAfter):
    """Another process may have taken over a message whose handler has no transaction."""

    def __init__(self) -> None:
        super().__init__(0.01, "the process lost its lease during the call", count_attempt=False)


class TimeLimitError(HandlerTimeout):
    """The handler ran longer than its `time_limit`."""


class CancelledByRequest(HandlerTimeout):
    """An operator or the application has cancelled the message; its attempt ends like a timeout."""

    def __init__(self, message_id: str, actor: str) -> None:
        super().__init__(_CANCELLED_BY + actor)
        self.message_id = message_id
        self.actor = actor


_UNKNOWN_TYPE_DELAY = timedelta(seconds=30)
"""The longest delay between retries of an unknown type, which a newer worker may handle."""
_DATABASE_IS_UP = " (raised in the handler, although the consumer's database is reachable)"
_HUNG_FACTOR, _HUNG_DELAY = 60, timedelta(minutes=5)
"""Lengthen the backoff after a time limit: a retry precedes newer work, and may cost a process."""
_SAFEST_FIRST = ("pause", "retry", "dead", "ignore")
"""Decides between the errors of a task group."""
_FRAMES = -8
"""How many innermost frames of a traceback to keep, as a negative limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FailurePolicy:
    """A consumer's failure handling policy."""

    retry: RetryPolicy = field(default_factory=RetryPolicy)
    errors: Mapping[type[BaseException], Action] = field(default_factory=dict)
    """The action by exception class; the nearest base class applies, and the default is `retry`.

    An undecodable message is dead-lettered unless the error's exact class, such as `Undecodable`,
    is listed.
    """
    on_dead: Literal["continue", "park"] = "park"
    """Whether a key continues past a dead message, or is parked until an operator acts."""

    @property
    def park(self) -> bool:
        """Whether a dead message blocks the later messages of its key."""
        return self.on_dead == "park"

    def for_message(self, message: Message, handlers: Handlers) -> FailurePolicy:
        """Return the policy with the options of the message's task, if it is a call."""
        task = handlers.matcher.task_of(message)
        if task is None and not handlers.lacks_task(message):
            return self
        own = {} if task is None else task.errors
        # A task's rule also covers the subclasses for which the consumer has one, but a catch-all
        # must not turn an outage into dead letters.
        named = tuple(own.keys() - {Exception, BaseException})
        errors = {
            kind: rule
            for kind, rule in self.errors.items()
            if not issubclass(kind, named if rule == "pause" else tuple(own))
        }
        errors |= own
        # A catch-all rule must not end a call that waits for a newer worker.
        errors.setdefault(UnknownType, self.errors.get(UnknownType, "retry"))
        retry = (task and task.retry) or self.retry
        is_short = retry is DEFAULT_RETRY and TICK in message.headers
        return replace(self, retry=SHORT_RETRY if is_short else retry, errors=errors)

    def action(self, error: BaseException) -> Action:
        """Return what to do about an error."""
        if isinstance(error, HandlerNeverEnded | EndedByHandler | CancelledByRequest):
            return "dead"
        if isinstance(error, VersionGapError | AmbiguousError | RetryAfter | UnknownRevision):
            return "retry"
        if isinstance(error, CodecUnavailable):
            return "pause"
        if isinstance(error, Undecodable):
            # Retrying cannot help, so only a rule for this exact class overrides `dead`.
            return self.errors.get(type(error), "dead")
        if isinstance(error, BaseExceptionGroup) and not self.names(error):
            action = min(map(self.action, error.exceptions), key=_SAFEST_FIRST.index)
            # The group has cancelled its other tasks, so only a rule that covers it may ignore it.
            if action != "ignore":
                return action
        rules = (self.errors[base] for base in type(error).__mro__ if base in self.errors)
        return next(rules, "retry")

    def names(self, error: BaseException) -> bool:
        """Return whether `errors` has a rule for this error other than a catch-all."""
        named = next((base for base in type(error).__mro__ if base in self.errors), Exception)
        return named not in {Exception, BaseException}

    def decide(self, error: BaseException, attempt: int, reason: str) -> Retry | Dead:
        """Return the outcome of a failed attempt; attempts are numbered from 1."""
        if self.action(error) == "dead":
            blocks = self.park and not isinstance(error, CancelledByRequest)
            return Dead(error=reason, blocks=blocks)
        if isinstance(error, UnknownRevision):
            return self._for_newer_worker(reason)
        outcome = self.retry.decide(attempt, reason, blocks=self.park)
        if isinstance(error, RetryAfter) and (
            isinstance(outcome, Retry) or not error.count_attempt
        ):
            return Retry(delay=error.delay, error=reason, attempted=error.count_attempt)
        if isinstance(error, TimeLimitError) and isinstance(outcome, Retry):
            longer = min(outcome.delay * _HUNG_FACTOR, _HUNG_DELAY, self.retry.backoff.maximum)
            return replace(outcome, delay=max(outcome.delay, longer))
        return outcome

    def _for_newer_worker(self, reason: str) -> Retry:
        delay = min(_UNKNOWN_TYPE_DELAY, self.retry.backoff.maximum)
        return Retry(delay=delay, error=reason, attempted=False)

    def store(self, error: BaseException, attempt: int) -> Retry | Dead:
        """Return the outcome for a message stored in the inbox, which can wait indefinitely."""
        if isinstance(error, VersionGapError):
            return error.waiting()
        return replace(self._stored(error, attempt), wait_reason=_wait_reason(error))

    def _stored(self, error: BaseException, attempt: int) -> Retry | Dead:
        if isinstance(error, AmbiguousError):
            return Retry(
                delay=_UNCOUNTED_RETRY_DELAY, error=f"{error}{_DATABASE_IS_UP}", attempted=False
            )
        if isinstance(error, UnknownType) and self.action(error) == "retry":
            return self._for_newer_worker(reason_of(error))
        if not isinstance(error, RetryAfter | CancelledByRequest):
            return self.decide(error, attempt, _with_traceback(error))
        reason = reason_of(error)
        cause = error.__cause__ if error.__suppress_context__ else error.__context__
        if isinstance(error, RetryAfter) and cause is not None:
            # Lists and groups show the first line, which says little without a reason.
            reason += "\n" if error.args[1] else " "
            reason += f"after {_with_traceback(cause)}"
        return self.decide(error, attempt, reason)


def _wait_reason(error: BaseException) -> WaitReason | None:
    match error:
        case CancelledByRequest():
            return "cancelled"
        case EndedByHandler():
            return "committed"
        case LeaseLostError():
            return "lease_lost"
        case UnknownRevision():
            return "no_class"
        case UnknownType(lacks_handler=True):
            return "no_handler"
    return None


def letter_reason(text: str) -> WaitReason | None:
    """Return the cause of a dead letter in a broker, which has no place for more than the text."""
    if text.startswith(_CANCELLED_BY):
        return "cancelled"
    return "committed" if text.startswith(ENDED_BY_HANDLER) else None


def requested_retry(error: BaseException) -> RetryAfter | None:
    """Return the handler's RetryAfter; of a task group with no other errors, the longest."""
    if not isinstance(error, BaseExceptionGroup):
        return error if isinstance(error, RetryAfter) else None
    requests = list(map(requested_retry, error.exceptions))
    return max(filter(None, requests), key=lambda request: request.delay) if all(requests) else None


_WITHOUT_PAYLOAD = (
    CodecUnavailable,
    EndedByHandler,
    HandlerNeverEnded,
    HandlerTimeout,
    LeaseLostError,
    NoTransaction,
    UnknownType,
    VersionGapError,
)
"""Postroom's own errors whose texts never quote a sensitive payload."""


def hide_if_sensitive(error: BaseException, messages: Iterable[Message]) -> None:
    """Keep the error's text out of reasons, logs and spans if it may quote a sensitive payload."""
    if any(map(is_sensitive, messages)):
        hide_text(error, keep=_WITHOUT_PAYLOAD)


def reason_of(error: BaseException) -> str:
    """Return printable text for any error, without row values and credentials."""
    if isinstance(error, PostroomError) and not has_hidden_text(error):
        return without_credentials(error.reason)
    reason = printable(f"{type(error).__name__}: {without_credentials(error_text(error))}")
    if isinstance(error, BaseExceptionGroup):
        return f"{reason}: {reason_of(error.exceptions[0])}"
    return reason


def reason_without_sql(error: BaseException) -> str:
    """Return `reason_of` without the SQL that SQLAlchemy appends, for Postroom's own statements."""
    return reason_of(error).partition("\n[SQL: ")[0]


def pause_reason(error: Exception) -> str:
    """Return the pause reason for a failed consumer statement; re-raises a SettingsError."""
    if isinstance(error, SettingsError):
        raise error
    return printable(outage(error) or reason_without_sql(error))


def _with_traceback(error: BaseException) -> str:
    """Return the reason, followed by the traceback."""
    first = error
    while isinstance(first, BaseExceptionGroup):
        first = first.exceptions[0]
    try:
        trace = "".join(traceback.format_tb(from_handler(first), _FRAMES))
    except Exception:
        trace = "(its traceback cannot be formatted)"
    return printable(f"{reason_of(error)}\n{without_credentials(trace)}".rstrip())


def from_handler(error: BaseException) -> TracebackType | None:
    """Return the traceback without Postroom's own frames before the handler."""
    frame = error.__traceback__
    while frame is not None and frame.tb_next is not None:
        if not str(frame.tb_frame.f_globals.get("__name__")).startswith(
            ("postroom.", "contextlib")
        ):
            break
        frame = frame.tb_next
    return frame


def inbox_error(consumer: str, error: BaseException) -> PostroomError:
    """Return the error for a consumer that is permanently unable to write to its inbox."""
    reason = reason_without_sql(error)
    if isinstance(error, NoTransaction) and error.opening is not None:
        reason = "the connection that `begin` yields has no open transaction"
    if isinstance(error, TypeError | PutRefused):
        return SettingsError(
            f"consumer {consumer!r} cannot begin a transaction: {reason}; {BEGIN_HINT}"
        )
    if not caused_by_setup(error):
        return SchemaMismatch(f"consumer {consumer} cannot write to its inbox: {reason}")
    return SchemaMismatch(
        f"consumer {consumer} cannot write to its inbox: {reason}; `begin` and `store` must use "
        "the same database, with the tables that `postroom init` or `await store.migrate()` "
        "creates and the grants on them, and no handler may leave another role or search_path on a "
        "connection"
    )


def retry_event(
    consumer: str, message: Message, attempt: int, outcome: Retry, error: BaseException
) -> HandlerFailed | Stored:
    """Return the event for a failed attempt that will be retried."""
    if isinstance(error, VersionGapError | AmbiguousError):
        return Stored(consumer=consumer, message=message)
    return HandlerFailed(
        consumer=consumer,
        message=message,
        error=reason_of(error),
        attempt=attempt,
        delay=outcome.delay,
        exception=error,
    )


def dead_event(consumer: str, message: Message, error: BaseException) -> DeadLettered:
    """Return the event for a message that was dead-lettered because of this error."""
    return DeadLettered(consumer=consumer, message=message, error=reason_of(error), exception=error)


def skip_event(consumer: str, message: Message, reason: SkipReason) -> Skipped:
    """Return the event for a message that has ended without an effect."""
    return Skipped(consumer=consumer, reason=reason, type=message.type, message_id=message.id)


def warning(consumer: str, problem: str, fix: str) -> Warned:
    """Return the event for a warning about a consumer."""
    return Warned(about=f"consumer {consumer}", problem=problem, cure=fix)
