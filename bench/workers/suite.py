"""The comparisons of `python -m bench --workers`, and their goals.

Without Postroom's checks and events, an attempt of only the inbox insert, the handler and the
commit reached 0.74 to 0.84 of the hand-written workers, in noisy runs. Keeping SQLAlchemy's
connection would save about 4%; fewer threads or rarer garbage collection saved nothing.
"""

import asyncio
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from statistics import median

from bench.postgresql.server import described, server
from bench.report import Measure, Result, compared
from bench.workers import call_counts, foreign, relay
from bench.workers.drain import Run, RunFailed, Work, drain, summarize

_POSTROOM = ("postroom", "postroom-batch")
_OPTIONAL = ("pgqueuer", "procrastinate")
_SYNC = ("postroom", "hand-written", "procrastinate")
_ASYNC = (*_POSTROOM, "postroom-own-begin", "hand-written", *_OPTIONAL)
CONTESTANTS = (*_ASYNC, "postroom-task")
RACES = {
    "quick": (Work(), _ASYNC),
    "mixed": (Work(waits=True), _ASYNC),
    "hot": (Work(keys=1), _POSTROOM),
    "sqlalchemy": (Work(client="sqlalchemy"), _SYNC),
    "django": (Work(client="django"), _SYNC),
    "task": (Work(client="sqlalchemy"), ("postroom-task", "hand-written", "procrastinate")),
}
NAMES = (*RACES, "backlog", "call-count", "foreign", "relay")
_RATIOS = (
    ("quick", "postroom", "hand-written", 0.9),
    ("quick", "postroom-own-begin", "hand-written", None),
    ("quick", "postroom-batch", "pgqueuer", 2),
    ("mixed", "postroom", "pgqueuer", 1),
    ("sqlalchemy", "postroom", "hand-written", 0.75),
    ("sqlalchemy", "postroom", "procrastinate", None),
    ("django", "postroom", "hand-written", 0.75),
    ("django", "postroom", "procrastinate", None),
    ("task", "postroom-task", "hand-written", None),
    ("task", "postroom-task", "procrastinate", None),
)
"""The race, the contestant, its baseline and the goal."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The selection from the command line; None means each measurement's default."""

    contestants: Sequence[str] | None = None
    messages: int | None = None
    rounds: int | None = None


@contextmanager
def opened(
    address: str, folder: Path | None, options: Options, *, quick: bool
) -> Iterator[tuple[str, Mapping[str, Measure]]]:
    """Yield a description of the server and the peers, and the measurements."""
    if quick:
        options = replace(options, messages=options.messages or 2_000, rounds=options.rounds or 1)
    peers = ", ".join(f"{name} {_version(name) or 'NOT INSTALLED'}" for name in _OPTIONAL)
    with server(address, folder) as (url, origin):
        measurements = {name: partial(race, name, url, options) for name in RACES}
        measurements["backlog"] = partial(_backlog, url, options)
        measurements["call-count"] = partial(call_counts.measure, url, options.messages or 1_600)
        sizes = options.messages or 6_000, options.rounds or 6
        measurements["foreign"] = partial(foreign.measure, url, *sizes)
        sizes = options.messages or 60_000, options.rounds or 10
        measurements["relay"] = partial(relay.measure, url, *sizes)
        yield f"{peers}, {asyncio.run(described(url, origin))}", measurements


def race(name: str, url: str, options: Options, directory: Path) -> Iterator[Result]:
    """Let the contestants drain the same backlog in turn, in several rounds."""
    work, contestants = RACES[name]
    count = options.messages or (6_000 if name == "quick" else 2_000)
    runs: dict[str, list[Run]] = {}
    for contestant in contestants:
        if contestant not in (options.contestants or contestants):
            continue
        if contestant in _OPTIONAL and not _version(contestant):
            _log(f"SKIPPED {name}, {contestant}: pip install -r requirements/peers.txt")
        else:
            runs[contestant] = []
    for _ in range(options.rounds or 3):
        for contestant in list(runs):
            try:
                runs[contestant].append(_run(name, url, directory, contestant, work, count))
            except RunFailed as error:
                del runs[contestant]
                yield _failed(f"{name}, {contestant}", error)
    yield from results(name, count, runs)


def results(name: str, count: int, runs: Mapping[str, Sequence[Run]]) -> Iterator[Result]:
    """Yield each contestant's medians, then the ratios for which both sides ran."""
    title = f"{name}, {count:,} messages"
    for contestant, rounds in runs.items():
        rate, cpu = median(run.rate for run in rounds), median(run.cpu_micros for run in rounds)
        yield Result(name=f"{title}: {contestant}", value=rate, unit="messages/s")
        yield Result(name=f"{title}: {contestant}, own CPU", value=cpu, unit="us/message")
    for race_name, contestant, baseline, goal in _RATIOS:
        if race_name == name and contestant in runs and baseline in runs:
            label = f"{title}: {contestant} against {baseline}"
            yield _ratio(label, runs[contestant], runs[baseline], goal)


def _backlog(url: str, options: Options, directory: Path) -> Iterator[Result]:
    """Compare a backlog with one that is ten times as large."""
    count = options.messages or 10_000
    for contestant in options.contestants or ("postroom",):
        if contestant not in _POSTROOM:
            continue
        run = partial(_run, "backlog", url, directory, contestant, Work())
        try:
            rounds = [(run(count), run(count * 10)) for _ in range(options.rounds or 1)]
        except RunFailed as error:
            yield _failed(f"backlog, {contestant}", error)
            continue
        small, large = zip(*rounds, strict=True)
        title = f"backlog, {count * 10:,} messages against {count:,}: {contestant}"
        yield _ratio(title, large, small, 0.9)
        yield Result(
            name=f"{title}, peak memory",
            value=max(run.peak_megabytes for run in large),
            baseline=max(run.peak_megabytes for run in small),
            unit="MB",
            goal=120,
        )


def _run(name: str, url: str, directory: Path, contestant: str, work: Work, count: int) -> Run:
    run = summarize(asyncio.run(drain(url, directory, contestant, work, count)), count)
    figures = f"{run.rate:7,.0f}/s {run.cpu_micros:6,.0f} us {run.peak_megabytes:4.0f} MB"
    _log(f"  {name} {count:7,} {contestant:19}{figures}")
    return run


def _ratio(name: str, runs: Sequence[Run], baselines: Sequence[Run], goal: float | None) -> Result:
    pairs = [(run.rate, baseline.rate) for run, baseline in zip(runs, baselines, strict=True)]
    return compared(name, pairs, unit="messages/s", goal=goal, bound="at least")


def _failed(name: str, error: RunFailed) -> Result:
    _log(f"FAILED {name}: {error}")
    return Result(name=f"{name}: FAILED", value=1, unit="runs", goal=0)


def _version(package: str) -> str | None:
    try:
        return version(package)
    except PackageNotFoundError:
        return None


def _log(line: str) -> None:
    print(line, file=sys.stderr, flush=True)
