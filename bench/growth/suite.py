"""The shapes with their sizes and goals, and the server that they run on."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.growth import shapes
from bench.growth.deployment import CONSUMERS, Counts, Deployment, deployed
from bench.mysql import server as mysql
from bench.postgresql import server as postgresql
from bench.processes import peak_megabytes
from bench.report import Measure, Result, compared

GOAL = 1.3
_POSTGRESQL_SETTINGS = {"shared_preload_libraries": "pg_stat_statements", "max_connections": "900"}
_MYSQL_SETTINGS = {"max_connections": "900"}


class Shape(NamedTuple):
    """A measurement, with the usual size and the window of a full and of a quick run."""

    run: Callable[[Deployment, int, int], Awaitable[Counts]]
    full: tuple[int, int]
    quick: tuple[int, int]
    per: str = "message"


SHAPES = {
    "delayed": Shape(shapes.delayed, (50_000, 30_000), (8_000, 4_000)),
    "retries": Shape(shapes.retries, (50_000, 30_000), (8_000, 4_000)),
    "backlog": Shape(shapes.backlog, (50_000, 3_000), (5_000, 2_000)),
    "hot-key": Shape(shapes.hot_key, (10_000, 640), (2_000, 200)),
    "snapshot": Shape(shapes.snapshot, (5_000, 800), (2_000, 400)),
    "defers": Shape(partial(shapes.defers, unique=False), (600, 0), (400, 0)),
    "unique-defers": Shape(partial(shapes.defers, unique=True), (600, 0), (400, 0)),
    "dead-letters": Shape(shapes.dead_letters, (10_000, 800), (2_000, 400)),
    "scrape": Shape(shapes.scrape, (10_000, 5), (10_000, 3), "scrape"),
    "scrape-backlog": Shape(shapes.scrape_backlog, (10_000, 5), (10_000, 3), "scrape"),
    "consumers": Shape(shapes.consumers, (3, 800), (3, 400)),
    "processes": Shape(shapes.processes, (4, 5_000), (1, 2_000)),
}


async def _growth(name: str, server: str, directory: Path, *, quick: bool) -> list[Result]:
    shape = SHAPES[name]
    size, window = shape.quick if quick else shape.full
    async with deployed(server, directory) as deployment:
        usual = await shape.run(deployment, size, window)
    async with deployed(server, directory) as deployment:
        tenfold = await shape.run(deployment, 10 * size, window)
    return [
        compared(
            f"{name}, {10 * size:,} against {size:,}: {unit}",
            [(tenfold[unit], usual[unit])],
            unit=f"per {shape.per}",
            goal=GOAL,
        )
        for unit in usual
        if usual[unit]  # a plain defer reads no rows
    ]


async def _idle(server: str, directory: Path, *, quick: bool) -> list[Result]:
    """Count all statements, also BEGIN, SET and COMMIT, after unused connections have closed."""
    async with deployed(server, directory) as deployment:
        await deployment.load("quick", 1)
        await deployment.start()
        await asyncio.sleep(15 if quick else 45)
        before = await deployment.counts()
        began = time.monotonic()
        connections = []
        for _ in range(2 if quick else 10):
            await asyncio.sleep(3.1)
            ((count,),) = await deployment.sql(deployment.dialect.connections)
            connections.append(count)
        counts = await deployment.counts_since(before, per=time.monotonic() - began)
    name = f"idle with {CONSUMERS} consumers"
    return [
        Result(name=f"{name}: statements", value=counts["statements"], unit="/s", goal=10),
        Result(name=f"{name}: connections", value=max(connections), unit="at most", goal=3),
    ]


async def _memory(server: str, directory: Path, *, quick: bool) -> list[Result]:
    """Compare the peak after all calls with that after a tenth; a fifth have a transaction."""
    tenth = 1_000 if quick else 20_000
    peaks = []
    async with deployed(server, directory) as deployment:
        for _ in range(10):
            await deployment.load("flaky", tenth // 5)
            await deployment.load("flaky-call", tenth - tenth // 5)
        await deployment.start()
        for tenths in range(1, 11):
            await deployment.wait_for(deployment.handled, tenths * tenth)
            peaks.append(peak_megabytes(deployment.workers[0].pid))
    name = f"peak memory, {10 * tenth:,} tasks"
    return [
        Result(name=name, value=peaks[-1], unit="MB", goal=120),
        compared(f"{name} against {tenth:,}", [(peaks[-1], peaks[0])], unit="MB", goal=1.1),
    ]


_MEASURES = {**{name: partial(_growth, name) for name in SHAPES}, "idle": _idle, "memory": _memory}
NAMES = tuple(_MEASURES)


@contextmanager
def opened(
    address: str, folder: Path | None, *, quick: bool
) -> Iterator[tuple[str, Mapping[str, Measure]]]:
    """Yield a description of the server, and the measurements.

    The counters cover the whole server, so one that is given must have no other clients.
    """

    def measurements(url: str) -> dict[str, Measure]:
        def run(name: str, directory: Path) -> Iterator[Result]:
            yield from asyncio.run(_MEASURES[name](url, directory, quick=quick))

        return {name: partial(run, name) for name in NAMES}

    if address.startswith("postgres"):
        with postgresql.server(address, folder, **_POSTGRESQL_SETTINGS) as (url, origin):
            yield asyncio.run(postgresql.described(url, origin)), measurements(url)
    else:
        with mysql.server(address, folder, **_MYSQL_SETTINGS) as (url, origin):
            yield mysql.described(url, origin), measurements(url)
