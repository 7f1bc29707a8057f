"""Define the metrics, and derive the counters and histograms from events.

`postroom_skipped_total` is the only metric with message types. Each process labels the first 50
types of each consumer and reason, and a series starts with its first message. In a batch, a
message's handler time lasts until the batch's last handler returns.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, Literal, Protocol

from postroom import events
from postroom._internal.skips import TypeLabels
from postroom._internal.store_clock import store_now

Labels = tuple[str, ...]
"""Label values, in the order of `Metric.labels`, and then the outbox if it has a name."""
OUTBOX = "outbox"


@dataclass(frozen=True, slots=True, eq=False)
class Metric:
    """One metric, named as OpenTelemetry does."""

    kind: Literal["gauge", "counter", "histogram"]
    name: str
    labels: tuple[str, ...]
    description: str
    seconds: bool = False

    @property
    def prometheus_name(self) -> str:
        """The name that OpenTelemetry's Prometheus exporters also produce."""
        unit = "_seconds" if self.seconds else ""
        return self.name.replace(".", "_") + unit + ("_total" if self.kind == "counter" else "")

    def labelled(self, values: Labels) -> dict[str, str]:
        """Return the labels by name, without those that do not apply and so are empty."""
        names = (*self.labels, OUTBOX)
        return {name: value for name, value in zip(names, values, strict=False) if value}


Gauges = Mapping[Metric, Mapping[Labels, float]]

BUCKETS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 1800.0)
"""The upper bounds of the histograms' buckets, in seconds."""

METRICS: list[Metric] = []


def _metric(
    kind: Literal["gauge", "counter", "histogram"],
    name: str,
    labels: str,
    description: str,
    *,
    seconds: bool = False,
) -> Metric:
    METRICS.append(Metric(kind, f"postroom.{name}", tuple(labels.split()), description, seconds))
    return METRICS[-1]


OUTBOX_MESSAGES = _metric("gauge", "outbox.messages", "route state", "Unsent messages.")
OUTBOX_AGE = _metric(
    "gauge", "outbox.oldest_age", "route", "Longest wait of a due message.", seconds=True
)
INBOX_MESSAGES = _metric("gauge", "inbox.messages", "consumer state", "Stored, unhandled messages.")
INBOX_AGE = _metric(
    "gauge", "inbox.oldest_age", "consumer", "Longest wait of a stored message.", seconds=True
)
DEAD_LETTERS = _metric("gauge", "dead_letters", "route consumer broker", "Dead letters that wait.")
DEAD_LETTERS_AGE = _metric(
    "gauge",
    "dead_letters.oldest_age",
    "route consumer broker",
    "Longest wait of a dead letter.",
    seconds=True,
)
BLOCKING_DEAD_LETTER = _metric(
    "gauge",
    "blocking_dead_letter",
    "route consumer message_id",
    "1 for the oldest dead letter that blocks a key.",
)
HELD_KEYS = _metric(
    "gauge", "held_keys", "route consumer", "Blocked keys, whose later messages are held."
)
RELAYS = _metric("gauge", "relays", "route", "Live relays.")
ROUTE_PAUSED = _metric("gauge", "route.paused", "route", "1 if a relay cannot use the broker.")
CONSUMER_PAUSED = _metric("gauge", "consumer.paused", "consumer", "1 if an outage pauses retries.")
OPERATOR_PAUSED = _metric(
    "gauge", "operator.paused", "route consumer", "1 during `postroom pause`."
)
MISSING = _metric("gauge", "missing.messages", "consumer", "Sent messages without an effect.")
CONSUMER_LAG = _metric(
    "gauge", "consumer.lag_messages", "consumer broker", "Unacknowledged messages in the broker."
)
CONSUMER_LAG_AGE = _metric(
    "gauge", "consumer.lag", "consumer broker", "Longest wait in the broker.", seconds=True
)
DATABASE_UP = _metric("gauge", "database.up", "consumer", "1 if the database could be read.")
BROKER_UP = _metric("gauge", "broker.up", "broker", "1 if the broker can be used.")
CONNECTOR_UP = _metric("gauge", "connector.up", "", "1 if external routes are being published.")
CONNECTOR_LAG = _metric(
    "gauge", "connector.lag_bytes", "", "Write-ahead log that the connector has not confirmed."
)
PROBLEMS = _metric("gauge", "problems", "code route consumer task", "Current problems.")
PROCESS_START = _metric(
    "gauge", "process.start_time", "", "When this process began to report.", seconds=True
)

SENT = _metric("counter", "sent", "route", "Messages that the broker confirmed.")
RETRIED = _metric("counter", "retried", "route", "Refused publishes that will be retried.")
DEAD = _metric("counter", "dead", "route", "Messages that became dead in the outbox.")
DROPPED = _metric("counter", "dropped", "route", "At-most-once messages that were not confirmed.")
HANDLED = _metric("counter", "handled", "consumer", "Messages that took effect.")
DUPLICATES = _metric("counter", "duplicates", "consumer", "Duplicate or stale messages skipped.")
HANDLER_RETRIED = _metric(
    "counter", "handler.retried", "consumer", "Failures that will be retried."
)
DEAD_LETTERED = _metric("counter", "dead_lettered", "consumer", "Messages that a consumer gave up.")
SKIPPED = _metric(
    "counter", "skipped", "consumer reason type", "Deliveries that ended without an effect."
)

