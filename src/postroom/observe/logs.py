"""An observer that writes structured logs: one line per event, or a summary per window."""

import json
import logging
import math
import re
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime, timedelta
from threading import Lock
from typing import Literal, TextIO

from postroom import events
from postroom._internal.logs import get_logger, without_stacks
from postroom._internal.redact import redacted
from postroom._internal.skips import TypeLabels
from postroom.connections.failures.redaction import redact_error
from postroom.events.observers import has_sensitive_message
from postroom.message import Entry, Message
from postroom.message.chain import trace_of
from postroom.store.lane import Lane

Field = str | int | float | bool | None | Sequence[str]

_DEBUG, _INFO, _WARNING, _ERROR = logging.DEBUG, logging.INFO, logging.WARNING, logging.ERROR

_LEVELS: Mapping[type[events.Event], int] = {
    events.RelayStarted: _INFO,
    events.RelayStopped: _INFO,
    events.LanesTaken: _INFO,
    events.LanesGiven: _INFO,
    events.LanesLost: _WARNING,
    events.Retried: _WARNING,
    events.Dead: _ERROR,
    events.Dropped: _WARNING,
    events.Suspected: _WARNING,
    events.SettleRefused: _WARNING,
    events.Paused: _WARNING,
    events.Resumed: _INFO,
    events.StoreLost: _WARNING,
    events.StoreBack: _INFO,
    events.OutboxAdded: _INFO,
    events.OutboxRemoved: _INFO,
    events.OutboxFailed: _ERROR,
    events.Stopping: _INFO,
    events.Warned: _WARNING,
    events.LockWait: _WARNING,
    events.ConsumerStarted: _INFO,
    events.ConsumerStopped: _INFO,
    events.GapSkipped: _WARNING,
    events.HandlerFailed: _WARNING,
    events.DeadLettered: _ERROR,
    events.DeadLetterFailed: _ERROR,
    events.AcknowledgeFailed: _WARNING,
    events.ConsumerPaused: _WARNING,
    events.ConsumerResumed: _INFO,
    events.DeskActed: _INFO,
    events.OperatorPaused: _WARNING,
    events.OperatorResumed: _INFO,
}
"""Log levels by event. The events not listed here are frequent, and are logged at DEBUG."""

_SUMMED: Mapping[type[events.Event], str] = {
    events.Sent: "sent",
    events.Held: "held",
    events.Duplicate: "duplicate",
    events.Skipped: "skipped",
    events.Stored: "stored",
    events.BatchDivided: "batches divided",
}
"""Events that are counted, and logged as one summary per window."""

_SLOW = 1.0
"""Seconds from which a message that was handled gets a line of its own."""
_MAX_TYPES = 100
"""How many summaries of handled messages a window has, before further types share one."""
_OTHER_TYPES = "(other)"

_OF_CONSUMER = (events.Duplicate, events.Stored, events.BatchDivided)
_OF_HANDLERS = (events.Handling, events.Handled)
"""Logged only for debugging, and emitted in handler threads, which should not share a lock."""
_LAST = (events.RelayStopped, events.ConsumerStopped)


@dataclass(frozen=True, slots=True)
class Line:
    """One line: the event's name and its fields. Its text is `event=sent count=20`."""

    event: str
    fields: Mapping[str, Field]

    def __str__(self) -> str:
        """Return the fields as `key=value`."""
        return " ".join(f"{key}={_quoted(value)}" for key, value in self.document().items())

    def document(self) -> dict[str, Field]:
        """Return the line as one flat object."""
        return {"event": self.event, **self.fields}


@dataclass(slots=True)
class _Window:
    """The logged and suppressed counts of one kind of event in the current window."""

    began: float
    logged: int = 0
    suppressed: int = 0
    level: int = _INFO


@dataclass(slots=True)
class _Sums:
    began: float
    by_group: dict[tuple[tuple[str, Field], ...], int] = field(default_factory=dict)


