"""What the workers are running, by their last heartbeats."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import datetime

from postroom._internal.clock import span
from postroom.consumer.failure_hooks import hook_type_of
from postroom.operations.sources import Database, Sources
from postroom.store.workers import PausingMessage, RunningAttempt, Worker, fingerprint

AWAITS_TURN = (
    "a message that was running during repeated crashes runs alone, after the other such messages "
    "of its process have ended"
)
_REPEATED_PAUSES = 3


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


def pausing_messages(workers: Sequence[Worker]) -> list[PausingMessage]:
    """Return the messages that keep pausing these workers of one consumer, oldest first."""
    ended = {
        attempt.fingerprint: attempt.finished_at
        for worker in workers
        for attempt in worker.finished
        if attempt.outcome != "interrupted"
    }
    reports = [message for worker in workers if worker.is_alive for message in worker.pausing]
    by_id: dict[str, PausingMessage] = {}
    for message in sorted(reports, key=lambda message: message.last_at):
        earlier = by_id.get(message.message_id, replace(message, pauses=0))
        first_at = min(earlier.first_at, message.first_at)
        pauses = earlier.pauses + message.pauses
        others_succeed = earlier.others_succeed or message.others_succeed
        by_id[message.message_id] = replace(
            message, pauses=pauses, first_at=first_at, others_succeed=others_succeed
        )
    repeated = [
        message
        for message in by_id.values()
        if message.pauses >= _REPEATED_PAUSES
        if ended.get(fingerprint(message.message_id), message.last_at) <= message.last_at
    ]
    return sorted(repeated, key=lambda message: message.first_at)


async def read_workers(sources: Sources) -> list[tuple[Database, Worker]]:
    """Return the workers of all databases, each once."""
    records = await sources.optional("the workers", lambda store: store.workers())
    # Two URLs may lead to one database.
    unique: dict[tuple[str, str], tuple[Database, Worker]] = {}
    for database, worker in records:
        unique.setdefault((worker.consumer, worker.name), (database, worker))
    return list(unique.values())


async def read_running(sources: Sources) -> list[RunningMessage]:
    """Return the running attempts of all databases, oldest first."""
    return running_messages(worker for _, worker in await read_workers(sources))


def cancel_effects(attempt: RunningMessage, workers: Iterable[Worker]) -> str:
    """Return what an operator must know before cancelling the attempt."""
    types = {stats.type for worker in workers for stats in worker.handlers}
    text = (
        "The handler is interrupted, and its message becomes a dead letter. Its transaction is "
        "rolled back; other effects stay. A handler that does not stop is ended with its process."
    )
    if hook_type_of(attempt.type) in types:
        text += f" Then the on_failure hook of {attempt.handler} runs, as after a final failure."
    if attempt.key is not None:
        text += " Later messages of its key continue."
    return text


def running_for(attempt: RunningMessage, now: datetime) -> str:
    """Return `running for 2m in pid 412 on web-1`."""
    return f"running for {span(now - attempt.started_at)} in {attempt.process}"
