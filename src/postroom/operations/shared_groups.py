"""Find the groups that another database's consumer of the same name also reads.

On RabbitMQ, standby subscribers are visible only with `?management=`, and a group without
partitions counts none. SQS, Service Bus and NATS with `ordered=False` report no subscribers.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from datetime import timedelta

from postroom.broker import HasBacklog, QueueStatus
from postroom.checks.finding import Finding
from postroom.errors import BrokerError, StoreError
from postroom.operations.groups import consumer_of_group
from postroom.operations.notices import counted
from postroom.operations.sources import Sources
from postroom.store.workers import Worker

_LINGERS = {"stopped": timedelta(seconds=30), "lost": timedelta(minutes=5)}
"""For how long after its last heartbeat a broker may still count a worker."""


async def shared_groups(
    sources: Sources, broker: str, queues: Sequence[QueueStatus], *, probe: bool
) -> AsyncIterator[Finding]:
    """Yield a warning for each group that has more subscribers than its database has workers."""
    driver = sources.postroom.brokers[broker]
    for group in sorted({queue.group for queue in queues if queue.group}):
        given = sources.receiver(broker, group)
        if given is not None and (given.source.queue or given.source.group):
            continue  # its owner may run other programs on it
        with suppress(BrokerError, StoreError):  # other checks report these
            subscribers = max(queue.consumers or 0 for queue in queues if queue.group == group)
            # Kafka's client can abort the process at this request, so the console must not make it.
            if probe and given is not None and isinstance(driver, HasBacklog):
                subscribers = max(subscribers, await driver.count_members(group))
            name = consumer_of_group(sources.postroom.name, group)
            workers = await _workers(sources, name) if subscribers else None
            if workers is not None and subscribers > len(workers):
                yield Finding(
                    about=f"group {group}",
                    problem=f"it has {counted(subscribers, 'subscriber')}, but its database knows "
                    f"{counted(len(workers), 'worker')}; if another service has a consumer of this "
                    "name, each gets only a part of the messages",
                    fix="unless a worker has just reconnected, rename one of the consumers; see "
                    "docs/guides/changing.md#two-services-with-one-consumer-name",
                    severity="warning",
                )


async def _workers(sources: Sources, name: str) -> list[Worker] | None:
    """Return the consumer's workers that may be subscribed; None if its database cannot tell."""
    home = sources.inbox(name)
    if home.down:
        return None
    workers = [worker for worker in await home.store.workers() if worker.consumer == name]
    if not any(worker.is_alive for worker in workers) and name not in sources.homes:
        return None  # it may be another service's consumer
    now = await home.store.now()
    # On SQLite, a long attempt keeps its worker from recording heartbeats.
    return [
        worker
        for worker in workers
        if worker.is_alive or worker.running or now - worker.seen_at < _LINGERS[worker.state]
    ]
