"""The peak memory of a worker while it drains 200,000 messages."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from bench.apps.workload import Workload
from bench.consume import consuming
from bench.drain import Figures, peak_megabytes, race, wait_for
from bench.report import Result
from bench.testbed import Bench

_GOALS = {"memory": 150, "memory growth": 1.1}


def measure(bench: Bench, *, batch: int) -> Iterator[Result]:
    """Yield the peak after a fifth of the backlog, and at its end."""
    workload = Workload(batch=batch, messages=200_000)
    cases = {broker: partial(_peaks, bench, broker, workload) for broker in ("RabbitMQ", "Kafka")}
    for result in race(bench, cases):
        yield replace(result, at_most=_GOALS.get(result.name.rpartition(": ")[2]))


def _peaks(bench: Bench, broker: str, workload: Workload) -> Figures:
    with consuming(bench, broker, workload) as service:
        (worker,) = service.processes
        wait_for(service, service.effects, workload.messages / 5)
        early = peak_megabytes(worker.pid)
        wait_for(service, service.effects, workload.messages)
        final = peak_megabytes(worker.pid)
    return {"early memory": early, "memory": final, "memory growth": final / early}
