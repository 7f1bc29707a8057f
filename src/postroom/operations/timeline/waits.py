"""Explain why a message has not arrived, and name the change that frees it."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Literal

from postroom.app import Postroom
from postroom.desk.running_rows import is_handed_over
from postroom.message import Entry, State
from postroom.operations.notices import first_line, paused_by
from postroom.operations.running import AWAITS_TURN, pausing_messages, running_for, running_messages
from postroom.operations.search_scan import newest
from postroom.operations.selection import ALL, live_relays
from postroom.operations.sources import Database
from postroom.operations.timeline.evidence import Evidence
from postroom.store import Query, RelayStatus, consumer_of, inbox_route
from postroom.store.waits import queued_hook_id, running_in, waits_without_failure
from postroom.store.workers import Worker, fingerprint

Action = Literal[
    "replay_dead", "retry_waiting", "release", "cancel", "run_relay", "run_consumer", "status"
]


@dataclass(frozen=True, slots=True, kw_only=True)
class Repair:
    """Something that an operator can do about a wait."""

    action: Action
    """A method of `Operations`, or for `run_relay` and `run_consumer`, of `Postroom`."""
    text: str
    message_id: str | None = None
    """The message to select, which may be the head of the key."""
    route: str | None = None
    consumer: str | None = None
    broker: str | None = None
    """The broker that has the dead letter."""
    database_of: str | None = None
    """The consumer in whose own database it must be done; None for the configured database."""
    store: str | None = None
    """The URL of that database, with `***` for passwords; None if its driver does not tell it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """One reason why a message has not arrived."""

    code: str
    """`dead`, `retry`, `behind`, `version_gap`, `scheduled`, `queued`, `running`, `paused`,
    `cancelled`, `no_relay`, `not_running` or `operator_pause`; later releases may add others."""
    route: str
    """The outbox route, or `inbox:NAME` for a consumer."""
    text: str
    until: datetime | None = None
    """When the next attempt is due."""
    head_id: str | None = None
    """The earlier message of its key that it waits behind."""
    repairs: tuple[Repair, ...] = ()
    """Alternatives, the safest first."""


def running_waits(evidence: Evidence) -> list[Wait]:
    """Return a wait for each running attempt."""
    waits = []
    for attempt in evidence.running:
        text = f"it has been {running_for(attempt, evidence.at)}"
        if attempt.cancelled_by is not None:
            text += f", and is being cancelled by {attempt.cancelled_by}"
        cancel = Repair(
            action="cancel",
            text="if it hangs, restart its worker, which runs it again in its turn; if it hangs "
            "again, and its key may continue without it, make it a dead letter, which can end the "
            "worker's process",
            message_id=evidence.id,
            consumer=attempt.consumer,
        )
        home = evidence.home(attempt.consumer) or evidence.sources.main
        route = inbox_route(attempt.consumer)
        waits.append(Wait(code="running", route=route, text=text, repairs=(_in(home, cancel),)))
    return waits


def pausing_waits(evidence: Evidence) -> Iterator[Wait]:
    """Yield a wait for each consumer that this message, or one of its key, keeps pausing."""
    key = None if evidence.message is None else evidence.message.key
    stored = {consumer_of(row.route) for _, row in evidence.rows if row.state is not State.SENT}
    for name in sorted({worker.consumer for worker in evidence.workers} - evidence.handled.keys()):
        for pausing in pausing_messages(evidence.workers_of(name)):
            is_own = pausing.message_id == evidence.id
            if not (is_own or (key is not None and pausing.key == key and name in stored)):
                continue
            subject = "it" if is_own else f"it waits behind {pausing.message_id}, which"
            cancel = Repair(
                action="cancel",
                text="if only that message fails, make it a dead letter",
                message_id=pausing.message_id,
                consumer=name,
            )
            yield Wait(
                code="paused" if is_own else "behind",
                route=inbox_route(name),
                text=f"{subject} has paused its consumer {pausing.pauses} times: {pausing.error}",
                head_id=None if is_own else pausing.message_id,
                repairs=(_in(evidence.home(name) or evidence.sources.main, cancel),),
            )


