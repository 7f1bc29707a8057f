"""Peak memory of a relay with a long backlog."""

import asyncio
import subprocess
from collections.abc import Iterator

from bench import fixtures
from bench.database import Database, refill
from bench.processes import child_command
from bench.report import Result
from bench.scale import Scale


def measure(database: Database, scale: Scale) -> Iterator[Result]:
    """Let a relay process send some of a long backlog, and one all of a short backlog."""
    short = min(scale.memory_drained, fixtures.BATCH * 2)
    least = _peak(database, short, short)
    peak = _peak(database, scale.memory_backlog, scale.memory_drained)
    name = f"peak memory, backlog of {scale.memory_backlog:,}{scale.suffix}"
    yield Result(name=name, value=peak, unit="MB", baseline=least, goal=120)


def _peak(database: Database, backlog: int, drained: int) -> float:
    asyncio.run(refill(database, backlog))
    done = subprocess.run(
        child_command(database, "drain", str(drained)), capture_output=True, text=True, check=True
    )
    return float(done.stdout)