@dataclass(slots=True)
class _Durations:
    """The committed messages of one type in the current window."""

    count: int = 0
    total: float = 0
    longest: float = 0


class LogObserver:
    """An observer that writes events to a standard library logger.

    Lifecycle events are INFO, problems WARNING, and dead letters ERROR. Per-message events (sent,
    committed, held, skipped) are DEBUG, with one INFO line per window that gives their count.
    Committed ones are counted by type, with their durations, and are INFO if they took a second.
    Other events are limited to `burst` lines of a kind per window and outbox, followed by a line
    with the number suppressed. Payloads, headers, passwords and the row data in database errors are
    never logged, except for the trace id.

        postroom = Postroom(settings, observers=[LogObserver()])
    """

    def __init__(
        self,
        logger: logging.Logger | None = None,
        *,
        window: timedelta = timedelta(seconds=10),
        burst: int = 20,
        elapsed: Callable[[], float] = time.monotonic,
    ) -> None:
        """Write to the given logger, or to the one named `postroom`."""
        self._logger = get_logger("postroom") if logger is None else without_stacks(logger)
        self._window = window.total_seconds()
        self._burst = burst
        self._elapsed = elapsed
        self._lock = Lock()
        self._windows: dict[tuple[type[events.Event], str | None], _Window] = {}
        self._sums: dict[type[events.Event], _Sums] = {}
        self._committed: dict[tuple[str | None, str, str], _Durations] = {}
        """By outbox, consumer and message type."""
        self._committed_since = math.inf
        self._skipped_types = TypeLabels()
        self._due_at = math.inf
        """When the earliest window ends; cached, because it is checked for every message."""

    def __call__(self, event: events.Event) -> None:
        """Write the event, or count it."""
        kind = type(event)
        if kind in _OF_HANDLERS and not self._logger.isEnabledFor(_DEBUG):
            return
        with self._lock:
            if self._elapsed() >= self._due_at:
                self._log_due()
            level = _LEVELS.get(kind, _DEBUG)
            if kind in _SUMMED:
                self._add(event)
            elif isinstance(event, events.Committed):
                self._add_committed(event)
                if event.seconds >= _SLOW and not self._logger.isEnabledFor(_DEBUG):
                    level = _INFO
            if self._logger.isEnabledFor(level) and self._allowed(kind, event.outbox, level):
                line = Line(name_of(kind), fields_of(event))
                self._logger.log(level, line, exc_info=_exception_of(event))
            if kind in _LAST:
                self._log_due(everything=True)

    def _tally(self, first: events.Event, count: int) -> bool:
        """See `Observers.emit_each`."""
        if isinstance(first, events.Committed):
            return False  # the messages of a batch may differ in their types
        if self._logger.isEnabledFor(_LEVELS.get(type(first), _DEBUG)):
            return False
        with self._lock:
            self._log_due()
            if type(first) in _SUMMED:
                self._add(first, count)
        return True

    def tick(self) -> None:
        """Log the summaries of the windows that have ended; call it periodically while idle."""
        with self._lock:
            self._log_due()

    def flush(self) -> None:
        """Log all pending summaries now, for example before the process exits."""
        with self._lock:
            self._log_due(everything=True)

    def _add(self, event: events.Event, times: int = 1) -> None:
        group, count = _group_of(event)
        if isinstance(event, events.Skipped):
            kind = self._skipped_types.of((event.outbox, event.consumer, event.reason), event.type)
            group = ("consumer", event.consumer), ("reason", event.reason), ("type", kind)
        if event.outbox is not None:
            group = (("outbox", event.outbox), *group)
        sums = self._sums.get(type(event))
        if sums is None:
            sums = self._sums[type(event)] = _Sums(self._begin())
        sums.by_group[group] = sums.by_group.get(group, 0) + count * times

    def _add_committed(self, event: events.Committed) -> None:
        group = event.outbox, event.consumer, event.message.type
        durations = self._committed.get(group)
        if durations is None:
            if not self._committed:
                self._committed_since = self._begin()
            if len(self._committed) >= _MAX_TYPES:  # a foreign producer chooses its types freely
                group = event.outbox, event.consumer, _OTHER_TYPES
            durations = self._committed.setdefault(group, _Durations())
        durations.count += 1
        durations.total += event.seconds
        durations.longest = max(durations.longest, event.seconds)

    def _allowed(self, kind: type[events.Event], outbox: str | None, level: int) -> bool:
        if level == _DEBUG:
            return True
        window = self._windows.get((kind, outbox))
        if window is None:
            window = self._windows[kind, outbox] = _Window(self._begin(), level=level)
        if window.logged < self._burst:
            window.logged += 1
            return True
        window.suppressed += 1
        return False

    def _begin(self) -> float:
        """Schedule the end of a new window, and return its start time."""
        now = self._elapsed()
        self._due_at = min(self._due_at, now + self._window)
        return now

    def _log_due(self, *, everything: bool = False) -> None:
        now = self._elapsed()
        if now < self._due_at and not everything:
            return
        for kind, sums in list(self._sums.items()):
            if everything or now - sums.began >= self._window:
                del self._sums[kind]
                self._log_sums(_SUMMED[kind], sums, now - sums.began)
        if everything or now - self._committed_since >= self._window:
            self._log_committed(now - self._committed_since)
        for (kind, outbox), window in list(self._windows.items()):
            if everything or now - window.began >= self._window:
                del self._windows[kind, outbox]
                if window.suppressed:
                    more = {"more": window.suppressed, "seconds": round(now - window.began, 1)}
                    named = {} if outbox is None else {"outbox": outbox}
                    self._logger.log(window.level, Line(name_of(kind), {**named, **more}))
        began = [one.began for one in self._sums.values()]
        began += [one.began for one in self._windows.values()]
        self._due_at = min([self._committed_since, *began]) + self._window

    def _log_committed(self, seconds: float) -> None:
        committed, self._committed = self._committed, {}
        self._committed_since = math.inf
        for (outbox, consumer, type_name), durations in committed.items():
            logged: dict[str, Field] = {} if outbox is None else {"outbox": outbox}
            logged |= {
                "consumer": consumer,
                "count": durations.count,
                "seconds": round(seconds, 1),
                "type": type_name,
                "mean_duration": round(durations.total / durations.count, 3),
                "max_duration": round(durations.longest, 3),
            }
            self._logger.log(_INFO, Line("committed", logged))

    def _log_sums(self, name: str, sums: _Sums, seconds: float) -> None:
        for group, count in sums.by_group.items():
            logged = {**dict(group), "count": count, "seconds": round(seconds, 1)}
            self._logger.log(_INFO, Line(name, logged))


