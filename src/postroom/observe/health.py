"""An observer that reports whether this process's relays and consumers are healthy."""

import math
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from threading import Lock
from typing import TYPE_CHECKING, Any

from postroom import events
from postroom._internal.durations import DEFAULT_LIMIT
from postroom._internal.redact import redacted
from postroom.observe.rejections import Rejections
from postroom.policies.long_attempts import (
    LONG,
    ReadHandlers,
    RunningHandler,
    running_handlers,
)
from postroom.process.replacement import replacement_reason
from postroom.store import route_title

if TYPE_CHECKING:
    from postroom.observe.probe_server import Response, Routes

_HUNG_FACTOR = 3
"""A loop that takes this many times its expected interval counts as permanently hung."""

_NEXT_TRY = 3.0
"""Seconds for which a failure still counts after its retry was due."""

_RECENT = 30.0
"""Seconds for which a failed reply to the broker, or a repeated pause, is listed as a warning."""

_RESTARTS, _RESTART_MINUTES = 3, 15
"""So many restarts of workers within so many minutes are a problem; `alerts.yml` has the same."""

_OF_RELAYS = (events.RelayStarted, events.RelayStopped, events.Renewed, events.Turned)
_OF_OUTAGES = (
    *(events.StoreLost, events.StoreBack),
    *(events.Paused, events.Resumed, events.Reached),
)
_OF_HANDLERS = (events.Handling, events.Committed, events.RolledBack, events.HandlerFailed)
_OF_CONSUMERS = (
    *(events.Subscribed, events.ConsumerStopped),
    *(events.ConsumerPaused, events.ConsumerResumed),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The health of a process at one moment."""

    parts: Mapping[str, tuple[str, ...]]
    """The problems of each relay, route and consumer; empty for a healthy one."""
    stopping: bool
    """Whether the process received a stop request."""
    live: bool
    """False if only a restart can help, because a component has failed, hangs or cannot log in."""
    warnings: tuple[str, ...] = ()
    """Problems that delay some messages while the process stays ready, such as a slow handler."""
    outbox_problems: tuple[str, ...] = ()
    """With many outboxes, why some are not ready; the process is ready while any works."""

    @property
    def reasons(self) -> tuple[str, ...]:
        """The reasons why the process is not ready, as sentences."""
        found = [f"{name} {reason}" for name, reasons in self.parts.items() for reason in reasons]
        if self.stopping:
            return ("the process was told to stop", *found)
        return tuple(found) if self.parts else ("no relay or consumer is running",)

    @property
    def ready(self) -> bool:
        """Whether everything works."""
        return not self.reasons

    def document(self) -> dict[str, object]:
        """Return the report as a JSON-serializable dict."""
        return {
            "ready": self.ready,
            "live": self.live,
            "reasons": list(self.reasons),
            "warnings": list(self.warnings),
            "parts": {name: list(reasons) for name, reasons in self.parts.items()},
        }


def _probe_response(report: Report, *, is_ok: bool) -> Response:
    from postroom.observe.probe_server import json_response  # noqa: PLC0415 - not for producers

    return json_response(200 if is_ok else 503, report.document())


def with_rejections(report: Report, parts: Sequence[str]) -> Report:
    """Return the report as not live if any parts are given, whose credentials stay rejected."""
    notes = [f"{part}: its credentials stay rejected; restart to load new ones" for part in parts]
    return replace(report, live=report.live and not parts, warnings=(*report.warnings, *notes))


def _merged(report: Report, name: str, worker: Report) -> Report:
    parts = {f"{name}: {part}": tuple(reasons) for part, reasons in worker.parts.items()}
    return replace(
        report,
        parts={**report.parts, **parts},
        live=report.live and worker.live,
        warnings=(*report.warnings, *(f"{name}: {warning}" for warning in worker.warnings)),
        outbox_problems=tuple(dict.fromkeys((*report.outbox_problems, *worker.outbox_problems))),
    )


def _oldest_calls(handlers: Iterable[RunningHandler]) -> Iterable[str]:
    """Describe the first call of each handler."""
    calls: dict[str, str] = {}
    for handler in handlers:
        message = handler.message
        text = f"{handler.name} began {handler.seconds:.0f} s ago, on {message.type} {message.id}"
        calls.setdefault(handler.name, text)
    return calls.values()


@dataclass(slots=True)
class _Component:
    """The state of a relay, a route or a consumer."""

    problems: dict[str, str] = field(default_factory=dict)
    """Current problems, by subject."""
    routes: tuple[str, ...] = ()
    lease: tuple[float, float] | None = None
    """When the lease was renewed, and when it expires."""
    loops: dict[str, tuple[float, float]] = field(default_factory=dict)
    """By loop: when it last ran, and the time within which it should run again."""
    record: ReadHandlers | None = None
    """Reads the consumer's running attempts."""
    announced: dict[str, tuple[float, events.Handling]] = field(default_factory=dict)
    """By message id; stands in for `record` if a program passes the events on by itself."""
    failed: bool = False
    warnings: tuple[str, ...] = ()
    resumed_at: float = -math.inf
    operator_pause: str = ""
    last_problem: tuple[float, str] = (-math.inf, "")
    last_warning: tuple[float, str] = (-math.inf, "")
    """Each with its expiry: these are reported again while they last, and have no end event."""

    def handlers(self, now: float) -> Sequence[RunningHandler]:
        """Return the running handlers, oldest first."""
        if self.record is not None:
            return self.record(now)
        return [
            RunningHandler(event.handler or "it", event.message, now - at, now - at > LONG, None)
            for at, event in self.announced.values()
        ]

    def reasons(self, now: float, longest_handler: timedelta) -> Iterator[str]:
        """Yield the current problems."""
        for subject, problem in self.problems.items():
            if not (self.operator_pause and subject == "broker"):  # it needs none meanwhile
                yield problem
        if now < self.last_problem[0]:
            yield self.last_problem[1]
        if self.lease is not None and now > self.lease[1]:
            ago = f"{now - self.lease[0]:.0f} s"
            yield f"last renewed its lease {ago} ago: other relays may take its lanes"
        for name, (since, within) in self.loops.items():
            if now - since > within:
                yield f"hangs: its loop {name} last ran {now - since:.0f} s ago"
        overdue = (
            handler
            for handler in self.handlers(now)
            if handler.is_overdue(now, longest_handler)
            if handler.is_long or handler.limit is None  # a short timeout needs a moment to act
        )
        for running in _oldest_calls(overdue):
            yield f"has a handler that does not finish: {running}"

    def notes(self, now: float) -> Iterator[str]:
        """Yield the warnings."""
        if self.operator_pause:
            yield self.operator_pause
        yield from self.warnings
        if now < self.last_warning[0]:
            yield self.last_warning[1]
        for running in _oldest_calls(handler for handler in self.handlers(now) if handler.is_long):
            yield f"a handler is still running: {running}"

    def needs_restart(self, now: float) -> bool:
        """Return whether it cannot recover without a restart."""
        return self.failed or any(
            now - since > _HUNG_FACTOR * within for since, within in self.loops.values()
        )


class Health:
    """An observer that derives the health of relays and consumers from their events.

    `Postroom` has one as `postroom.health`. The process is not ready:

    - at startup, until each relay has its lease and has reached its brokers, and each consumer has
      subscribed;
    - while a broker, a subscription or a database is unavailable;
    - while a lease cannot be renewed, a handler or a write does not finish, or a loop is overdue;
    - after a stop request.

    To serve probes over HTTP:

        async with postroom.health.served("127.0.0.1:8080"):
            await postroom.serve(billing)
    """

    def __init__(
        self,
        *,
        longest_handler: timedelta = DEFAULT_LIMIT,
        longest_rejection: timedelta = timedelta(minutes=2),
        elapsed: Callable[[], float] = time.monotonic,
    ) -> None:
        """Report not ready while a handler is past its limit or, without one, `longest_handler`.

        Report not live once a server has rejected the credentials for `longest_rejection`.
        """
        self.longest_rejection = longest_rejection
        self._rejections = Rejections()
        self.longest_handler = longest_handler
        self._elapsed = elapsed
        self._lock = Lock()
        self._parts: dict[str, _Component] = {}
        self._stopping = False
        self._restarts = deque([-math.inf] * _RESTARTS, maxlen=_RESTARTS)
        """The times of the last restarts, oldest first."""
        self._workers: Callable[[], Mapping[str, Report]] = dict
        self._notes: dict[type[events.Event], Callable[[Any], None]] = {
            **dict.fromkeys(_OF_RELAYS, self._note_relay),
            **dict.fromkeys(_OF_OUTAGES, self._note_outage),
            **dict.fromkeys(_OF_HANDLERS, self._note_message),
            **dict.fromkeys(_OF_CONSUMERS, self._note_consumer),
            events.ConsumerStarted: self._note_start,
            events.OperatorPaused: self._note_operator_pause,
            events.OperatorResumed: self._note_operator_resume,
            events.LockWait: self._note_lock_wait,
            events.Retried: self._note_refusal,
            events.AcknowledgeFailed: self._note_failed_reply,
            events.DeadLetterFailed: self._note_failed_reply,
            events.OutboxFailed: self._note_outbox_failure,
            events.Stopping: self._note_stopping,
        }

    def __call__(self, event: events.Event) -> None:
        """Update the state from the event."""
        note = self._notes.get(type(event))
        if note is not None:
            with self._lock:
                note(event)

    def _ignores(self, kind: type[events.Event]) -> bool:
        """See `Observers.emit`."""
        return kind not in self._notes

    def waits(self, reason: str | None) -> None:
        """Record why startup is waiting for the database; None clears it."""
        with self._lock:
            self._parts.pop("start", None)
            if reason is not None:
                self._parts["start"] = _Component({"store": f"waits for a database: {reason}"})

    def report(self) -> Report:
        """Return the current health."""
        with self._lock:
            now = self._elapsed()
            report = Report(
                parts={
                    name: tuple(map(redacted, part.reasons(now, self.longest_handler)))
                    for name, part in self._parts.items()
                },
                stopping=self._stopping,
                live=not any(part.needs_restart(now) for part in self._parts.values()),
                warnings=tuple(
                    redacted(f"{name}: {note}")
                    for name, part in self._parts.items()
                    for note in part.notes(now)
                ),
            )
        # A part without problems has logged in again.
        rejected = filter(report.parts.get, self._rejected(self.longest_rejection))
        report = with_rejections(report, list(rejected))
        if (reason := replacement_reason()) is not None:
            # Not a problem of a part: a web server that embeds consumers can still serve requests.
            warning = redacted(f"this process must be replaced: {reason}")
            report = replace(report, live=False, warnings=(*report.warnings, warning))
        for name, worker in self._workers().items():
            report = _merged(report, name, worker)
        return report

    def _rejected(self, duration: timedelta) -> list[str]:
        """Return the parts whose credentials were rejected for that long, until recently."""
        with self._lock:
            return list(self._rejections.lasting(duration.total_seconds(), self._elapsed()))

    @contextmanager
    def including(self, workers: Callable[[], Mapping[str, Report]]) -> Iterator[None]:
        """Include the reports of worker processes, by name, during the block."""
        self._workers = workers
        try:
            yield
        finally:
            self._workers = dict

    def note_restart(self) -> None:
        """Record that a worker process has exited, and will be started again."""
        with self._lock:
            self._restarts.append(self._elapsed())

    def restart_problem(self) -> str | None:
        """Return the problem if the worker processes keep exiting."""
        with self._lock:
            if self._elapsed() - self._restarts[0] > _RESTART_MINUTES * 60:
                return None
        return (
            f"workers were restarted at least {_RESTARTS} times in the last {_RESTART_MINUTES} "
            "minutes (see the log)"
        )

    def served(self, address: str) -> AbstractAsyncContextManager[str]:
        """Serve HTTP probes at `HOST:PORT` during the block; yields the URL.

        `/ready` returns 200 while everything is healthy, and `/live` returns 200 unless a restart
        is needed; otherwise they return 503. Both return the full report as JSON.
        `postroom.operations.Monitor` also serves `/health` and `/metrics`.
        """
        from postroom.observe.probe_server import served  # noqa: PLC0415 - not for producers

        return served(address, self.routes())

    def routes(self) -> Routes:
        """Return the handlers of `/ready` and `/live`, for Postroom's own HTTP server."""
        return {"/ready": self._ready, "/live": self._live}

    @contextmanager
    def part(self, name: str, problem: str = "") -> Iterator[None]:
        """List a part during the block; without a `problem`, a process with only it is ready."""
        with self._lock:
            self._parts[name] = _Component({name: problem} if problem else {})
        try:
            yield
        finally:
            with self._lock:
                self._parts.pop(name, None)

    async def _ready(self) -> Response:
        report = self.report()
        return _probe_response(report, is_ok=report.ready)

    async def _live(self) -> Response:
        report = self.report()
        return _probe_response(report, is_ok=report.live)

    def _part(self, name: str) -> _Component:
        """Return the component's state, or a throwaway one if it was not started here."""
        return self._parts.get(name) or _Component()

    def _note_relay(self, event: events.Event) -> None:
        match event:
            case events.RelayStarted(relay=name, routes=routes):
                # A new relay has a new name, and replaces the one that failed.
                self._parts = {
                    key: one
                    for key, one in self._parts.items()
                    if not (one.failed and key.startswith("relay "))
                }
                self._parts[f"relay {name}"] = _Component({"lease": "has no lease yet"}, routes)
                for route in routes:
                    self._parts[f"route {route}"] = _Component(
                        {"broker": "has not reached its broker yet"}
                    )
            case events.RelayStopped(relay=name, error=error):
                for route in self._part(f"relay {name}").routes:
                    self._parts.pop(f"route {route}", None)
                self._end(f"relay {name}", error)
            case events.Renewed(relay=name, remaining=remaining):
                now, part = self._elapsed(), self._part(f"relay {name}")
                part.lease = now, now + remaining.total_seconds()
                part.problems.pop("lease", None)
            case events.Turned(relay=name, loop=loop, within=within):
                part = self._part(f"relay {name}")
                part.loops[loop] = self._elapsed(), within.total_seconds()

    def _note_outage(self, event: events.Event) -> None:
        match event:
            case events.StoreLost(relay=name, error=error):
                part = self._part(f"relay {name}")
                part.problems["store"] = f"cannot use its database: {error}"
                self._rejections.note(f"relay {name}", event, self._elapsed())
            case events.StoreBack(relay=name):
                self._part(f"relay {name}").problems.pop("store", None)
            case events.Paused(route=name, error=error):
                part = self._part(f"route {name}")
                part.problems["broker"] = f"cannot use its broker: {error}"
                self._rejections.note(f"route {name}", event, self._elapsed())
            case events.Reached(route=name) | events.Resumed(route=name):
                self._part(f"route {name}").problems.pop("broker", None)

    def _note_repeated_pause(self, event: events.ConsumerPaused | events.ConsumerResumed) -> None:
        """Warn of a consumer that is ready between its pauses, but may get nothing done."""
        now, part = self._elapsed(), self._part(f"consumer {event.consumer}")
        if isinstance(event, events.ConsumerResumed):
            part.resumed_at = now
            return
        self._rejections.note(f"consumer {event.consumer}", event, now)
        if now - part.resumed_at < _RECENT:
            part.last_warning = now + _RECENT, f"has paused repeatedly: {event.error}"

    def _note_consumer(self, event: events.Event) -> None:
        if isinstance(event, events.ConsumerPaused | events.ConsumerResumed):
            self._note_repeated_pause(event)
        match event:
            case events.Subscribed(consumer=name, warnings=warnings):
                part = self._part(f"consumer {name}")
                part.problems.pop("broker", None)
                part.warnings = warnings
            case events.ConsumerPaused(consumer=name, error=error, stored=True):
                part = self._part(f"consumer {name}")
                part.problems["inbox"] = f"cannot process its stored messages: {error}"
            case events.ConsumerResumed(consumer=name, stored=stored):
                self._part(f"consumer {name}").problems.pop("inbox" if stored else "broker", None)
            case events.ConsumerPaused(consumer=name, error=error):
                part = self._part(f"consumer {name}")
                part.problems["broker"] = f"is paused: {error}"
            case events.ConsumerStopped(consumer=name, error=error):
                self._end(f"consumer {name}", error)

    def _note_start(self, event: events.ConsumerStarted) -> None:
        part = _Component({"broker": "has not subscribed yet"})
        self._parts[f"consumer {event.consumer}"] = part
        if (read := running_handlers.get()) is not None:
            offset = time.monotonic() - self._elapsed()
            part.record = lambda now: read(now + offset)

    def _note_message(self, event: Any) -> None:
        part = self._part(f"consumer {event.consumer}")
        part.announced.pop(event.message.id, None)
        if part.record is None and isinstance(event, events.Handling):
            part.announced[event.message.id] = self._elapsed(), event

    def _note_operator_pause(self, event: events.OperatorPaused) -> None:
        text = ": ".join(filter(None, (f"paused by {event.actor}", event.reason)))
        self._part(route_title(event.route)).operator_pause = text

    def _note_operator_resume(self, event: events.OperatorResumed) -> None:
        self._part(route_title(event.route)).operator_pause = ""

    def _note_lock_wait(self, event: events.LockWait) -> None:
        part = self._part(f"consumer {event.consumer}")
        report = self._elapsed() + event.within.total_seconds(), event.reason
        if event.stalled:
            part.last_problem = report
        else:
            part.last_warning = report

    def _note_refusal(self, event: events.Retried) -> None:
        part = self._part(f"route {event.entry.route}")
        warning = f"the broker refused message {event.entry.message.id}: {event.error}"
        expiry = self._elapsed() + event.delay.total_seconds() + _NEXT_TRY
        part.last_warning = max(part.last_warning, (expiry, warning))

    def _note_failed_reply(self, event: events.AcknowledgeFailed | events.DeadLetterFailed) -> None:
        action = "dead-letter" if isinstance(event, events.DeadLetterFailed) else "acknowledge"
        warning = f"could not {action} message {event.message.id}: {event.error}"
        self._part(f"consumer {event.consumer}").last_warning = self._elapsed() + _RECENT, warning

    def _note_outbox_failure(self, event: events.OutboxFailed) -> None:
        self._rejections.note(event.part, event, self._elapsed())

    def _note_stopping(self, _: events.Event) -> None:
        self._stopping = True

    def _end(self, name: str, error: str | None) -> None:
        if error is None:
            self._parts.pop(name, None)
        elif name in self._parts:
            self._parts[name] = _Component({"end": f"has failed: {error}"}, failed=True)
