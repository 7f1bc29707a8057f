"""The counts of a status, each with whether everything that it covers could be read."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from postroom.message import State
from postroom.operations import ConsumerStatus, Status
from postroom.operations.groups import consumer_of_group, queue_size
from postroom.operations.status.history import sample_of
from postroom.operations.status.model import Overview
from postroom.web.rendering import number


@dataclass(frozen=True, slots=True)
class Figure:
    """A count; only a lower bound unless it is `complete`."""

    value: int
    complete: bool

    def __str__(self) -> str:
        """Return a text such as `12`, `≥ 12` or `unknown`."""
        if self.complete:
            return number(self.value)
        return f"≥ {number(self.value)}" if self.value else "unknown"


def figures_of(status: Status | Overview) -> Mapping[str, Figure]:
    """Return the counts of a `Sample`, and `backlog` and `scheduled`."""
    parts = [status] if isinstance(status, Status) else [status.shared, *status.outboxes.values()]
    readable = [part for part in parts if isinstance(part, Status)]
    sample = sample_of(status)
    figures = {name: Figure(sample.counts[name], read) for name, read in sample.complete.items()}
    stages = [figures[stage] for stage in ("unsent", "queued", "stored")]
    scheduled = sum(route.counts[State.SCHEDULED] for part in readable for route in part.routes)
    scheduled += sum(inbox.counts[State.SCHEDULED] for part in readable for inbox in part.consumers)
    return figures | {
        "backlog": Figure(
            sum(stage.value for stage in stages), all(stage.complete for stage in stages)
        ),
        "scheduled": Figure(scheduled, sample.complete["stored"]),
    }


def consumer_rows(
    status: Status, outbox: str | None
) -> Iterator[tuple[ConsumerStatus, Figure, Figure]]:
    """Yield each consumer, its backlog in the brokers, and its dead letters in both places."""
    all_queues = [queue for broker in status.brokers for queue in broker.queues or ()]
    all_listed = all(broker.queues is not None for broker in status.brokers)
    any_unread = any(broker.error or broker.unlisted for broker in status.brokers)
    for consumer in status.consumers:
        name = consumer.name
        queues = [queue for queue in all_queues if consumer_of_group(outbox, queue.group) == name]
        queued = sum(map(queue_size, queues))
        dead = consumer.counts[State.DEAD] + sum(queue.dead for queue in queues)
        running = consumer.running or max((queue.consumers or 0 for queue in queues), default=0)
        running = running or len({attempt.worker for attempt in consumer.attempts})
        times = [consumer.oldest_at, *(queue.oldest_at for queue in queues)]
        oldest_at = min(filter(None, times), default=None)
        counts = {**consumer.counts, State.READY: consumer.counts[State.READY] - consumer.started}
        yield (
            replace(consumer, running=running, oldest_at=oldest_at, counts=counts),
            Figure(queued, all_listed or bool(queues)),
            Figure(dead, bool(queues) or not any_unread),
        )
