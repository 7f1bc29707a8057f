"""Read the records of periodic tasks, and report those that do not run.

A tick is not late while it waits for an earlier run that is on its first attempt and within its
`timeout` or `time_limit`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Literal

from postroom._internal import shell
from postroom._internal.clock import span
from postroom.consumer import Consumer
from postroom.consumer.scheduler import unfinished_tick
from postroom.consumer.shared_schedules import FIX, describe, modules_of, other_service
from postroom.errors import SettingsError, StoreError, StoreUnavailable
from postroom.message import Entry, State
from postroom.operations.notices import Notice, paused_by
from postroom.operations.running import running_messages
from postroom.operations.status.attempts import is_within_own_limit
from postroom.operations.status.model import ConsumerStatus, PeriodicStatus, Status
from postroom.operations.status.problems import ProblemCode, StatusFinding, StatusNotice
from postroom.policies.route import local_type
from postroom.policies.schedule import Schedule
from postroom.store import Pause, Query, Store, inbox_route, periodic_route
from postroom.store.tasks import ScheduleRecord, is_replayed, tick_time
from postroom.store.waits import running_in
from postroom.store.workers import Worker

_CAUSES = {
    "running": "because an earlier run has not ended",
    "failing": "because an earlier run keeps failing",
    "waiting": "although it is stored: its consumer is paused, stopped or behind, "
    "or its key is blocked",
}


async def read_schedules(
    store: Store, consumers: Iterable[Consumer]
) -> tuple[Sequence[ScheduleRecord], list[StatusFinding]]:
    """Return the records; without their grant, a problem for each consumer that needs it."""
    try:
        return tuple(await store.schedules()), []
    except StoreUnavailable:
        raise
    except StoreError as error:
        problem = f"its periodic tasks do not run: {error.reason}"
        return (), [
            StatusFinding(
                code=ProblemCode.SCHEDULE_UNRECORDED,
                about=f"consumer {consumer.name}",
                problem=problem,
                consumer=consumer.name,
            )
            for consumer in consumers
            if periodic_tasks(consumer)
        ]


async def read_runs(
    store: Store,
    records: Iterable[ScheduleRecord],
    inboxes: Iterable[ConsumerStatus],
    pauses: Mapping[str, Pause],
    workers: Sequence[Worker],
) -> dict[tuple[str, str], PeriodicStatus]:
    """Return what has become of each task's ticks, by consumer and name."""
    by_name = {inbox.name: inbox for inbox in inboxes}
    attempts = {(attempt.type, attempt.key): attempt for attempt in running_messages(workers)}
    statuses = {}
    for record in records:
        pause = pauses.get(periodic_route(record.consumer, record.name))
        runs = replace(_last_run(record, workers), operator_pause=pause)
        last_row = await unfinished_tick(store, record)
        if last_row is not None:
            head = await _oldest_call(store, record, last_row)
            activity = _activity(head, by_name.get(record.consumer))
            # A replayed tick is as old as its first put, but was not due in the meantime.
            is_due = activity == "waiting" and not is_replayed(head.message)
            due_since = head.created_at if is_due else _tick_after(record, head)
            runs = replace(runs, activity=activity, due_since=due_since)
        # A triggered run is no tick, but has the same key.
        if attempt := attempts.get((local_type(record.consumer, record.name), record.name)):
            runs = replace(runs, activity="running")
            if attempt.attempt == 1 and is_within_own_limit(attempt, await store.now()):
                runs = replace(runs, due_since=None)
        statuses[record.consumer, record.name] = runs
    return statuses


def _last_run(record: ScheduleRecord, workers: Sequence[Worker]) -> PeriodicStatus:
    kind = local_type(record.consumer, record.name)
    endings: list[tuple[datetime, Literal["succeeded", "failed", "cancelled"]]] = []
    for worker in workers:
        for stats in worker.handlers:
            if stats.type == kind and stats.last_success_at is not None:
                endings.append((stats.last_success_at, "succeeded"))
            if stats.type == kind and stats.last_failure_at is not None:
                endings.append((stats.last_failure_at, "failed"))
        endings += [
            (attempt.finished_at, "cancelled")
            for attempt in worker.finished
            if attempt.type == kind and attempt.outcome == "cancelled"
        ]
    if not endings:
        return PeriodicStatus()
    ended_at, result = max(endings)
    return PeriodicStatus(last_run_at=ended_at, last_result=result)