def handler(
    stream: TextIO | None = None, *, style: Literal["logfmt", "json"] = "logfmt"
) -> logging.Handler:
    """Return a handler that writes each record as one line of `key=value`, or of JSON.

    It also formats the records of other loggers, so that a process has one log format.
    """
    made = logging.StreamHandler(stream)
    made.setFormatter(_Formatter(json_lines=style == "json"))
    return made


class _Formatter(logging.Formatter):
    def __init__(self, *, json_lines: bool) -> None:
        super().__init__()
        self._json_lines = json_lines

    def format(self, record: logging.LogRecord) -> str:
        document: dict[str, Field] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
        }
        if isinstance(record.msg, Line):
            document |= record.msg.document()
        else:
            document |= {"logger": record.name, "message": _shown(record.getMessage())}
        if record.exc_info:
            document["exception"] = _shown(self.formatException(record.exc_info))
        if self._json_lines:
            return _escaped(json.dumps(document, ensure_ascii=False))
        return " ".join(f"{key}={_quoted(value)}" for key, value in document.items())


def name_of(kind: type[events.Event]) -> str:
    """Return the name under which an event is logged: `LanesTaken` is `lanes-taken`."""
    return re.sub(r"(?<!^)(?=[A-Z])", "-", kind.__name__).lower()


