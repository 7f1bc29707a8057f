"""Find a periodic task by its name, run it now, and forget the ticks of its pause."""

from dataclasses import replace
from datetime import datetime

from postroom._internal.arguments import check_arguments
from postroom._internal.user_input import suggestion
from postroom.consumer.scheduler import pause_of
from postroom.errors import InvalidOperation, SettingsError, StoreError, StoreUnavailable
from postroom.message import Message
from postroom.operations.changes.execute import checked_actor
from postroom.operations.notices import Notice
from postroom.operations.sources import Database, Sources
from postroom.policies.route import local_type
from postroom.policies.schedule import Schedule
from postroom.store import Kept, Pause, Query, inbox_route
from postroom.store.tasks import TICK, ScheduleRecord
from postroom.stores.actions import audit_detail

_GRANT = "grant update on postroom_schedule"


async def find_schedule(
    sources: Sources, task: str, consumer: str | None
) -> tuple[Database, ScheduleRecord]:
    """Return the only periodic task of this name; raises InvalidOperation."""
    by_database = await sources.each(lambda database: database.store.schedules())
    known = {
        (record.consumer, record.name): (database, record)
        for database, records in by_database.items()
        for record in records
        if consumer in {None, record.consumer}
        if sources.homes.get(record.consumer, database) is database
    }
    owners = sorted(owner for owner, name in known if name == task)
    if len(owners) == 1:
        return known[owners[0], task]
    if owners:
        problem = f"the consumers {', '.join(owners)} each have a periodic task {task}"
        raise InvalidOperation(problem, fix="name the consumer too")
    if outages := [note.message for note in sources.notices if note.code == "store_unreachable"]:
        raise StoreUnavailable("; ".join(outages))
    for declared in sources.consumers:
        if any(
            rules.name == task and not rules.schedule for rules in declared.handlers.tasks.values()
        ):
            fix = f"defer it from Python, or pause its consumer {declared.name}"
            raise InvalidOperation(f"task {task} is not periodic", fix=fix)
    problem = f"no worker has recorded a periodic task {task!r:.80}"
    if known:
        problem += f" ({suggestion(task, sorted({name for _, name in known}))})"
    raise InvalidOperation(problem, fix="start a worker that declares it, or name its consumer")


async def trigger(sources: Sources, task: str, *, consumer: str | None, actor: str) -> Message:
    """Store one run of the task, whose `at` is the current time."""
    check_arguments(trigger, InvalidOperation, task=task, consumer=consumer)
    actor = checked_actor(actor)
    while True:
        database, record = await find_schedule(sources, task, consumer)
        if record.next_tick is None:
            problem = f"periodic task {task} is no longer declared"
            raise InvalidOperation(problem, fix="start a worker that declares it")
        now = await database.store.now()
        await _refuse_before_due_tick(database, record, now)
        kind = local_type(record.consumer, record.name)
        headers = {TICK: now.isoformat()}
        message = Message(type=kind, topic=kind, key=record.name, payload=b"{}", headers=headers)
        if await database.store.advance_schedule(record, [Kept(record.consumer, message)], ()):
            break
    detail = audit_detail(Query(route=inbox_route(record.consumer), type=kind, ids=[message.id]))
    desk = sources.desk(database, actor)
    await desk.record("trigger", detail=detail, count=1)
    return message


async def _refuse_before_due_tick(
    database: Database, record: ScheduleRecord, now: datetime
) -> None:
    """A tick that is not queued yet would follow the run, with an earlier `at`."""
    try:
        schedule = Schedule.stored(record.expression, record.timezone)
        tick = schedule.next_after(record.covered_until)
    except SettingsError:  # this machine lacks the time zone
        tick = record.next_tick
    if tick is None or tick > now:
        return
    pause = await pause_of(database.store, record.consumer, record.name)
    if pause is None or tick <= pause.since:
        raise InvalidOperation(
            f"{record.name} is already due: its tick of {tick.isoformat()} waits for a worker "
            "or for the previous run, and must come first",
            fix="see `postroom status`, and try again once a worker has taken that tick",
        )


async def cover_pause(
    sources: Sources, task: str, consumer: str | None, pause: Pause
) -> list[Notice]:
    """Cover the ticks up to now, as the workers do during a pause; none may have been running."""
    while True:
        database, record = await find_schedule(sources, task, consumer)
        now = await database.store.now()
        try:
            schedule = Schedule.stored(record.expression, record.timezone)
            if not any(schedule.due(record.covered_until, now, "all")):
                return []
            earlier = schedule.due(record.covered_until, pause.since, "all").to_put
            covered_until = max(earlier, default=now)
            next_tick = record.next_tick and schedule.next_after(covered_until)
            record = replace(record, covered_until=covered_until, next_tick=next_tick)
            if await database.store.advance_schedule(record, (), earlier) and not earlier:
                return []
        except StoreUnavailable:
            raise
        except (StoreError, SettingsError) as error:
            text = f"the ticks of the pause that no worker has seen count as missed: {error.reason}"
            if isinstance(error, StoreError):
                text += f"; {_GRANT}"
            return [Notice(code="ticks_not_covered", message=text)]
