"""Count the Python calls that one task costs in Postroom's own code, under `postroom run`.

The difference between a large and a small backlog leaves out the start and the stop. Polls and
lease renewals add to the count, more so on a slow machine.
"""

import asyncio
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import postroom
from bench.report import Result
from bench.workers.drain import Work, environment, new_database

_APP = "bench.workers.empty_tasks"
_SOURCE = str(Path(postroom.__file__).parent)
_GOALS = {"with_transaction": (170, 40), "without_transaction": (120, 30)}
"""By task: the calls, and the files in which at least every second task makes one."""


def measure(server: str, count: int, directory: Path) -> Iterator[Result]:
    """Yield the calls and the files of each kind of task; `count` is the larger backlog."""
    for task, (call_goal, file_goal) in _GOALS.items():
        calls = asyncio.run(_calls_per_task(server, task, count, directory))
        title = f"one task {task.replace('_', ' a ')}"
        files = sum(number >= 1 / 2 for number in calls.values())
        yield Result(name=f"{title}: calls", value=sum(calls.values()), unit="", goal=call_goal)
        yield Result(name=f"{title}: files", value=files, unit="", goal=file_goal)


async def _calls_per_task(server: str, task: str, count: int, directory: Path) -> dict[str, float]:
    small = count // 4
    async with new_database(server) as (url, _):
        baseline = await asyncio.to_thread(_drain, url, task, small, directory)
        calls = await asyncio.to_thread(_drain, url, task, count, directory)
    calls.subtract(baseline)
    return {file: calls[file] / (count - small) for file in calls if file.startswith(_SOURCE)}


def _drain(url: str, task: str, count: int, directory: Path) -> Counter[str]:
    output = directory / "calls.json"
    app = ("--app", f"{_APP}:app")
    for arguments in (
        ("postroom", *app, "init"),
        (_APP, task, str(count)),
        ("bench.workers.counted_run", str(output), *app, "run", "--until-empty"),
    ):
        subprocess.run(
            [sys.executable, "-m", *arguments],
            cwd=directory,
            env=environment(url, "postroom-task", Work(client="sqlalchemy")),
            stdout=subprocess.DEVNULL,
            check=True,
        )
    return Counter(json.loads(output.read_text("utf-8")))
