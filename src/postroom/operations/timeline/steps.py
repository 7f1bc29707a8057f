"""Turn the records of one message into the steps of its timeline."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from postroom._internal.redact import redacted
from postroom.message import Entry, State
from postroom.message.chain import CAUSATION, header_of
from postroom.operations.dead.sources import NEVER
from postroom.operations.notices import broker_title, counted
from postroom.operations.search import trace_id_of
from postroom.operations.timeline.evidence import Evidence
from postroom.operations.timeline.interventions import Intervention, discard_at_mark, interventions
from postroom.policies.route import type_title
from postroom.store import Failure, consumer_of, inbox_route, route_title
from postroom.store.external import is_external
from postroom.store.waits import waits_without_failure

_DONE: Mapping[str, str] = {
    "replay": "replayed",
    "reprocess": "replayed",
    "repair": "repaired",
    "retry": "retried",
    "release": "released",
    "discard": "discarded",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class TimelineStep:
    """One thing that happened to a message."""

    kind: str
    """`caused_by`, `put`, `scheduled`, `failed`, `dead`, `dropped`, `sent`, `stored`, `handled`,
    `started`, `noted`, `replayed`, `retried`, `released`, `discarded` or `caused`; more may be
    added."""
    at: datetime | None
    """None if the time was not recorded."""
    text: str
    route: str | None = None
    """The outbox route, or `inbox:NAME` for a step of a consumer."""
    error: str | None = None
    related_id: str | None = None
    """The other message, for `caused_by` and `caused`."""


def steps_of(evidence: Evidence) -> list[TimelineStep]:
    """Return the steps in the order in which they happened."""
    steps = [
        *map(_failure_step, evidence.failures),
        *(step for _, row in evidence.rows for step in _row_steps(evidence, row)),
        *(
            TimelineStep(kind="noted", at=note.at, text=note.error, route=note.route)
            for note in evidence.notes
        ),
        *_started_steps(evidence),
        *_letter_steps(evidence),
        *_inbox_steps(evidence, interventions(evidence)),
        *_caused_steps(evidence.caused),
    ]
    steps = [replace(one, error=one.error and redacted(one.error)) for one in steps]
    return [*_origin_steps(evidence), *_in_order(steps)]


def _origin_steps(evidence: Evidence) -> Iterator[TimelineStep]:
    message, row = evidence.message, evidence.outbox_row
    if message is not None and (cause := header_of(message.headers, CAUSATION)):
        first = evidence.cause[0] if evidence.cause else None
        text = f"caused by {cause}" + (
            "" if first is None else f" ({type_title(first.message.type)})"
        )
        at = None if first is None else first.created_at
        yield TimelineStep(kind="caused_by", at=at, text=text, related_id=cause)
    if row is not None:
        trace = trace_id_of(row.message)
        text = "put" if trace is None else f"put in trace {trace}"
        yield TimelineStep(kind="put", at=row.created_at, text=text, route=row.route)


def _failure_step(failure: Failure) -> TimelineStep:
    kind, text = {
        "dead": ("dead", "became a dead letter"),
        "dropped": ("dropped", "not confirmed, and dropped because the route is at_most_once"),
    }.get(failure.outcome, ("failed", f"attempt {failure.attempt} failed"))
    return TimelineStep(
        kind=kind, at=failure.at, text=text, route=failure.route, error=failure.error
    )


def _row_steps(evidence: Evidence, row: Entry) -> Iterator[TimelineStep]:
    """Yield what the row tells, except failures that the history has."""
    route, recorded = row.route, evidence.failures_on(row.route)
    stored = consumer_of(route) is not None
    if stored and not recorded:
        yield TimelineStep(kind="stored", at=row.created_at, text="stored", route=route)
    if (due := row.message.deliver_at) is not None and (not stored or row.state is State.SCHEDULED):
        yield TimelineStep(kind="scheduled", at=due, text="scheduled for this time", route=route)
    if row.state is State.DEAD:
        if not recorded or recorded[-1].outcome != "dead":
            text = f"became a dead letter after {counted(row.attempts, 'attempt')}"
            yield TimelineStep(
                kind="dead", at=row.settled_at, text=text, route=route, error=row.error
            )
    elif row.attempts and not recorded:
        text = f"{counted(row.attempts, 'attempt')} failed"
        error = None if waits_without_failure(row) else row.error
        yield TimelineStep(kind="failed", at=None, text=text, route=route, error=error)
    if row.state is State.SENT and not stored:
        text = "left to Debezium" if is_external(row) else "confirmed by the broker"
        yield TimelineStep(kind="sent", at=row.settled_at, text=text, route=route)
    elif row.state is State.SENT and consumer_of(route) not in evidence.handled:
        yield TimelineStep(kind="handled", at=row.settled_at, text="handled", route=route)


def _started_steps(evidence: Evidence) -> Iterator[TimelineStep]:
    for attempt in evidence.running:
        text = f"attempt {attempt.attempt} of {attempt.handler} started in {attempt.process}"
        route = inbox_route(attempt.consumer)
        yield TimelineStep(kind="started", at=attempt.started_at, text=text, route=route)


def _letter_steps(evidence: Evidence) -> Iterator[TimelineStep]:
    for broker, letter in evidence.letters:
        route = inbox_route(letter.group)
        recorded = evidence.failures_on(route)
        if not recorded or recorded[-1].outcome != "dead":
            attempts = counted(letter.attempts, "attempt")
            text = f"became a dead letter in the {broker_title(broker)} after {attempts}"
            yield TimelineStep(
                kind="dead", at=letter.died_at, text=text, route=route, error=letter.reason
            )


def _inbox_steps(evidence: Evidence, changes: Sequence[Intervention]) -> Iterator[TimelineStep]:
    """Yield the inbox rows and the operators' changes; a discard writes an inbox row too."""
    for consumer, at in evidence.handled.items():
        route, discard = inbox_route(consumer), discard_at_mark(evidence, consumer)
        if discard is not None and discard.certain:
            changes = [*(one for one in changes if one.record != discard.record), discard]
        else:
            changes = [
                one
                for one in changes
                if one.certain or one.route != route or one.record.action != "discard"
            ]
            text = "handled" + (f", or discarded by {discard.record.actor}" if discard else "")
            yield TimelineStep(kind="handled", at=at, text=text, route=route)
    for one in changes:
        done = _DONE[one.record.action]
        text = f"{'' if one.certain else 'probably '}{done} by {one.record.actor or 'an operator'}"
        yield TimelineStep(kind=done, at=one.record.at, text=text, route=one.route)


