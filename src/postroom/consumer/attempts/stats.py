"""Count a consumer's attempts by message type, and remember the last ones, for its heartbeat."""

import math
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Literal, NamedTuple
from uuid import UUID

from postroom._internal.printable import printable
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.skips import Skips
from postroom.consumer.failures import CancelledByRequest
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import Failed, Result
from postroom.events import Noted
from postroom.events.observers import Observers
from postroom.message import Message
from postroom.policies.retry import RetryAfter
from postroom.store.workers import FinishedAttempt, HandlerStats, Worker, fingerprint

_WINDOW = 300.0
"""The counts cover between one and two windows of this many seconds."""
_KEPT = 50
"""How many quick and how many long attempts are remembered."""
_NOTED = 3.0
"""Seconds from which an attempt gets a line in its message's timeline."""

Ending = Literal["succeeded", "failed", "cancelled", "interrupted"]


@dataclass(slots=True)
class _Counts:
    succeeded: int = 0
    failed: int = 0
    total_seconds: float = 0
    max_seconds: float = 0


class _Failure(NamedTuple):
    at: float
    error: str
    message_id: str | None


@dataclass(slots=True)
class _Handler:
    name: str
    current: _Counts = field(default_factory=_Counts)
    previous: _Counts = field(default_factory=_Counts)
    last_success_at: float = -math.inf
    last_failure: _Failure = field(default=_Failure(-math.inf, "", None))


@dataclass(slots=True)
class Success:
    """A message that was handled."""

    at: float
    seconds: float
    key: str | None
    has_transaction: bool


class Totals(NamedTuple):
    """A consumer's work from its start until `at`, including that of its running attempts."""

    at: float
    succeeded: int
    failed: int
    batch_conflicts: int
    attempt_seconds: float
    connecting_seconds: float
    handler_seconds: float
    cpu_seconds: float


_Finished = tuple[float, str, str, Ending, float]
"""The time, the message's id and type, how it ended, and its seconds."""