COMMIT_TO_SENT = _metric(
    "histogram", "commit_to_sent", "route", "Time from put to broker confirm.", seconds=True
)
HANDLER_DURATION = _metric(
    "histogram", "handler.duration", "consumer handler", "Time in the handler.", seconds=True
)

_OF_ROUTES = {events.Retried: RETRIED, events.Dead: DEAD, events.Dropped: DROPPED}
_OF_CONSUMERS = {
    events.Committed: HANDLED,
    events.Duplicate: DUPLICATES,
    events.HandlerFailed: HANDLER_RETRIED,
    events.DeadLettered: DEAD_LETTERED,
}


def of_outbox(labels: Labels, outbox: str | None) -> Labels:
    """Add the outbox to the label values, if it has a name."""
    return labels if outbox is None else (*labels, outbox)


class Exporter(Protocol):
    """A metrics library."""

    def recorder(self, metric: Metric, labels: Labels) -> Callable[[float], None]:
        """Return the function that adds to this counter, or records a value in this histogram."""
        ...

    def batch_recorder(self, metric: Metric, labels: Labels) -> Callable[[Sequence[float]], None]:
        """Return the function that records many values in this histogram."""
        ...


class EventMetrics:
    """An observer that records counters and histograms; any thread may call it.

    Label values are names from the settings and the code, except for a bounded number of types.
    """

    def __init__(self, exporter: Exporter) -> None:
        """Record through this exporter."""
        self._recorder = cache(
            lambda metric, outbox, *labels: exporter.recorder(metric, of_outbox(labels, outbox))
        )
        self._latency_recorder = cache(
            lambda outbox, route: exporter.batch_recorder(
                COMMIT_TO_SENT, of_outbox((route,), outbox)
            )
        )
        self._running: dict[tuple[str, int], tuple[float, str]] = {}
        """By consumer and message object: when its handler began, and the handler's name."""
        self._types = TypeLabels()
        self._notes: dict[type[events.Event], Callable[[Any], None]] = {
            **dict.fromkeys(_OF_ROUTES, self._count_for_route),
            **dict.fromkeys(_OF_CONSUMERS, self._count_for_consumer),
            events.Sent: lambda event: self._sent((event,)),
            events.Skipped: self._count_skipped,
            events.Handling: self._handler_began,
            events.Handled: self._handler_ended,
            events.RolledBack: self._handler_ended,
            events.RelayStarted: self._relay_started,
            events.ConsumerStarted: self._consumer_started,
        }

    def __call__(self, event: events.Event) -> None:
        """Record the event, if a metric covers it."""
        note = self._notes.get(type(event))
        if note is not None:
            note(event)

    def _tally(self, first: events.Event, count: int) -> bool:
        """See `Observers.emit_each`."""
        if type(first) in _OF_CONSUMERS:
            self._count_for_consumer(first, count)
            return True
        return type(first) not in self._notes

    def _observe_batch(self, batch: Sequence[Any]) -> None:
        """See `Observers.emit_each`."""
        if type(batch[0]) is events.Sent:
            self._sent(batch)
        else:
            for event in batch:
                self(event)

    def _relay_started(self, event: events.RelayStarted) -> None:
        """Export zeros, or `increase()` would miss the first event of each counter."""
        for route in event.routes:
            self._latency_recorder(event.outbox, route)
            for metric in (SENT, *_OF_ROUTES.values()):
                self._recorder(metric, event.outbox, route)(0)

    def _consumer_started(self, event: events.ConsumerStarted) -> None:
        for metric in _OF_CONSUMERS.values():
            self._recorder(metric, event.outbox, event.consumer)(0)

    def _sent(self, batch: Sequence[events.Sent]) -> None:
        outbox, route = batch[0].outbox, batch[0].entry.route
        self._recorder(SENT, outbox, route)(len(batch))
        now, latencies = store_now(), []
        for event in batch:
            entry = event.entry
            if (due := entry.created_at) is not None:
                if (deliver_at := entry.message.deliver_at) is not None:
                    due = max(due, deliver_at)
                # `now` lags by the time that the database took to tell it.
                latencies.append((now - due).total_seconds() if due < now else 0.0)
        self._latency_recorder(outbox, route)(latencies)

    def _count_for_route(self, event: Any) -> None:
        self._recorder(_OF_ROUTES[type(event)], event.outbox, event.entry.route)(1)

    def _count_for_consumer(self, event: Any, count: int = 1) -> None:
        self._recorder(_OF_CONSUMERS[type(event)], event.outbox, event.consumer)(count)

    def _count_skipped(self, event: events.Skipped) -> None:
        kind = self._types.of((event.outbox, event.consumer, event.reason), event.type)
        self._recorder(SKIPPED, event.outbox, event.consumer, event.reason, kind)(1)

    def _handler_began(self, event: events.Handling) -> None:
        self._running[event.consumer, id(event.message)] = time.monotonic(), event.handler

    def _handler_ended(self, event: events.Handled | events.RolledBack) -> None:
        running = self._running.pop((event.consumer, id(event.message)), None)
        if running is not None:
            began, handler = running
            record = self._recorder(HANDLER_DURATION, event.outbox, event.consumer, handler)
            record(time.monotonic() - began)
