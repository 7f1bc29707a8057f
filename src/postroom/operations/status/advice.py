"""Say what would speed up a consumer that is behind, from its backlog and its heartbeats."""

from collections import Counter
from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta

from postroom.message import State
from postroom.operations.groups import consumer_of_group
from postroom.operations.notices import Notice
from postroom.operations.sources import Sources
from postroom.operations.status.attempts import SET_CONCURRENCY
from postroom.operations.status.model import ConsumerStatus, Status
from postroom.store.workers import Bottleneck, Worker

CODE = "backlog_advice"
_BEHIND_SECONDS = 5
"""A backlog that takes less time at the current rate gets no advice."""
_IDLE_AFTER = timedelta(seconds=5)
_PARTITIONED = frozenset({"amqp", "kafka", "nats", "redis"})
_ADVICE: Mapping[Bottleneck, str] = {
    "transactions": "Most of its time goes to one transaction per message: set `batch=100`, if its "
    "handlers may share a transaction. If different keys update the same rows, leave out "
    "`concurrency`, or the batches deadlock",
    "deadlocks": "Its batches deadlock or conflict, because they update the same rows: run one at "
    "a time, in one process without `concurrency`, or remove `batch`",
    "concurrency": "Its handlers mostly wait, and no more may start: raise `concurrency` from "
    "{concurrency} to {raised}, unless they wait for a lock or an overloaded server. Handlers with "
    "a transaction need a pool of that size",
    "connections": "Its messages mostly wait for a database connection: give it a pool of at least "
    "{concurrency} open connections",
    "event_loop": "Its event loop is often blocked: make a handler that calls a blocking client a "
    "plain `def`, or use an async client. If none does, give the process more CPU",
    "key": "Many of its messages have the same key, and a key runs one at a time: put fewer "
    "messages on one key, with a finer key or with none",
    "cpu": "Its process uses a whole core: add processes on free cores or on another machine",
    "write_lock": "SQLite runs one transaction at a time: move slow work to a handler with "
    "`transaction=False`, or use a database server",
}


def backlog_advice(status: Status, sources: Sources) -> Iterator[Notice]:
    """Yield one note for each consumer that is saturated and has a backlog."""
    for inbox in status.consumers:
        if not (inbox.paused or inbox.operator_pause) and (text := _advice(inbox, status, sources)):
            yield Notice(code=CODE, message=text, level="note")


def _advice(inbox: ConsumerStatus, status: Status, sources: Sources) -> str | None:
    workers = [worker for worker in inbox.workers if worker.state == "running"]
    # A later release may report other bottlenecks.
    bottlenecks = Counter(worker.bottleneck for worker in workers if worker.bottleneck in _ADVICE)
    bottleneck = max(bottlenecks, key=bottlenecks.__getitem__, default=None)
    if bottleneck is None:
        return None
    queued, partitioned = _queued(inbox.name, status, sources)
    waiting = queued + inbox.counts[State.READY]
    if bottleneck == "key" and not (inbox.counts[State.WAITING] or inbox.counts[State.DEAD]):
        waiting += inbox.counts[State.HELD]  # behind a slow attempt, not a failed one
    rate = sum(worker.rate for worker in workers)
    if waiting <= max(rate * _BEHIND_SECONDS, 2 * sum(worker.concurrency for worker in workers)):
        return None

    concurrency = min(worker.concurrency for worker in workers if worker.bottleneck == bottleneck)
    advice = _ADVICE[bottleneck].format(concurrency=concurrency, raised=4 * concurrency)
    if bottleneck == "concurrency" and concurrency == 1:
        advice = f"Its handlers mostly wait, and run one at a time: {SET_CONCURRENCY}"
    if 2 * partitioned > waiting and bottleneck not in ("key", "write_lock"):
        if idle := sum(_is_idle(worker, status.at) for worker in workers):
            standbys = (
                f"The backlog reaches only {len(workers) - idle} of its {len(workers)} processes: "
                f"give it more partitions, which spread new messages"
            )
            advice = standbys if bottleneck == "cpu" else f"{standbys}. {advice}"
        elif bottleneck == "cpu":
            advice += ", and give it at least as many partitions"
    speed = f", and it handles {float(f'{rate:.2g}'):,g} a second" if rate else ""
    return (
        f"consumer {inbox.name} is behind: {waiting:,} messages wait{speed}. {advice}. "
        "See docs/explain/performance.md#tuning"
    )


def _queued(name: str, status: Status, sources: Sources) -> tuple[int, int]:
    """Return the consumer's backlog in all brokers, and the part that partitions can spread."""
    postroom = sources.postroom
    by_driver = Counter[str]()
    for broker in status.brokers:
        for queue in broker.queues or ():
            if consumer_of_group(postroom.name, queue.group) == name:
                by_driver[postroom.brokers[broker.name].name] += queue.ready
    has_foreign_queue = any(
        consumer.name == name and consumer.source.queue for consumer in sources.consumers
    )
    partitioned = 0 if has_foreign_queue else sum(by_driver[driver] for driver in _PARTITIONED)
    return by_driver.total(), partitioned


def _is_idle(worker: Worker, now: datetime) -> bool:
    """Return whether the process has had time to get messages, and has none."""
    if worker.running or worker.bottleneck:
        return False
    if not worker.finished:
        return now - worker.started_at > _IDLE_AFTER
    return now - worker.finished[-1].finished_at > 2 * _IDLE_AFTER  # its heartbeat may be that old
