"""What a put adds to a transaction with one ORM insert."""

import time
from collections.abc import Iterator
from functools import partial

import uvloop

from bench.apps.workload import Workload
from bench.drain import Comparison, Figures, race
from bench.producer import producing
from bench.report import Result
from bench.service import Service
from bench.testbed import Bench


def measure(bench: Bench) -> Iterator[Result]:
    """Yield the rates with and without a message."""
    cases = {
        "with a put": partial(_run, bench, Workload(broker="memory:", topic="order")),
        "without": partial(_run, bench, Workload()),
    }
    return race(bench, cases, [Comparison(*cases)])


def _run(bench: Bench, workload: Workload) -> Figures:
    with Service(bench, workload) as service:
        return uvloop.run(_commit_orders(service.workload))


async def _commit_orders(workload: Workload) -> Figures:
    async with producing(workload) as producer:
        await producer.place_continuously(0.5)
        before = producer.placed
        began = time.monotonic()
        cpu_before = time.process_time()
        await producer.place_continuously(3)
        count = producer.placed - before
        return {
            "rate": count / (time.monotonic() - began),
            "CPU": (time.process_time() - cpu_before) / count * 1e6,
        }
