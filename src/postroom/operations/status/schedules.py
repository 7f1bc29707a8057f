"""Read the records of periodic tasks, and report those that do not run."""

from collections.abc import Iterable, Iterator, Sequence

from postroom._internal import optional
from postroom._internal.clock import span
from postroom.abilities.tasks import ScheduleRecord
from postroom.checks.finding import Finding
from postroom.consumer import Consumer
from postroom.errors import SchemaMismatch
from postroom.operations.status.model import Status
from postroom.store import Store


async def read_schedules(
    store: Store, consumers: Iterable[Consumer]
) -> tuple[Sequence[ScheduleRecord], list[Finding]]:
    """Return the records; without their table, a problem for each consumer that needs it."""
    try:
        return tuple(await optional.schedules(store)), []
    except SchemaMismatch as error:
        problem = f"its periodic tasks do not run: {error.reason}"
        return (), [
            Finding(about=f"consumer {consumer.name}", problem=problem)
            for consumer in consumers
            if any(task.schedule for task in consumer.handlers.tasks.values())
        ]


def late_ticks(status: Status) -> Iterator[Finding]:
    """Yield a problem for each periodic task whose next tick is late."""
    for schedule in status.schedules:
        if schedule.next_tick is not None and status.is_late(schedule):
            yield Finding(
                about=f"periodic task {schedule.name}",
                problem=f"its tick is {span(status.at - schedule.next_tick)} late",
                fix=f"run its consumer {schedule.consumer}",
                command=("run",),
            )