async def _oldest_call(store: Store, record: ScheduleRecord, last_row: Entry) -> Entry:
    """Return the first unfinished row of the task's key."""
    rows = [last_row]
    states = (State.READY, State.WAITING, State.HELD)
    query = Query(states=states, route=inbox_route(record.consumer))
    # This has an index, whereas `find` would read the backlog. The first row may be a dead letter.
    queued = await store.queued_after(replace(last_row, seq=0), limit=2)
    if ids := [row.message_id for row in queued if row.seq < last_row.seq]:
        rows += await store.find(replace(query, ids=ids), limit=len(ids))
    return min(rows, key=lambda row: row.seq)


def _activity(
    head: Entry, inbox: ConsumerStatus | None
) -> Literal["running", "failing", "waiting"]:
    attempts = () if inbox is None else inbox.attempts
    if running_in(head) or any(attempt.message_id == head.message.id for attempt in attempts):
        return "running"
    return "failing" if head.attempts else "waiting"


def _tick_after(record: ScheduleRecord, head: Entry) -> datetime | None:
    """Return the first tick that the row keeps from starting."""
    since = tick_time(head.message) or head.created_at
    try:
        schedule = Schedule.stored(record.expression, record.timezone)
    except SettingsError:  # this process lacks the time zone
        return None
    return since and schedule.next_after(since)


def periodic_tasks(consumer: Consumer) -> set[str]:
    """Return the names of the periodic tasks that the consumer declares."""
    return {task.name for task in consumer.handlers.tasks.values() if task.schedule}


def unrecorded_schedules(status: Status, running: Iterable[Consumer]) -> Iterator[StatusNotice]:
    """Warn of the tasks of running consumers that have no record, and so can never be late."""
    code = ProblemCode.SCHEDULE_UNRECORDED
    without_table = {finding.consumer for finding in status.findings if finding.code == code}
    for consumer in running:
        recorded = {record.name for record in status.schedules if record.consumer == consumer.name}
        unrecorded = sorted(periodic_tasks(consumer) - recorded)
        if unrecorded and consumer.name not in without_table:
            message = (
                f"consumer {consumer.name}: no worker has recorded the schedule of "
                f"{', '.join(unrecorded)}; its workers have older code, or see their log"
            )
            yield StatusNotice(code=code, message=message, consumer=consumer.name)


def shared_schedule_notices(status: Status) -> Iterator[Notice]:
    """Warn of each periodic task that two services seem to declare."""
    workers = [worker for inbox in status.consumers for worker in inbox.workers if worker.is_alive]
    for record in status.schedules:
        kind = local_type(record.consumer, record.name)
        own = next((modules for modules in map(modules_of, workers) if kind in modules), None)
        other = own and other_service(kind, own, record.consumer, workers)
        if other and record.next_tick is not None:
            message = f"consumer {record.consumer}: {describe(record.name, other)}; {FIX}"
            yield Notice(code="schedule_shared", message=message)


def schedule_findings(status: Status) -> Iterator[StatusFinding]:
    """Yield a problem for each periodic task that is late, and a warning for each paused one."""
    for schedule in status.schedules:
        finding = partial(
            StatusFinding,
            about=f"periodic task {schedule.name}",
            consumer=schedule.consumer,
            task=schedule.name,
        )
        runs = status.runs_of(schedule)
        if runs.operator_pause is not None and schedule.next_tick is not None:
            yield finding(
                code=ProblemCode.OPERATOR_PAUSED,
                problem=paused_by(runs.operator_pause),
                command=("resume", schedule.consumer, "--task", shell.quote(schedule.name)),
                severity="warning",
            )
        if not status.is_late(schedule):
            continue
        problem = f"its tick is {span(status.lateness(schedule))} late"
        if runs.activity is None:
            fix = f"run its consumer {schedule.consumer}"
            yield finding(code=ProblemCode.TICK_LATE, problem=problem, fix=fix, command=("run",))
        else:
            yield finding(
                code=ProblemCode.TICK_LATE,
                problem=f"{problem}, {_CAUSES[runs.activity]}",
                command=("find", "--key", shell.quote(schedule.name)),
            )
