"""Cancel a message that runs or waits, and wait until its workers have confirmed that.

A worker that has not confirmed a cancellation may be frozen, or just killed.
On SQLite, a request is not audited while a handler keeps the write lock, and cancellations are
files for the same reason. A task's dead row is enough to keep the call from running, so its
cancellation is deleted once the call is seen to be dead.
"""

import asyncio
import json
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Literal

from postroom import ids
from postroom._internal.arguments import check_arguments
from postroom._internal.printable import printable
from postroom.codecs.unique import debounce_name
from postroom.desk.running_rows import is_handed_over
from postroom.errors import (
    InvalidOperation,
    MessageNotFound,
    StoreError,
    StoreUnavailable,
)
from postroom.message import Entry, State, made_at
from postroom.operations.changes.execute import announce, checked_actor, one_line
from postroom.operations.notices import Notice
from postroom.operations.running import RunningMessage, read_workers, running_messages
from postroom.operations.selection import UNSTORABLE, spellings
from postroom.operations.sources import Database, Sources
from postroom.operations.timeline.build import Timeline, build_timeline
from postroom.operations.timeline.outcomes import ConsumerOutcome
from postroom.policies.route import task_name
from postroom.store import Query, consumer_of, inbox_route
from postroom.store.cancellations import read_cancellations
from postroom.store.reserved_ids import all_workers, digest_of
from postroom.store.workers import Worker, fingerprint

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
    "cancelled": "{name} was cancelled; it is a dead letter now, and a task's on_failure hook runs",
    "stopping": "{name} has not stopped yet; its worker ({process}) is ending it, or waits for "
    "another message of its batch or for a program that began during the attempt. The message "
    "becomes a dead letter unless its handler finishes first",
    "requested": "the request to cancel {name} is recorded; a worker ({process}) has not "
    "confirmed it yet",
    "succeeded": "{name} was not cancelled, because it succeeded first",
    "failed": "{name} was not cancelled, because it failed first",
    "interrupted": "{name} was not cancelled, because it was interrupted first; it may run again",
    "lost": "the cancellation of {name} is recorded, but a worker ({process}) was lost; if that "
    "process is only frozen, kill it, or an attempt that it has started can still commit",
}
_WILL_NOT_RUN = (
    "{name} was cancelled, and will not run; the worker that reaches it makes it a dead letter, "
    "and runs a task's on_failure hook"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelResult:
    """The result of `Operations.cancel`."""

    outcome: CancelOutcome
    """After `requested`, `stopping` and `lost`, the cancellation stays in force."""
    text: str
    """What happened, as a sentence."""
    attempt: RunningMessage | None = None
    """None if the message was not listed as running."""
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
    requests = await find_attempts(sources, message_id, consumer)
    requests = requests or await _find_unlisted(sources, message_id, consumer)
    if not requests:
        text = await _why_not_running(sources, message_id, consumer)
        return CancelResult(outcome="not_running", text=text, warnings=sources.notices)
    if len(names := sorted({request.consumer for request in requests})) > 1:
        raise _several_consumers(message_id, names)
    # A broker may have delivered it to two processes.
    for request in requests:
        await request.send(actor)
    announce(sources, "cancel", 1)
    return await _result(sources, requests[0], actor, timeout)


def _several_consumers(message_id: str, names: Sequence[str]) -> InvalidOperation:
    return InvalidOperation(
        f"several consumers have {printable(message_id)}: {', '.join(names)}",
        fix="name one of them with --from (in Python, `consumer`)",
    )


def _is_delayed_call(row: Entry) -> bool:
    """Return whether the row is a debounced call that waits for its due time."""
    is_debounced = debounce_name(row.message.id, row.message.headers) is not None
    is_delayed = row.state in {State.SCHEDULED, State.WAITING} and not is_handed_over(row)
    return is_debounced and is_delayed


@dataclass(slots=True)
class _Request:
    """The cancellation of one message at one consumer."""

    database: Database
    consumer: str
    message_id: str
    attempt: RunningMessage | None = None
    """Its attempt, if one was listed before the request."""
    worker: Worker | None = None
    """The heartbeat that has listed it."""
    row: Entry | None = None
    """The stored message, as it was last read."""
    process: str = ""
    """The process of the worker that has not confirmed it yet."""
    _digests: set[str] = field(default_factory=set)
    """The values of `Worker.cancellations` that include this one."""

    async def send(self, actor: str) -> None:
        store = self.database.store
        # First, or a put could still join the call until a worker makes it a dead letter.
        if self.row is not None and _is_delayed_call(self.row):
            await store.unschedule(self.row.seq)
        await store.request_cancel(all_workers(self.consumer), self.message_id, actor=actor)

    async def outcome(self) -> CancelOutcome:
        """Read how far the cancellation has come."""
        store = self.database.store
        name = fingerprint(self.message_id)
        if name in (cancelled := await read_cancellations(store, self.consumer)):
            self._digests.add(digest_of(cancelled))
        # Before the row and the inbox: an attempt that a heartbeat no longer names has ended.
        workers = [each for each in await store.workers() if each.consumer == self.consumer]
        # It may still run as a duplicate, or in a hook after its commit.
        is_running = any(each.message_id == self.message_id for each in running_messages(workers))
        if (recorded := await self._recorded_outcome()) is not None and not is_running:
            return recorded
        if self._has_reported_success(workers):
            return "succeeded"
        for worker in sorted(workers, key=lambda worker: name not in worker.cancelling):
            if (pending := self._pending_at(worker)) is not None:
                self.process = f"pid {worker.pid} on {worker.host}"
                return pending
        return "cancelled" if self._digests else "interrupted"

    async def _recorded_outcome(self) -> CancelOutcome | None:
        """Return the final outcome in the row or the inbox, if they have one."""
        query = Query(ids=[self.message_id], route=inbox_route(self.consumer))
        rows = await self.database.store.find(query, limit=1)
        is_done = rows[0].state is State.SENT if rows else self.row is not None
        if is_done or self.consumer in await self.database.store.handled(self.message_id):
            return "succeeded"
        row = self.row = rows[0] if rows else None
        if row is None or row.state is not State.DEAD:
            return None
        return "cancelled" if row.wait_reason == "cancelled" else "failed"

    def _has_reported_success(self, workers: Sequence[Worker]) -> bool:
        """Return whether a heartbeat says that the attempt succeeded."""
        if self.attempt is None or self.worker is None:
            return False
        # Times shift a little between heartbeats; an earlier attempt ended well before this.
        midpoint = self.attempt.started_at + (self.worker.seen_at - self.attempt.started_at) / 2
        name = fingerprint(self.message_id)
        return any(
            (ended.fingerprint, ended.outcome) == (name, "succeeded")
            and ended.finished_at > midpoint
            for worker in workers
            for ended in worker.finished
        )

    def _pending_at(self, worker: Worker) -> CancelOutcome | None:
        """Return why the worker could still commit the message; None if it cannot."""
        is_ending = fingerprint(self.message_id) in worker.cancelling
        is_listed = any(attempt.message_id == self.message_id for attempt in worker.running)
        has_confirmed = worker.cancellations in self._digests and not (is_ending or is_listed)
        if has_confirmed or worker.state == "stopped":
            return None
        if worker.is_alive:
            return "stopping" if is_ending else "requested"
        row = self.row
        created_at = row.created_at if row else made_at(self.message_id)
        lost_at = worker.seen_at + timedelta(seconds=worker.valid_seconds)
        is_newer = created_at is not None and created_at > lost_at
        is_not_due = row is not None and (
            row.state in {State.SCHEDULED, State.HELD} or _is_delayed_call(row)
        )
        return "lost" if is_listed or not (is_newer or is_not_due) else None

    async def conclude(self, outcome: CancelOutcome) -> None:
        """Delete a cancellation that is no longer needed, or end the delay of its row."""
        store = self.database.store
        row = self.row
        # No broker can deliver a call again, so its dead row is enough.
        is_dead_call = row and self.is_dead and task_name(row.message.type)
        if outcome == "succeeded" or (outcome == "cancelled" and is_dead_call):
            await store.clear_cancellations(self.consumer, [fingerprint(self.message_id)])
        elif outcome == "cancelled" and row and row.due_at and not is_handed_over(row):
            await store.make_due(row.seq)

    @property
    def is_dead(self) -> bool:
        """Whether a cancelled message is a dead letter; without a row, the broker has that."""
        return self.row.state is State.DEAD if self.row else self.attempt is not None

    async def audit(self, action: str, actor: str, **details: str) -> StoreError | None:
        """Add an audit record; return why that failed."""
        detail = {"consumer": self.consumer, "ids": [self.message_id], **details}
        try:
            await self.database.store.record(
                action, actor=actor, detail=json.dumps(detail, ensure_ascii=False), count=1
            )
        except StoreError as error:
            return error
        return None


async def find_attempts(sources: Sources, message_id: str, consumer: str | None) -> list[_Request]:
    """Return the message's running attempts; an exact id wins over other spellings."""
    requests = [
        _Request(
            database, worker.consumer, attempt.message_id, attempt, worker, process=attempt.process
        )
        for database, worker in await read_workers(sources)
        for attempt in running_messages([worker])
        if consumer in {None, worker.consumer}
    ]
    for spelling in spellings(message_id):
        if matches := [request for request in requests if request.message_id == spelling]:
            return matches
    return []


async def _find_unlisted(sources: Sources, message_id: str, consumer: str | None) -> list[_Request]:
    """Return the request for a message that waits, or for an attempt that has just started."""
    try:
        timeline = await build_timeline(sources, message_id, quick=True)
    except MessageNotFound:
        # A delivery from another producer has no record until it ends.
        return await _await_listing(sources, message_id, consumer)
    unfinished = [
        outcome
        for outcome in timeline.consumers
        if consumer in {None, outcome.consumer}
        and outcome.state in {"running", "waiting", "no_record", "unknown"}
    ]
    rows = {consumer_of(row.route): row for row in timeline.entries}
    is_unpublished = None in rows and rows[None].state is not State.SENT
    keeps_id = any(each.name == consumer and each.ids is ids.own for each in sources.consumers)
    if consumer and keeps_id and is_unpublished and not unfinished and consumer not in rows:
        unfinished.append(ConsumerOutcome(consumer=consumer, state="waiting", text=""))
    loaded = {each.name for each in sources.consumers}
    waiting = []
    for outcome in unfinished:
        name = outcome.consumer
        database = sources.inbox(name)
        # Only its definition tells whether a consumer records the message, and by which id.
        is_certain = outcome.state == "waiting" or (outcome.state != "unknown" and name in loaded)
        if is_certain:
            waiting.append(_Request(database, name, timeline.id, row=rows.get(name)))
    if not unfinished or (waiting and (consumer or len(timeline.consumers) == 1)):
        return waiting
    listed = await _await_listing(sources, message_id, consumer)
    if waiting and not listed:
        raise _several_consumers(message_id, [outcome.consumer for outcome in timeline.consumers])
    return listed


async def _await_listing(sources: Sources, message_id: str, consumer: str | None) -> list[_Request]:
    deadline = time.monotonic() + _LISTED_WITHIN
    has_workers = any(worker.is_alive for _, worker in await read_workers(sources))
    while has_workers and time.monotonic() < deadline:
        await asyncio.sleep(_POLL)
        if listed := await find_attempts(sources, message_id, consumer):
            return listed
    return []


async def _result(
    sources: Sources, request: _Request, actor: str, timeout: timedelta
) -> CancelResult:
    deadline = time.monotonic() + timeout.total_seconds()
    attempt = request.attempt
    details = {"worker": attempt.worker} if attempt else {}
    error = await request.audit("cancel", actor, **details)
    outcome = await _wait(sources, request, deadline)
    if error is not None and outcome not in {"requested", "stopping"}:
        # On SQLite, the handler's transaction held the write lock until now.
        error = await request.audit("cancel", actor, **details)
    if error is None and outcome != "requested":
        error = await request.audit("cancel_result", actor, outcome=outcome)
    if error is not None:
        sources.warn("not_audited", f"the cancellation was not fully audited: {error.reason}")
    name = f"{attempt.handler} ({attempt.message_id})" if attempt else request.message_id
    text = _WILL_NOT_RUN if outcome == "cancelled" and not request.is_dead else _TEXTS[outcome]
    text = text.format(name=printable(name), process=request.process or "unknown")
    return CancelResult(outcome=outcome, text=text, attempt=attempt, warnings=sources.notices)


async def _wait(sources: Sources, request: _Request, deadline: float) -> CancelOutcome:
    outcome: CancelOutcome = "requested"
    has_started = request.attempt is not None
    while True:
        try:
            outcome = await request.outcome()
            await request.conclude(outcome)
        except StoreUnavailable as error:
            sources.warn("not_readable", f"the result could not be read: {error.reason}")
            return outcome
        has_started |= outcome == "stopping"
        # A worker may report the end of its attempt before it settles the row.
        is_settling = outcome == "cancelled" and has_started and request.row and not request.is_dead
        if (
            not (outcome in {"requested", "stopping"} or is_settling)
            or time.monotonic() >= deadline
        ):
            return outcome
        await asyncio.sleep(_POLL)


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
            advice = "cancel it for each consumer, with --app and --from"
            if row.state in {State.SCHEDULED, State.WAITING, State.HELD}:
                advice = "`postroom discard` deletes it"
            reasons.append(f"it is {row.state} in route {row.route}; {advice}")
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
    return (
        f"consumer {name} has not stored it; a delivery that waits in a broker can be cancelled "
        "only with --app, and only if its handler uses the inbox and the message's own id"
    )
