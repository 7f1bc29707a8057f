"""The timeline of one message: what happened, what it waits for, and what frees it."""

from collections.abc import Sequence
from dataclasses import dataclass

from postroom.errors import MessageNotFound
from postroom.message import Entry, Message
from postroom.message.chain import CORRELATION, header_of
from postroom.operations.notices import Notice, first_line
from postroom.operations.running import RunningMessage
from postroom.operations.search import trace_id_of
from postroom.operations.selection import UNSTORABLE
from postroom.operations.sources import Sources
from postroom.operations.timeline.evidence import Evidence, collect
from postroom.operations.timeline.outcomes import ConsumerOutcome, broker_waits, outcomes_of
from postroom.operations.timeline.steps import TimelineStep, steps_of
from postroom.operations.timeline.waits import Wait, pausing_waits, row_waits, running_waits
from postroom.store import consumer_of, inbox_route
from postroom.store.cancellations import read_cancellations
from postroom.store.workers import fingerprint


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeline:
    """Everything that is known about one message."""

    id: str
    message: Message | None
    """None if only inboxes or workers know its id."""
    entries: Sequence[Entry]
    """Its rows: that of the outbox first, then those of the inboxes."""
    trace_id: str | None
    """From the header `traceparent`."""
    correlation_id: str | None
    steps: Sequence[TimelineStep]
    """Oldest first."""
    consumers: Sequence[ConsumerOutcome]
    """Those that have a record of it or are known to subscribe to it, by name."""
    waits: Sequence[Wait]
    """Why it has not arrived everywhere."""
    warnings: Sequence[Notice] = ()
    attempts: Sequence[RunningMessage] = ()
    """Those that are running, oldest first."""


async def build_timeline(sources: Sources, message_id: str, *, quick: bool) -> Timeline:
    """Return the timeline; raises MessageNotFound."""
    if UNSTORABLE.search(message_id):
        raise MessageNotFound(f"no message can have the id {message_id!a:.80}", ids=[message_id])
    evidence = await collect(await sources.open(), message_id, quick=quick)
    steps = steps_of(evidence)
    if not evidence.found:
        raise _not_found(evidence, message_id, steps)
    waits = await _waits(evidence)
    outcomes, message = await outcomes_of(evidence), evidence.message
    return Timeline(
        id=evidence.id,
        message=message,
        entries=tuple(one for _, one in evidence.rows),
        trace_id=None if message is None else trace_id_of(message),
        correlation_id=None if message is None else header_of(message.headers, CORRELATION),
        steps=tuple(steps),
        consumers=tuple(outcomes),
        waits=(
            *await _cancellations(evidence, outcomes),
            *waits,
            *broker_waits(evidence, outcomes),
        ),
        warnings=sources.notices,
        attempts=tuple(evidence.running),
    )


async def _cancellations(evidence: Evidence, outcomes: Sequence[ConsumerOutcome]) -> list[Wait]:
    waits = []
    for outcome in outcomes:
        home = evidence.home(outcome.consumer)
        if outcome.state in {"waiting", "no_record"} and home is not None and not home.down:
            cancelled = await read_cancellations(home.store, outcome.consumer)
            if actor := cancelled.get(fingerprint(evidence.id)):
                text = f"it was cancelled by {actor}, so no worker starts it"
                waits.append(Wait(code="cancelled", route=inbox_route(outcome.consumer), text=text))
    return waits


async def _waits(evidence: Evidence) -> list[Wait]:
    waits = running_waits(evidence)
    running = {wait.route for wait in waits}
    for database, row in evidence.rows:
        if row.route in running:
            continue
        if consumer_of(row.route) in evidence.handled:
            continue  # a duplicate took effect
        with evidence.sources.tolerating(database):
            waits += await row_waits(evidence, database, row)
    pausing = list(pausing_waits(evidence))
    explained = {(wait.route, code) for wait in pausing for code in (wait.code, "queued")}
    return [*pausing, *(wait for wait in waits if (wait.route, wait.code) not in explained)]


def _not_found(evidence: Evidence, given: str, steps: Sequence[TimelineStep]) -> MessageNotFound:
    problem = f"no message {given} in the outbox, an inbox or the dead letters"
    if steps:
        last = steps[-1]
        reason = f": {first_line(last.error)}" if last.error else ""
        problem += f"; its last record: {last.text}{reason}"
    error = MessageNotFound(problem, ids=[given])
    for warning in evidence.sources.notices:  # where it was not looked for
        error.add_note(warning.message)
    return error