def is_extended(evidence: Evidence, row: Entry) -> bool:
    """Return whether the row was handed over, and its worker still keeps it from falling due."""
    is_gone = any(
        worker.name == running_in(row) and not worker.is_alive for worker in evidence.workers
    )
    is_due = row.due_at is None or row.due_at <= evidence.at
    return is_handed_over(row) and running_in(row) is not None and not is_gone and not is_due


async def row_waits(evidence: Evidence, database: Database, row: Entry) -> list[Wait]:
    """Return why this row waits; nothing if it is finished."""
    if row.state is State.SENT:
        return []
    head = await _head(database, row) if row.state in {State.READY, State.HELD} else None
    own = _wait_for_worker(evidence, row, head) or _own_wait(row, head)
    known = evidence.participants.get(database)
    postroom = evidence.sources.postroom
    stopped = [] if known is None else list(_process_waits(postroom, known.relays, row.route))
    if own.code == "running" or running_messages(evidence.workers_of(consumer_of(row.route))):
        # On SQLite, a handler's transaction keeps its process from renewing the lease.
        stopped = [wait for wait in stopped if wait.code != "not_running"]
    stopped += operator_pause(evidence, database, row.route)
    waits = stopped if stopped and own.code == "queued" else [own, *stopped]
    return [
        replace(wait, repairs=tuple(_in(database, one) for one in wait.repairs)) for wait in waits
    ]


def operator_pause(evidence: Evidence, database: Database | None, route: str) -> list[Wait]:
    """Return the wait for an operator's pause of the route, if there is one."""
    return [
        Wait(code="operator_pause", route=route, text=f"it is {paused_by(pause)}")
        for home, pause in evidence.pauses
        if home is database and pause.route == route
    ]


def not_running(consumer: str, route: str) -> Wait:
    """Return the wait for a consumer without a live process."""
    start = Repair(action="run_consumer", text="start it", consumer=consumer)
    return Wait(code="not_running", route=route, text="it is not running", repairs=(start,))


def paused_consumer(route: str) -> Wait:
    """Return the wait for a consumer that an outage has paused."""
    text = "it is paused by an outage, because a dependency is unavailable; see its log"
    return Wait(code="paused", route=route, text=text)


async def _head(database: Database, row: Entry) -> Entry | None:
    """Return the first earlier row of the key that is parked or waits for a retry."""
    if (key := row.message.key) is None:
        return None
    query = Query(states=[State.WAITING, State.DEAD], route=row.route, key=key)
    earlier = await newest(database.store, query, limit=ALL, before_seq=row.seq)
    blocking = (one for one in earlier if one.blocks)
    return min(blocking, key=lambda one: one.seq, default=None)


def _wait_for_worker(evidence: Evidence, row: Entry, head: Entry | None) -> Wait | None:
    """Return the wait of a row that no failure holds up, if the workers explain it."""
    route = row.route
    if is_extended(evidence, row):
        return Wait(code="running", route=route, text=f"it is running in {running_in(row)}")
    if row.state is State.WAITING and waits_without_failure(row):
        return Wait(code="queued", route=route, text="its attempt has not ended; it will run again")
    if row.state not in {State.READY, State.HELD} or (head and not waits_without_failure(head)):
        return None
    workers = evidence.workers_of(consumer_of(route))
    for attempt in running_messages(workers):
        if attempt.key is not None and attempt.key == row.message.key:
            cancel = _change("cancel", "if that message hangs, stop it", row)
            which = f"has been {running_for(attempt, evidence.at)}"
            return Wait(
                code="behind",
                route=route,
                text=f"it waits behind {attempt.message_id} of the same key, which {which}",
                head_id=attempt.message_id,
                repairs=(replace(cancel, message_id=attempt.message_id),),
            )
    if head is not None:
        text = f"it waits behind {head.message.id} of the same key, whose attempt has not ended"
        return Wait(code="behind", route=route, text=text, head_id=head.message.id)
    return _queued(row, workers)


