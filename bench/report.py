"""Results with their rounds, and the machine on which they were measured."""

import json
import os
import platform
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from importlib.metadata import distributions
from pathlib import Path
from statistics import median

ROOT = Path(__file__).parents[1]
RESULTS = ROOT / "bench/results"
_PACKAGES = {"celery", "django", "faststream", "pgqueuer", "procrastinate", "sqlalchemy"}


@dataclass(frozen=True, slots=True)
class Result:
    """One figure, with its value in each round and an optional goal."""

    name: str
    rounds: Sequence[float]
    unit: str = ""
    at_least: float | None = None
    at_most: float | None = None

    @property
    def value(self) -> float:
        """The median of the rounds."""
        return median(self.rounds)

    @property
    def summary(self) -> str:
        """The median and the range."""
        text = f"{rounded(self.value)}{self.unit}"
        lowest = rounded(min(self.rounds))
        highest = rounded(max(self.rounds))
        return text if lowest == highest else f"{text} ({lowest} to {highest})"

    @property
    def verdict(self) -> str:
        """The goal, and whether the median meets it."""
        if self.at_least is not None:
            return f">= {self.at_least:g}: {'met' if self.value >= self.at_least else 'MISSED'}"
        if self.at_most is not None:
            return f"<= {self.at_most:g}: {'met' if self.value <= self.at_most else 'MISSED'}"
        return ""


def rounded(number: float) -> str:
    """Return the number with three significant digits."""
    return f"{float(f'{number:.3g}'):,g}"


def as_table(results: Sequence[Result]) -> str:
    """Return the results as aligned text."""
    width = max(len(result.name) for result in results)
    lines = (f"{result.name:{width}}  {result.summary:28}{result.verdict}" for result in results)
    return "\n".join(map(str.rstrip, lines))


def record(suite: str, setup: Iterable[str], results: Iterable[Result]) -> None:
    """Replace the suite's file in `bench/results`."""
    rows = []
    for result in results:
        row = {name: value for name, value in asdict(result).items() if value}
        row["rounds"] = [float(f"{value:.4g}") for value in result.rounds]
        rows.append(row)
    text = json.dumps({"setup": list(setup), "results": rows}, indent=1, ensure_ascii=False)
    (RESULTS / f"{suite}.json").write_text(text + "\n", "utf-8")


def recorded(suite: str) -> dict[str, Result]:
    """Return the suite's recorded results by name."""
    rows = json.loads((RESULTS / f"{suite}.json").read_text("utf-8"))["results"]
    return {row["name"]: Result(**row) for row in rows}


def log(line: str) -> None:
    """Show progress."""
    print(line, file=sys.stderr, flush=True)


def describe_setup(directory: Path) -> Iterator[str]:
    """Yield what the figures depend on: code, machine, versions, disk and load."""
    yield " ".join(["python -m bench", *sys.argv[1:]])
    yield f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC, commit {_commit()}"
    yield f"{_processor()}, {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f} before the run"
    yield f"{_fsync_millis(directory):.2f} ms for a write and fsync"
    packages = [package for package in distributions() if package.name.lower() in _PACKAGES]
    versions = sorted(f"{package.name} {package.version}" for package in packages)
    yield ", ".join([f"Python {platform.python_version()}", *versions])


def git(*arguments: str) -> str:
    """Return the output of a git command in this repository."""
    command = ["git", *arguments]
    return subprocess.check_output(command, cwd=ROOT, text=True).strip()


def _commit() -> str:
    try:
        commit = git("rev-parse", "--short=12", "HEAD")
        changes = git("status", "--porcelain", "--", "src", "bench/*.py")
    except OSError, subprocess.CalledProcessError:
        return "unknown"
    return f"{commit}, with uncommitted changes" if changes else commit


def _processor() -> str:
    lines = Path("/proc/cpuinfo").read_text("utf-8").splitlines()
    names = [line.partition(":")[2].strip() for line in lines if "model name" in line]
    return names[0] if names else platform.machine()


def _fsync_millis(directory: Path) -> float:
    durations = []
    with (directory / "fsync").open("wb", buffering=0) as file:
        for _ in range(30):
            began = time.perf_counter()
            file.write(bytes(4096))
            os.fsync(file.fileno())
            durations.append(time.perf_counter() - began)
    return median(durations) * 1000
