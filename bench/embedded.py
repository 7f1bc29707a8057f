"""The README's shop.py, as it is written there, under `postroom run`."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from bench.report import ROOT, Result
from bench.testbed import Bench

_README = ROOT / "README.md"
_PROGRAM = re.compile(r'```python title="shop.py"\n(.*?)```', re.DOTALL)
_POSTROOM = ("-m", "postroom", "--app", "shop:app")
_FILL = """
from shop import OrderPlaced, app
with app.begin() as session:
    app.put(session, *(OrderPlaced(str(number), 990) for number in range({count})))
"""


def measure(bench: Bench) -> Iterator[Result]:
    """Bill a backlog of orders, with new files in each round."""
    rates = [rate(bench.directory / f"shop-{number}", 1_000) for number in range(bench.rounds)]
    yield Result("shop.py: rate", rates, "/s")


def rate(directory: Path, count: int) -> float:
    """Return the orders billed per second, after the first fifth of the backlog."""
    directory.mkdir()
    (program,) = _PROGRAM.findall(_README.read_text("utf-8"))
    (directory / "shop.py").write_text(program, "utf-8")
    env = {name: value for name, value in os.environ.items() if not name.startswith("POSTROOM_")}
    for arguments in ((*_POSTROOM, "init"), ("-c", _FILL.format(count=count))):
        command = (sys.executable, *arguments)
        subprocess.run(command, cwd=directory, env=env, check=True, stdout=subprocess.DEVNULL)

    command = (sys.executable, "-u", *_POSTROOM, "run", "--until-empty")
    with subprocess.Popen(
        command, cwd=directory, env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as worker:
        billed_at = [time.perf_counter() for line in worker.stdout if line.startswith(b"billing")]
    assert len(billed_at) == count, f"{len(billed_at):,} of {count:,} orders were billed"
    timed = billed_at[count // 5 :]
    return (len(timed) - 1) / (timed[-1] - timed[0])
