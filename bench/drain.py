"""Time a service that drains a backlog, and compare services in alternating rounds."""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from bench.report import Result, log, rounded
from bench.service import RunFailed, Service
from bench.testbed import Bench

_TIMED_FROM = 0.2
_TIMED_UNTIL = 0.9
"""The timed part of a backlog, which leaves out the warm-up and the last messages."""
_STALL_SECONDS = 90.0
_UNITS = {
    "rate": "/s",
    "commits": "/s",
    "CPU": " µs",
    "database CPU": " µs",
    "CPU to publish": " µs",
    "CPU to consume": " µs",
    "total CPU": " µs",
    "share of a core": "%",
    "statements": "",
    "memory": " MB",
    "early memory": " MB",
    "memory growth": "",
    "p50": " ms",
    "p95": " ms",
    "p99": " ms",
    "p99 of a commit": " ms",
    "commits that wait": "%",
}
_OUT_OF_ORDER = """
select count(*) from (
    select n - coalesce(lag(n) over (partition by n % {keys} order by id), n % {keys} - {keys}) step
    from effect
) steps where step <> {keys}
"""
_COMMITS = "select n, extract(epoch from pg_xact_commit_timestamp(xmin))::float8 from effect"

Figures = Mapping[str, float]
"""The figures of one run, by their names in `_UNITS`. CPU times are per message.

A name may end with a load, as in "p50 at 20/s".
"""


class Comparison(NamedTuple):
    """A figure of one case, divided by that of another in the same round."""

    case: str
    other: str
    at_least: float | None = None
    at_most: float | None = None
    figure: str = "rate"


class Sample(NamedTuple):
    """A service's totals at one moment."""

    seconds: float
    count: int
    cpu_seconds: float
    database_cpu_seconds: float


def wait_for(
    service: Service, progress: Callable[[], int], target: float, seconds: float = float("inf")
) -> int:
    """Return the progress once it reaches the target, or the time is up. Raises RunFailed."""
    began = progressed_at = time.monotonic()
    previous = 0
    while True:
        asked_at = time.monotonic()
        count = progress()
        now = time.monotonic()
        service.require_running()
        if count >= target or now - began >= seconds:
            return count
        if count > previous:
            previous = count
            progressed_at = now
        if now - progressed_at > _STALL_SECONDS:
            raise service.failure(f"stalled after {count:,} messages")
        # Counting a large table must not take the workers' CPU.
        time.sleep(min(max(0.05, (now - asked_at) * 20), 0.3))


def timed_drain(service: Service, progress: Callable[[], int], seconds: float = 4) -> Figures:
    """Measure the started service after its warm-up, for `seconds` at most."""
    server = psutil.Process(service.scalar("select pg_backend_pid()")).parent()

    def sample(count: int) -> Sample:
        now = time.monotonic()
        return Sample(now, count, _cpu_seconds(service.processes), _cpu_seconds([server]))

    backlog = service.workload.messages
    first = sample(wait_for(service, progress, backlog * _TIMED_FROM))
    last = sample(wait_for(service, progress, backlog * _TIMED_UNTIL, seconds))
    memory = sum(peak_megabytes(process.pid) for process in with_children(service.processes))
    return {**figures_between(first, last), "memory": memory}


def figures_between(first: Sample, last: Sample) -> Figures:
    """Return the rate and the CPU times. Raises RunFailed without progress."""
    count = last.count - first.count
    if not count:
        raise RunFailed("no message was handled in the timed part of the backlog")
    return {
        "rate": count / (last.seconds - first.seconds),
        "CPU": (last.cpu_seconds - first.cpu_seconds) / count * 1e6,
        "database CPU": (last.database_cpu_seconds - first.database_cpu_seconds) / count * 1e6,
    }


def check_effects(service: Service, *, ordered: bool) -> None:
    """Raise RunFailed if an effect was repeated or, with `ordered`, skipped or reordered."""
    if repeats := service.scalar("select count(*) - count(distinct n) from effect"):
        raise RunFailed(f"{repeats} effects were repeated")
    if ordered and (wrong := service.scalar(_OUT_OF_ORDER.format(keys=service.workload.keys))):
        raise RunFailed(f"{wrong} effects are out of order")


def commit_times(service: Service) -> dict[int, float]:
    """Return the time at which each effect was committed, by its number."""
    return dict(service.database.execute(_COMMITS).fetchall())


def race(
    bench: Bench,
    cases: Mapping[str, Callable[[], Figures]],
    comparisons: Iterable[Comparison] = (),
) -> Iterator[Result]:
    """Run each case once a round; yield their figures, and then the ratios."""
    runs: dict[str, list[Figures]] = {name: [] for name in cases if bench.selects(name)}
    order = list(runs)
    for number in range(1, bench.rounds + 1):
        for name in order:
            figures = cases[name]()
            runs[name].append(figures)
            texts = (f"{kind} {rounded(value)}{_unit(kind)}" for kind, value in figures.items())
            log(f"round {number}: {name}: {', '.join(texts)}")
        order.reverse()  # cancels a steady change of the machine's speed
    for name, rounds in runs.items():
        for kind in rounds[0]:
            yield Result(f"{name}: {kind}", [figures[kind] for figures in rounds], _unit(kind))
    for case, other, at_least, at_most, kind in comparisons:
        if case in runs and other in runs:
            pairs = zip(runs[case], runs[other], strict=True)
            ratios = [figures[kind] / others[kind] for figures, others in pairs]
            scenario, _, system = other.rpartition(", ")
            name = f"{case} / {scenario if case.endswith(f', {system}') else system}"
            if kind != "rate":
                name += f": {kind}"
            yield Result(name, ratios, at_least=at_least, at_most=at_most)


def _unit(kind: str) -> str:
    return _UNITS[kind.partition(" at ")[0]]


def peak_megabytes(pid: int) -> float:
    """Return the peak of a process's resident memory, which psutil lacks on Linux."""
    status = Path(f"/proc/{pid}/status").read_text("utf-8")
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


def with_children(parents: Iterable[psutil.Process]) -> Iterator[psutil.Process]:
    """Yield these processes and their descendants."""
    for parent in parents:
        yield parent
        yield from parent.children(recursive=True)


def _cpu_seconds(parents: Iterable[psutil.Process]) -> float:
    total = 0.0
    for process in with_children(parents):
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total += times.user + times.system + times.children_user + times.children_system
    return total