class AttemptStats:
    """Times are those of `time.monotonic`."""

    def __init__(
        self, options: ConsumerOptions, observers: Observers, worker: str, skips: Skips
    ) -> None:
        self._skips = skips
        self._consumer = options.name
        self.worker = worker
        self._handlers = options.handlers
        self._emit = observers.emit
        self._by_type = {name: _Handler(label) for name, label in options.handlers.names().items()}
        self._quick: deque[_Finished] = deque(maxlen=_KEPT)
        self._long: deque[_Finished] = deque(maxlen=_KEPT)
        self._previous_since = self._current_since = time.monotonic()
        self.has_changed = False
        self.succeeded = 0
        self.failed = 0
        self.batch_conflicts = 0
        self.recent: deque[Success] = deque(maxlen=2 * _KEPT)

    def add_attempt(self, attempt: Attempt) -> None:
        """Count an attempt whose handler was called."""
        seconds = time.monotonic() - attempt.started
        outcome = attempt.outcome
        error = outcome.error if isinstance(outcome, Failed) else None
        ending: Ending = "failed"
        if isinstance(outcome, Result):
            ending = "succeeded"
        elif isinstance(error, CancelledByRequest):
            ending = "cancelled"
        elif error is None or (isinstance(error, RetryAfter) and not error.count_attempt):
            ending = "interrupted"
        self.add(
            attempt.message,
            ending,
            seconds,
            error,
            is_long=attempt.is_recorded,
            has_transaction=attempt.returned < math.inf,
            is_skipped=attempt.is_ignored or outcome is not Result.DONE,
        )
        if seconds >= _NOTED:
            name = self._handlers.name_of(attempt.message)
            self.note(attempt.message, f"{name} {ending} after {seconds:.1f} s in {self.worker}")

    def note(self, message: Message, text: str) -> None:
        """Add a line to the message's timeline."""
        self._emit(Noted(consumer=self._consumer, message=message, text=printable(text)))

    def add(
        self,
        message: Message,
        ending: Ending,
        seconds: float,
        error: BaseException | None = None,
        *,
        is_long: bool = False,
        has_transaction: bool = True,
        is_skipped: bool = False,
    ) -> None:
        """Count one message."""
        kind = message.type
        handler = self._by_type.get(kind)
        if handler is None:  # its handler was found by its topic or its envelope
            kind = self._handlers.type_of(message)
            handler = self._by_type[kind]
        now = time.monotonic()
        self.has_changed = True
        (self._long if is_long else self._quick).append((now, message.id, kind, ending, seconds))
        counts = handler.current
        if ending == "succeeded":
            counts.succeeded += 1
            handler.last_success_at = now
            self.succeeded += 1
            self.recent.append(Success(now, seconds, message.key, has_transaction))
            if not is_skipped:
                self._skips.effects += 1
                self._skips.last_effect_at = now
        elif ending == "failed":
            counts.failed += 1
            self.failed += 1
            handler.last_failure = _Failure(now, type(error).__name__, _if_uuid(message.id))
        else:
            return
        counts.total_seconds += seconds
        counts.max_seconds = max(counts.max_seconds, seconds)

    def adopt(self, ended: Worker, now: datetime) -> None:
        """Keep the skips and the last outcomes of a worker whose record is about to be deleted."""

        def monotonic(moment: datetime | None) -> float:
            if moment is None:
                return -math.inf
            return time.monotonic() - (now - moment).total_seconds()

        self._skips.adopt(ended, monotonic)
        for stats in ended.handlers:
            handler = self._by_type.get(stats.type)
            if handler is None:
                continue
            handler.last_success_at = max(handler.last_success_at, monotonic(stats.last_success_at))
            failed_at = monotonic(stats.last_failure_at)
            if failed_at > handler.last_failure.at:
                handler.last_failure = _Failure(failed_at, stats.last_error, stats.last_failed_id)

    def handlers(self, moment: Callable[[float], datetime]) -> list[HandlerStats]:
        """Return the counts; `moment` converts a time."""
        now = time.monotonic()
        if now - self._current_since >= _WINDOW:
            self._previous_since = self._current_since
            self._current_since = now
            for handler in self._by_type.values():
                handler.previous = handler.current
                handler.current = _Counts()

        def optional(at: float) -> datetime | None:
            return moment(at) if math.isfinite(at) else None

        return [
            HandlerStats(
                type=kind,
                handler=handler.name,
                since=moment(self._previous_since),
                succeeded=handler.previous.succeeded + handler.current.succeeded,
                failed=handler.previous.failed + handler.current.failed,
                total_seconds=round(
                    handler.previous.total_seconds + handler.current.total_seconds, 4
                ),
                max_seconds=round(
                    max(handler.previous.max_seconds, handler.current.max_seconds), 4
                ),
                last_success_at=optional(handler.last_success_at),
                last_failure_at=optional(handler.last_failure.at),
                last_error=handler.last_failure.error,
                last_failed_id=handler.last_failure.message_id,
                module=self._handlers.module_of(kind),
                revision=self._handlers.revision_of(kind),
            )
            for kind, handler in self._by_type.items()
        ]

    def last_error(self, kind: str) -> str:
        """Return the class of the type's last error in this process."""
        return self._by_type[kind].last_failure.error if kind in self._by_type else ""

    def finished(self, moment: Callable[[float], datetime]) -> list[FinishedAttempt]:
        """Return the last attempts, oldest first."""
        return [
            FinishedAttempt(
                fingerprint=fingerprint(message_id),
                type=kind,
                handler=self._by_type[kind].name,
                outcome=ending,
                finished_at=moment(at),
                seconds=round(seconds, 4),
            )
            for at, message_id, kind, ending, seconds in sorted([*self._quick, *self._long])
        ]


def moments(now: datetime) -> Callable[[float], datetime]:
    """Return a function that converts times of `time.monotonic`, given the time now."""
    origin = time.monotonic()
    return lambda at: now + timedelta(seconds=at - origin)


def _if_uuid(message_id: str) -> str | None:
    try:
        UUID(message_id)
    except ValueError:
        return None
    return message_id
