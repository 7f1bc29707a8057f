"""Drain a backlog of tasks: Postroom against Celery, Procrastinate and PgQueuer."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from uuid import uuid4

from bench.apps.workload import CALLS_FILE, Workload
from bench.drain import Comparison, Figures, check_effects, race, timed_drain
from bench.report import Result
from bench.service import Service, postroom, python
from bench.testbed import Bench

_SCENARIOS = {
    "Sync task with an insert": (Workload(stack="sync"), ("Celery", "Procrastinate")),
    "Async task with an insert": (Workload(), ("PgQueuer",)),
    "Empty sync task": (Workload(stack="sync", is_empty=True, messages=4_000), ("Celery",)),
    "Empty async task": (Workload(is_empty=True, messages=8_000), ("PgQueuer",)),
}
_WORKERS = {
    "Postroom": postroom("postroom_tasks", "run"),
    "Celery": python("celery", "--app=bench.apps.celery_tasks", "worker", "--without-mingle"),
    "Procrastinate": python(
        "procrastinate", "--app=bench.apps.procrastinate_tasks.app", "worker", "--concurrency=8"
    ),
    "PgQueuer": python("bench.apps.pgqueuer_tasks", "work"),
}


def measure(bench: Bench) -> Iterator[Result]:
    """Yield the rates and their ratios."""
    cases = {}
    comparisons = []
    for scenario, (workload, peers) in _SCENARIOS.items():
        ours = f"{scenario}, Postroom"
        if bench.baseline:
            earlier = replace(workload, is_baseline=True)
            cases[f"{scenario}, baseline"] = partial(drain, bench, "Postroom", earlier)
            comparisons.append(Comparison(ours, f"{scenario}, baseline", 1))
        cases[ours] = partial(drain, bench, "Postroom", workload)
        if not workload.is_empty:  # calls without a transaction are parallel by default
            default = replace(workload, is_default=True)
            cases[f"{ours} default"] = partial(drain, bench, "Postroom", default)
        for peer in peers:
            cases[f"{scenario}, {peer}"] = partial(drain, bench, peer, workload)
            comparisons.append(Comparison(ours, f"{scenario}, {peer}"))
    return race(bench, cases, comparisons)


def drain(bench: Bench, system: str, workload: Workload) -> Figures:
    """Time one worker command on a new backlog."""
    if system == "Celery":
        workload = replace(workload, broker=bench.url("Redis"), topic=uuid4().hex)
    with Service(bench, workload) as service:
        calls = service.directory / CALLS_FILE
        service.call(*python(f"bench.apps.{system.lower()}_tasks"))
        service.database.execute("analyze")
        service.start(*_WORKERS[system])
        progress = (lambda: calls.stat().st_size) if workload.is_empty else service.effects
        figures = timed_drain(service, progress)
        check_effects(service, ordered=False)
        return figures
