"""Ask a worker to cancel a running attempt, and wait for the result."""

import asyncio
import json
import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Literal, cast

from postroom._internal.arguments import check_arguments
from postroom._internal.running_rows import is_handed_over
from postroom.abilities.workers import RecordsWorkers, Worker, fingerprint
from postroom.errors import (
    InvalidOperation,
    MessageNotFound,
    SchemaMismatch,
    StoreError,
    StoreUnavailable,
    printable,
)
from postroom.message import State
from postroom.operations.changes.execute import announce, checked_actor, one_line
from postroom.operations.notices import Notice
from postroom.operations.running import RunningMessage, read_workers, running_messages
from postroom.operations.selection import UNSTORABLE, spellings
from postroom.operations.sources import Database, Sources
from postroom.operations.timeline.build import Timeline, build_timeline
from postroom.operations.timeline.outcomes import ConsumerOutcome
from postroom.store import Query, consumer_of, inbox_route

CancelOutcome = Literal[
    "cancelled",
    "stopping",
    "requested",
    "succeeded",
    "failed",
    "interrupted",
    "lost",
    "not_running",
]

TIMEOUT = timedelta(seconds=15)
_LISTED_WITHIN = 5.0
"""Seconds from the start of an attempt to the heartbeat that lists it."""
_POLL = 0.25
_TEXTS = {
    "cancelled": "{name} was cancelled; it is a dead letter now, and any on_failure hook runs. "
    "If its thread had to be stopped, its worker must be replaced",
    "stopping": "{name} has not stopped yet; its worker ({process}) is ending it, and it becomes a "
    "dead letter unless it finishes first",
    "requested": "the request to cancel {name} is recorded; its worker ({process}) has not "
    "answered yet",
    "succeeded": "{name} was not cancelled, because it succeeded first",
    "failed": "{name} was not cancelled, because it failed first; it may be retried",
    "interrupted": "{name} was not cancelled, because it was interrupted first; it will run again",
    "lost": "{name} was not cancelled, because its process ({process}) was lost; it will run again",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelResult:
    """The result of `Operations.cancel`."""

    outcome: CancelOutcome
    """After `requested` and `stopping`, the request stays in force."""
    text: str
    """What happened, as a sentence."""
    attempt: RunningMessage | None = None
    """None if the outcome is `not_running`."""
    warnings: Sequence[Notice] = ()


async def cancel(
    sources: Sources, message_id: str, *, consumer: str | None, actor: str, timeout: timedelta
) -> CancelResult:
    """Request the cancellation, audit it, and wait for its result."""
    check_arguments(
        cancel, InvalidOperation, message_id=message_id, consumer=consumer, timeout=timeout
    )
    actor = one_line("actor", checked_actor(actor))
    if UNSTORABLE.search(message_id):
        raise MessageNotFound(f"no message can have the id {message_id!a:.80}", ids=[message_id])
    deadline = time.monotonic() + _LISTED_WITHIN
    listed = await find_attempts(sources, message_id, consumer)
    if not listed and await _may_have_started(sources, message_id, consumer):
        while not listed and time.monotonic() < deadline:
            await asyncio.sleep(_POLL)
            listed = await find_attempts(sources, message_id, consumer)
    if not listed:
        text = await _why_not_running(sources, message_id, consumer)
        return CancelResult(outcome="not_running", text=text, warnings=sources.notices)
    if len(names := sorted({request.attempt.consumer for request in listed})) > 1:
        raise InvalidOperation(
            f"several consumers are running {printable(message_id)}: {', '.join(names)}",
            fix="name one of them with --from, or as `consumer`",
        )
    # A broker may have delivered it to two processes.
    for request in listed:
        await request.send(actor)
    announce(sources, "cancel", 1)
    return await _result(sources, listed[0], actor, timeout)


@dataclass(frozen=True, slots=True)
class _Request:
    """One attempt to cancel, with its worker's heartbeat before the request."""

    database: Database
    worker: Worker
    attempt: RunningMessage

    async def send(self, actor: str) -> None:
        store = cast("RecordsWorkers", self.database.store)
        await store.request_cancel(self.worker.name, self.attempt.message_id, actor=actor)

    async def outcome(self) -> CancelOutcome:
        """Read how far the cancellation has come."""
        workers = await self.database.abilities.workers()
        worker = next((worker for worker in workers if worker.name == self.worker.name), None)
        message_id, started_at = self.attempt.message_id, self.attempt.started_at
        # Times shift a little between heartbeats; an earlier attempt ended well before this.
        midpoint = started_at + (self.worker.seen_at - started_at) / 2
        for finished in worker.finished if worker else ():
            if finished.fingerprint == fingerprint(message_id) and finished.finished_at > midpoint:
                return finished.outcome
        if worker is None or not worker.is_alive:
            return await self._recorded_outcome()
        running = (attempt for attempt in worker.running if attempt.message_id == message_id)
        if (attempt := next(running, None)) is None:
            # A batch is not among the finished attempts, and a heartbeat can arrive late.
            outcome = await self._recorded_outcome()
            return "requested" if outcome == "lost" else outcome
        return "stopping" if attempt.cancelled_by else "requested"

    async def _recorded_outcome(self) -> CancelOutcome:
        """Return the outcome in the row or the inbox, and `lost` if they have none."""
        store, message_id = self.database.store, self.attempt.message_id
        for row in await store.find(self._query, limit=1):
            if row.state is State.DEAD and (row.error or "").startswith("cancelled by "):
                return "cancelled"
            if row.state is State.SENT:
                return "succeeded"
            return "failed" if row.attempts >= self.attempt.attempt else "lost"
        handled = await self.database.abilities.handled(message_id)
        return "succeeded" if self.attempt.consumer in handled else "lost"

    async def is_settled(self) -> bool:
        """Return whether the row has the outcome, which its worker may report first."""
        rows = await self.database.store.find(self._query, limit=1)
        return not any(row.state is State.READY or is_handed_over(row) for row in rows)

    @property
    def _query(self) -> Query:
        return Query(ids=[self.attempt.message_id], route=inbox_route(self.attempt.consumer))

    async def audit(self, action: str, actor: str, **details: str) -> StoreError | None:
        """Add an audit record; return why that failed."""
        attempt = self.attempt
        detail = {"consumer": attempt.consumer, "ids": [attempt.message_id], **details}
        try:
            await self.database.abilities.require_audit_writer().record(
                action, actor=actor, detail=json.dumps(detail, ensure_ascii=False), count=1
            )
        except StoreError as error:
            return error
        return None


async def find_attempts(sources: Sources, message_id: str, consumer: str | None) -> list[_Request]:
    """Return the message's running attempts; an exact id wins over other spellings."""
    requests = [
        _Request(database, worker, attempt)
        for database, worker in await read_workers(sources)
        for attempt in running_messages([worker])
        if consumer in {None, worker.consumer}
    ]
    for spelling in spellings(message_id):
        if matches := [request for request in requests if request.attempt.message_id == spelling]:
            return matches
    return []


async def _result(
    sources: Sources, request: _Request, actor: str, timeout: timedelta
) -> CancelResult:
    deadline = time.monotonic() + timeout.total_seconds()
    attempt = request.attempt
    error = await request.audit("cancel", actor, worker=attempt.worker)
    outcome = await _wait(sources, request, deadline)
    if error is not None and outcome not in {"requested", "stopping"}:
        # On SQLite, the handler's transaction held the write lock until now.
        error = await request.audit("cancel", actor, worker=attempt.worker)
    if error is None and outcome != "requested":
        error = await request.audit("cancel_result", actor, outcome=outcome)
    if error is not None:
        sources.warn("not_audited", f"the cancellation was not fully audited: {error.reason}")
    name = printable(f"{attempt.handler} ({attempt.message_id})")
    text = _TEXTS[outcome].format(name=name, process=attempt.process)
    return CancelResult(outcome=outcome, text=text, attempt=attempt, warnings=sources.notices)


async def _wait(sources: Sources, request: _Request, deadline: float) -> CancelOutcome:
    outcome: CancelOutcome = "requested"
    while True:
        try:
            outcome = await request.outcome()
            is_pending = outcome in {"requested", "stopping"} or (
                outcome == "cancelled" and not await request.is_settled()
            )
        except StoreUnavailable as error:
            sources.warn("not_readable", f"the result could not be read: {error.reason}")
            return outcome
        if not is_pending:
            return outcome
        if time.monotonic() >= deadline:
            return "stopping" if outcome == "cancelled" else outcome  # it is no dead letter yet
        await asyncio.sleep(_POLL)


async def _may_have_started(sources: Sources, message_id: str, consumer: str | None) -> bool:
    """Return whether a worker may be running the message without having listed it yet."""
    try:
        timeline = await build_timeline(sources, message_id, quick=True)
    except MessageNotFound:
        # A delivery from another producer has no record until it ends.
        return any(worker.is_alive for _, worker in await read_workers(sources))
    names = _possible_runners(timeline, consumer)
    for name in names:
        await _require_records(sources.inbox(name))
    return bool(names)


def _possible_runners(timeline: Timeline, consumer: str | None) -> list[str]:
    """Return the consumers that have not finished the message, and that nothing holds up."""
    blocked = {wait.route for wait in timeline.waits if wait.code not in {"queued", "running"}}
    return [
        outcome.consumer
        for outcome in timeline.consumers
        if consumer in {None, outcome.consumer}
        and outcome.state in {"running", "waiting", "no_record"}
        and inbox_route(outcome.consumer) not in blocked
    ]


async def _require_records(database: Database) -> None:
    if (store := database.abilities.worker_records) is None:
        driver = database.store.name
        raise InvalidOperation(f"the {driver} store driver cannot cancel running attempts")
    try:
        await store.workers()
    except SchemaMismatch as error:
        raise InvalidOperation(f"running attempts cannot be cancelled: {error.reason}") from error


async def _why_not_running(sources: Sources, message_id: str, consumer: str | None) -> str:
    """Say where the message is, and what to use instead; raises MessageNotFound."""
    timeline = await build_timeline(sources, message_id, quick=True)
    outcomes = [outcome for outcome in timeline.consumers if consumer in {None, outcome.consumer}]
    if consumer is not None and not outcomes:
        problem = f"consumer {consumer!r:.80} has no record of {printable(message_id)}"
        raise MessageNotFound(problem, ids=[message_id])
    reasons = [_at_consumer(timeline, outcome) for outcome in outcomes]
    for row in timeline.entries if consumer is None else ():
        if consumer_of(row.route) is None and row.state is not State.SENT:
            advice = "`postroom show` tells what changes that"
            if row.state in {State.SCHEDULED, State.WAITING, State.HELD}:
                advice = "`postroom discard` deletes it"
            reasons.append(f"it is {row.state} in route {row.route}; {advice}")
    if _possible_runners(timeline, consumer):
        reasons.append(
            "a process of release 0.4 or older does not list what it runs, nor does one whose "
            "handlers fill a pooler's connections"
        )
    reason = "; ".join(reasons) or "it was sent, and no consumer is known to have it"
    return f"{printable(timeline.id)} is not listed as running, so nothing was changed: {reason}"


def _at_consumer(timeline: Timeline, outcome: ConsumerOutcome) -> str:
    name = outcome.consumer
    if outcome.state in {"handled", "discarded"}:
        return f"consumer {name} has already {outcome.state} it"
    if outcome.state == "running":
        return f"consumer {name} has not listed it yet; try again"
    if outcome.state == "dead":
        return f"it is dead at consumer {name}; `postroom dead discard` deletes it"
    if any(row.route == inbox_route(name) for row in timeline.entries):
        return f"it waits for consumer {name}; `postroom discard --from {name} ID` deletes it"
    return f"consumer {name} has not stored it; `postroom show` tells more"
