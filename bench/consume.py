"""A broker's backlog becomes ORM rows: Postroom against FastStream with a hand-written inbox."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from bench.apps.workload import Workload
from bench.drain import Comparison, Figures, check_effects, race, timed_drain
from bench.report import Result
from bench.service import Service, new_topic, postroom, publish_backlog, python
from bench.testbed import Bench

_BATCH = Workload(batch=100, messages=16_000)
CONSUMERS = {
    "Postroom": Workload(),
    "Postroom default": Workload(is_default=True, concurrency=1, messages=1_200),
    "Postroom batch=100": _BATCH,
    "Postroom sync": Workload(stack="sync"),
    "Postroom sync batch=100": replace(_BATCH, stack="sync"),
    "Postroom Django": Workload(stack="django"),
    "Postroom Django batch=100": replace(_BATCH, stack="django", messages=8_000),
    "Postroom Django on_batch": replace(_BATCH, stack="django", is_bulk=True),
    "FastStream one at a time": Workload(stack="faststream", concurrency=1, messages=1_200),
    "FastStream unordered": Workload(stack="faststream"),
    "FastStream per partition": Workload(stack="faststream", concurrency=4, messages=1_500),
    "FastStream batches": replace(_BATCH, stack="faststream", concurrency=1),
    "baseline": Workload(is_baseline=True),
    "baseline batch=100": replace(_BATCH, is_baseline=True),
}
_COMPARISONS = (
    ("RabbitMQ", "Postroom default", "FastStream one at a time", 1),
    ("RabbitMQ", "Postroom", "FastStream one at a time", None),
    ("RabbitMQ", "Postroom", "FastStream unordered", 1),
    ("RabbitMQ", "Postroom", "baseline", 1),
    ("RabbitMQ", "Postroom batch=100", "FastStream unordered", 8),
    ("RabbitMQ", "Postroom batch=100", "baseline batch=100", 1),
    ("RabbitMQ", "Postroom sync batch=100", "Postroom sync", 5),
    ("RabbitMQ", "Postroom Django batch=100", "Postroom Django", 5),
    ("RabbitMQ", "Postroom Django on_batch", "Postroom Django", None),
    ("RabbitMQ with a wait", "Postroom default", "FastStream one at a time", 1),
    ("RabbitMQ with a wait", "Postroom", "FastStream one at a time", 4),
    ("RabbitMQ with a wait", "Postroom", "FastStream unordered", None),
    ("Kafka", "Postroom default", "FastStream per partition", 1),
    ("Kafka", "Postroom", "FastStream per partition", None),
    ("Kafka", "Postroom", "baseline", 1),
    ("Kafka", "Postroom batch=100", "FastStream batches", None),
    ("Kafka", "Postroom batch=100", "Postroom", 5),
    ("Kafka with a wait", "Postroom default", "FastStream one at a time", 1),
    ("Kafka with a wait", "Postroom default", "FastStream per partition", None),
    ("Kafka with a wait", "Postroom", "FastStream one at a time", 4),
    ("Kafka with a wait", "Postroom", "FastStream per partition", 4),
)
"""The scenario, two consumers, and the goal for their ratio."""


def measure(bench: Bench) -> Iterator[Result]:
    """Yield the rates and their ratios."""
    cases = {}
    comparisons = []
    for scenario, consumer, other, goal in _COMPARISONS:
        if CONSUMERS[other].is_baseline and not bench.baseline:
            continue
        broker, has_wait, _ = scenario.partition(" with a wait")
        for name in (other, consumer):
            workload = CONSUMERS[name]
            if has_wait:
                workload = replace(workload, wait=0.01, messages=150 * (workload.concurrency + 1))
            cases[f"{scenario}, {name}"] = partial(drain, bench, broker, workload)
        comparisons.append(Comparison(f"{scenario}, {consumer}", f"{scenario}, {other}", goal))
    return race(bench, cases, comparisons)


def drain(bench: Bench, broker: str, workload: Workload) -> Figures:
    """Time one consumer on a new backlog."""
    with consuming(bench, broker, workload) as service:
        return timed_drain(service, service.effects)


@contextmanager
def consuming(bench: Bench, broker: str, workload: Workload) -> Iterator[Service]:
    """Publish the backlog and start its consumer; check the effects after the block."""
    with new_topic(bench, broker, workload) as addressed, Service(bench, addressed) as service:
        asyncio.run(publish_backlog(addressed))
        for _ in range(workload.processes):
            service.start(*consumer_command(workload))
        yield service
        is_concurrent_peer = workload.stack == "faststream" and workload.concurrency > 1
        has_order = broker == "Kafka" or not is_concurrent_peer
        check_effects(service, ordered=has_order and workload.messages > 0)


def consumer_command(workload: Workload) -> tuple[str, ...]:
    """Return the command that runs the workload's consumer."""
    if workload.stack == "faststream":
        return python("bench.apps.faststream_consumer")
    if workload.stack == "django":
        return python("bench.apps.manage", "postroom", "run", "bench.apps.django_consumer:billing")
    return postroom("sqlalchemy_consumer", "run")
