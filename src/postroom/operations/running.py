"""What the workers are running, by their last heartbeats."""

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from datetime import datetime

from postroom._internal.clock import span
from postroom._internal.optional import Abilities
from postroom.abilities.workers import RunningAttempt, Worker, running_in
from postroom.consumer.stored.handovers import INTERRUPTED
from postroom.consumer.stored.messages import STILL_RUNNING
from postroom.message import Entry
from postroom.operations.sources import Database, Sources
from postroom.store import IDENTIFIED_AGAIN


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningMessage(RunningAttempt):
    """A running attempt, with the process that runs it."""

    consumer: str
    worker: str
    """The name of its `Worker`."""
    host: str
    pid: int

    @property
    def process(self) -> str:
        """The process, as in `pid 412 on web-1`."""
        return f"pid {self.pid} on {self.host}"


def running_messages(workers: Iterable[Worker]) -> list[RunningMessage]:
    """Return the attempts of the live workers, oldest first."""
    attempts = [
        RunningMessage(
            **asdict(attempt),
            consumer=worker.consumer,
            worker=worker.name,
            host=worker.host,
            pid=worker.pid,
        )
        for worker in workers
        if worker.is_alive
        for attempt in worker.running
    ]
    return sorted(attempts, key=lambda attempt: attempt.started_at)


async def read_workers(sources: Sources) -> list[tuple[Database, Worker]]:
    """Return the workers of all databases, each once."""
    records = await sources.optional("the workers", Abilities.workers)
    # Two URLs may lead to one database.
    unique: dict[tuple[str, str], tuple[Database, Worker]] = {}
    for database, worker in records:
        unique.setdefault((worker.consumer, worker.name), (database, worker))
    return list(unique.values())


async def read_running(sources: Sources) -> list[RunningMessage]:
    """Return the running attempts of all databases, oldest first."""
    return running_messages(worker for _, worker in await read_workers(sources))


def running_for(attempt: RunningMessage, now: datetime) -> str:
    """Return `running for 2m in pid 412 on web-1`."""
    return f"running for {span(now - attempt.started_at)} in {attempt.process}"


def waits_without_failure(row: Entry) -> bool:
    """Return whether the row's error only says that its handler runs, or is about to."""
    reasons = {STILL_RUNNING.error, INTERRUPTED.error, IDENTIFIED_AGAIN}
    return running_in(row) is not None or row.error in reasons
