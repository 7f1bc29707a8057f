"""What the groups' programs share: their arguments, the timing, and the form of a row."""

import inspect
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from sqlalchemy import make_url

type Work = Callable[[], object]
"""One operation; it may return an awaitable."""

_SLICES = 5
_SLICE_SECONDS = 0.04
_CLIENTS = {
    "postgresql": ("psycopg", "asyncpg"),
    "mysql": ("pymysql", "asyncmy"),
    "sqlite": ("pysqlite", "aiosqlite"),
}


@dataclass(frozen=True, kw_only=True)
class Arguments:
    """The arguments of a group's program."""

    database: str
    """Its name in the table."""
    url: str
    rounds: int
    only: Sequence[str]
    redis: str = ""

    def engine_url(self, *, awaited: bool = False) -> str:
        """Return the database's URL for SQLAlchemy."""
        kind = make_url(self.url).get_backend_name()
        return self.url.replace(kind, f"{kind}+{_CLIENTS[kind][awaited]}", 1)

    def selects(self, case: str) -> bool:
        """Return whether to measure this case."""
        return not self.only or any(text in f"{case}, {self.database}" for text in self.only)

    def report(self, case: str, baseline: str, ratios: Sequence[float]) -> None:
        """Print a row; each ratio is Postroom's rate divided by the baseline's."""
        print(json.dumps([f"{case}, {self.database} / {baseline}", ratios]), flush=True)

    async def compare(self, case: str, ours: Work, baseline: str, theirs: Work) -> None:
        """Time both in alternating slices, so that the machine's changes of speed cancel out."""
        if self.selects(case):
            await _rate(ours, 0)
            await _rate(theirs, 0)
            ratios = [await _rate(ours) / await _rate(theirs) for _ in range(_SLICES * self.rounds)]
            self.report(case, baseline, ratios)


def arguments() -> Arguments:
    """Return those of this process."""
    return Arguments(**json.loads(os.environ["BENCH_WIDE"]))


def run_python(*words: str, allowed: Sequence[int] = (0,)) -> float:
    """Run Python with these arguments; return the seconds that it took."""
    began = time.perf_counter()
    done = subprocess.run([sys.executable, *words], capture_output=True, text=True, check=False)
    if done.returncode not in allowed:
        sys.exit(f"{' '.join(words)} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return time.perf_counter() - began


async def _rate(work: Work, seconds: float = _SLICE_SECONDS) -> float:
    began, count = time.perf_counter(), 0
    while not count or time.perf_counter() - began < seconds:
        if inspect.isawaitable(result := work()):
            await result
        count += 1
    return count / (time.perf_counter() - began)