def fields_of(event: events.Event) -> dict[str, Field]:
    """Return an event's fields as plain values, without payloads, headers and passwords."""
    found: dict[str, Field] = {}
    for each in fields(event):
        value = getattr(event, each.name)
        # The logging module writes an exception, with its traceback.
        if each.name != "exception" and not (value is None and each.default is None):
            found |= _plain(each.name, value)
    if isinstance(event, events.GapSkipped):
        found["version"] = event.message.version
    return found


def _exception_of(event: events.Event) -> BaseException | None:
    error = getattr(event, "exception", None)
    if not isinstance(error, BaseException):
        return None
    return redact_error(error, keep_frames=not has_sensitive_message(event))


def _plain(name: str, value: object) -> dict[str, Field]:
    plain: dict[str, Field]
    match value:
        case Entry(message=message, seq=seq, route=route, attempts=attempts):
            plain = _plain("message", message)
            plain |= {"seq": seq, "route": route, "attempts": attempts}
        case Message(id=message_id, type=type_name, key=key, headers=headers):
            plain = {"id": message_id, "type": type_name}
            plain |= {} if key is None else {"key": key}
            if (trace := trace_of(headers)) is not None:
                plain["trace_id"] = trace[0].split("-")[1]
        case tuple():
            plain = _many(name, value)
        case timedelta():
            plain = {name: round(value.total_seconds(), 3)}
        case float():
            plain = {name: round(value, 6)}
        case str():
            plain = {name: _shown(value)}
        case bool() | int() | None:
            plain = {name: value}
        case _:
            plain = {name: _shown(str(value))}
    return plain


def _many(name: str, values: tuple[object, ...]) -> dict[str, Field]:
    lanes = [each for each in values if isinstance(each, Lane)]
    if lanes:
        return {name: len(values), "routes": sorted({lane.route for lane in lanes})}
    texts = [each for each in values if isinstance(each, str)]
    return {name: texts} if texts else {name: len(values)}


def _group_of(event: events.Event) -> tuple[tuple[tuple[str, Field], ...], int]:
    # Not `match`, which is five times as slow; this runs for every message.
    if isinstance(event, events.Sent):
        return (("route", event.entry.route),), 1
    if isinstance(event, events.Held):
        return (("route", event.route),), event.count
    if isinstance(event, _OF_CONSUMER):
        return (("consumer", event.consumer),), 1
    return (), 1


def _shown(text: str) -> str:
    """Redact secrets, and cut the middle of very long text: errors may quote whole files."""
    if len(text) <= 2 * _END:
        return redacted(text)
    # Redact before cutting, with a margin, so that a cut never splits a secret.
    first, last = redacted(text[: _END + _SECRET]), redacted(text[-_END - _SECRET :])
    return f"{first[:_END]}\n… ({len(text)} characters) …\n{last[-_END:]}"


_END = 10_000
"""Characters kept at each end."""
_SECRET = 1_000
"""The assumed maximum length of a secret."""


def _quoted(value: Field) -> str:
    if isinstance(value, str):
        plain = _PLAIN.fullmatch(value) and value.isprintable()
        return value if plain else _escaped(json.dumps(value, ensure_ascii=False))
    if isinstance(value, Iterable):
        return _quoted(",".join(value))
    return json.dumps(value)


def _escaped(encoded: str) -> str:
    """Escape what JSON leaves raw: C1 controls, bidi overrides, line separators, surrogates."""
    if encoded.isprintable():
        return encoded
    return "".join(c if c.isprintable() else json.dumps(c)[1:-1] for c in encoded)


_PLAIN = re.compile(r"[^\s\"=\\]+")