def _queued(row: Entry, workers: Sequence[Worker]) -> Wait | None:
    alive = [worker for worker in workers if worker.is_alive]
    lost = [
        worker
        for worker in workers
        for attempt in worker.running
        if worker.state == "lost" and attempt.message_id == row.message.id
    ]
    if any(fingerprint(row.message.id) in worker.awaiting_turn for worker in alive):
        text = f"it cannot start, because {AWAITS_TURN}"
    elif lost:
        silence = f"which has sent no heartbeat since {_time(lost[0].seen_at)}"
        text = f"it was running in {lost[0].name}, {silence}; it will run again"
    elif alive and all(len(worker.running) >= worker.concurrency for worker in alive):
        text = "it is queued, and long attempts occupy all workers"
    elif alive:
        text = "it is queued, or has started in the last few seconds"
    else:
        return None
    return Wait(code="queued", route=row.route, text=text)


def _own_wait(row: Entry, head: Entry | None) -> Wait:
    route, due, error = row.route, row.due_at, first_line(row.error)
    if head is not None:
        return _behind(route, head)
    match row.state:
        case State.DEAD:
            is_parked = row.blocks and row.message.key is not None
            parks = " and parked, so its key is blocked" if is_parked else ""
            advice = "fix the cause, then replay it"
            if row.wait_reason == "cancelled":
                advice = "replay it only if it should run after all"
            if queued_hook_id(row):
                advice = "check what its on_failure hook has done before you replay it"
            replay = _change("replay_dead", advice, row)
            repairs = () if row.wait_reason == "expired" else (replay,)
            text = f"it is dead{parks}: {error}"
            return Wait(code="dead", route=route, text=text, repairs=repairs)
        case State.WAITING if row.wait_reason == "version":
            return Wait(code="version_gap", route=route, text=error, until=due)
        case State.WAITING:
            retry = _change("retry_waiting", "retry it now", row)
            text = f"it is retried at {_time(due)}: {error}"
            return Wait(code="retry", route=route, text=text, until=due, repairs=(retry,))
        case State.SCHEDULED:
            text = f"it is scheduled for {_time(due)}"
            return Wait(code="scheduled", route=route, text=text, until=due)
        case _:
            return Wait(code="queued", route=route, text="it is queued, and its key is not blocked")


def _behind(route: str, head: Entry) -> Wait:
    repairs: tuple[Repair, ...]
    if head.state is State.DEAD:
        which = "is dead"
        repairs = (
            _change("replay_dead", "fix the cause, then replay that message", head),
            _change("release", "or let the key continue without it, out of order", head),
        )
    else:
        which = f"is retried at {_time(head.due_at)}"
        repairs = (_change("retry_waiting", "retry that message now", head),)
    text = f"it waits behind {head.message.id} of the same key, which {which}"
    return Wait(
        code="behind",
        route=route,
        text=f"{text}: {first_line(head.error)}",
        until=head.due_at,
        head_id=head.message.id,
        repairs=repairs,
    )


def _process_waits(postroom: Postroom, relays: Sequence[RelayStatus], route: str) -> Iterator[Wait]:
    serving = live_relays(relays, route)
    if any(route not in one.paused_routes for one in serving):
        return
    if (consumer := consumer_of(route)) is not None:
        yield paused_consumer(route) if serving else not_running(consumer, route)
    elif serving:
        text = "the route is paused by an outage of its broker, and resumes by itself"
        check = Repair(action="status", text="see the broker's error")
        yield Wait(code="paused", route=route, text=text, repairs=(check,))
    else:
        known = postroom.routes.named(route) is not None
        fix = "start one" if known else "add the route to the settings, then start one"
        start = Repair(action="run_relay", text=fix)
        yield Wait(code="no_relay", route=route, text="no live relay serves it", repairs=(start,))


def _change(action: Action, text: str, row: Entry) -> Repair:
    consumer = consumer_of(row.route)
    route = row.route if consumer is None else None
    return Repair(
        action=action, text=text, message_id=row.message.id, route=route, consumer=consumer
    )


def _in(database: Database, repair: Repair) -> Repair:
    # A consumer opens its own store.
    if database.owner is None or repair.action == "run_consumer":
        return repair
    return replace(repair, database_of=database.owner, store=database.url)


def _time(moment: datetime | None) -> str:
    return "an unknown time" if moment is None else f"{moment.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}"