def _caused_steps(rows: Sequence[Entry]) -> Iterator[TimelineStep]:
    by_id: dict[str, list[Entry]] = {}
    for row in sorted(rows, key=lambda one: consumer_of(one.route) is not None):
        by_id.setdefault(row.message.id, []).append(row)
    for message_id, (first, *others) in by_id.items():
        states = ", ".join(f"{one.state} in {route_title(one.route)}" for one in (first, *others))
        text = f"caused {message_id} ({type_title(first.message.type)}): {states}"
        yield TimelineStep(kind="caused", at=first.created_at, text=text, related_id=message_id)


def _in_order(steps: Sequence[TimelineStep]) -> list[TimelineStep]:
    """Sort by time, and within a second by cause and effect.

    A consumer can act before the relay records the confirm, and an inbox row has whole seconds.
    """
    before_sent = [
        one.at
        for one in steps
        if one.at and one.kind not in {"sent", "caused"} and consumer_of(one.route or "") is None
    ]

    def position(step: TimelineStep) -> tuple[datetime, int]:
        if step.at is None:
            same = (one for one in steps if one.route == step.route and one.kind == "stored")
            return next((position(one)[0] for one in same if one.at), NEVER), 2
        if step.kind == "sent":
            earlier = [at for at in before_sent if at <= step.at]
            return max([step.at.replace(microsecond=0), *earlier]), 1
        if step.kind in {"handled", "caused"}:
            return step.at.replace(microsecond=999_999), 3 if step.kind == "handled" else 4
        return step.at, -1 if step.kind == "stored" else 0

    return sorted(steps, key=position)
