"""Read the records of periodic tasks, and report those that do not run."""

from collections.abc import Iterable, Iterator, Sequence

from postroom._internal import optional
from postroom._internal.clock import span
from postroom.abilities.tasks import ScheduleRecord
from postroom.consumer import Consumer
from postroom.errors import SchemaMismatch
from postroom.operations.status.model import Status
from postroom.operations.status.problems import ProblemCode, StatusFinding, StatusNotice
from postroom.store import Store


async def read_schedules(
    store: Store, consumers: Iterable[Consumer]
) -> tuple[Sequence[ScheduleRecord], list[StatusFinding]]:
    """Return the records; without their table, a problem for each consumer that needs it."""
    try:
        return tuple(await optional.schedules(store)), []
    except SchemaMismatch as error:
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


def late_ticks(status: Status) -> Iterator[StatusFinding]:
    """Yield a problem for each periodic task whose next tick is late."""
    for schedule in status.schedules:
        if schedule.next_tick is not None and status.is_late(schedule):
            yield StatusFinding(
                code=ProblemCode.TICK_LATE,
                about=f"periodic task {schedule.name}",
                problem=f"its tick is {span(status.at - schedule.next_tick)} late",
                fix=f"run its consumer {schedule.consumer}",
                command=("run",),
                consumer=schedule.consumer,
                task=schedule.name,
            )
