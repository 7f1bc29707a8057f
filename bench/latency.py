"""Latency from commit to publish, with an idle relay in a child process."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from bench import fixtures, timestamps
from bench.database import ServerDatabase
from bench.mysql.database import MysqlDatabase
from bench.postgresql.database import PostgresqlDatabase
from bench.postgresql.lanes import until_asleep
from bench.processes import TIMEOUT, run_children
from bench.report import Result, compared, quantile
from bench.scale import Scale
from postroom.outbox import Outbox

_BACKLOG = 60_000
_WARM_UP = 20
"""Messages before the first that counts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Plan:
    gap: tuple[float, float]
    """The range of seconds between two messages."""
    goals: Mapping[int, float]
    """Milliseconds, by percentile."""
    before_first: Callable[[], Awaitable[None]] | None = None
    before_each: Callable[[], Awaitable[None]] | None = None


def measure_postgresql(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Begin each transaction while the relay sleeps, so that the put has to wake it."""
    plan = _Plan(
        gap=(0.02, 0.05), goals={50: 5, 99: 25}, before_each=partial(until_asleep, database)
    )
    return _measure(database, scale, plan)


def measure_mysql(database: MysqlDatabase, scale: Scale) -> Iterator[Result]:
    """Leave several polls between two messages, so that the relay is idle again."""
    plan = _Plan(gap=(0.2, 0.4), goals={99: 150}, before_first=partial(_until_leased, database))
    return _measure(database, scale, plan)


def measure_long_transaction(database: ServerDatabase, scale: Scale) -> Iterator[Result]:
    """Compare the latency after a backlog, with and without an unrelated open transaction."""
    backlog = min(_BACKLOG, scale.passed)
    asyncio.run(database.sql("create table batch_job (number int)"))
    jobs = {
        "has written": ["insert into batch_job values (1)"],
        "has read and written": ["select * from batch_job", "insert into batch_job values (1)"],
    }
    pairs: dict[str, list[tuple[float, float]]] = {name: [] for name in jobs}
    for _ in range(min(scale.rounds, 3)):
        baseline = _after_backlog(database, backlog, [])
        for name, statements in jobs.items():
            pairs[name].append((_after_backlog(database, backlog, statements), baseline))
    for name, rounds in pairs.items():
        title = f"commit to publish after {backlog:,}, beside a transaction that {name}"
        yield compared(title + scale.suffix, rounds, unit="ms", goal=1.5)


def _after_backlog(database: ServerDatabase, backlog: int, job: Sequence[str]) -> float:
    """Return the median latency in milliseconds, while the job's transaction is open."""
    path = database.directory / "long-transaction.times"
    path.unlink(missing_ok=True)
    plan = _Plan(gap=(0.02, 0.12), goals={})

    async def run() -> Sequence[float]:
        async with database.connected() as connection, database.transaction(connection):
            for statement in job:
                await _execute(connection, statement)
            await database.add(backlog)
            await asyncio.to_thread(_wait_for_published, path, backlog)
            committed = await _commit(database, plan, 3 * _WARM_UP)
            await asyncio.to_thread(_wait_for_published, path, backlog + len(committed))
        return committed

    asyncio.run(database.truncate())
    with run_children(database, [("relay", str(path))]):
        return quantile(_latencies(path, asyncio.run(run())), 0.5)


async def _execute(connection: Any, statement: str) -> None:
    run = connection.execute if hasattr(connection, "execute") else connection.query
    await run(statement)


def _wait_for_published(path: Path, count: int) -> None:
    until = time.monotonic() + TIMEOUT
    while timestamps.count(path) < count:
        assert time.monotonic() < until
        time.sleep(0.01)


def _latencies(path: Path, committed: Sequence[float]) -> list[float]:
    published = timestamps.read(path)
    millis = [(published[number] - at) * 1000 for number, at in enumerate(committed)]
    return millis[_WARM_UP:]


def _measure(database: ServerDatabase, scale: Scale, plan: _Plan) -> Iterator[Result]:
    path = database.directory / "latency.times"
    with run_children(database, [("relay", str(path))]):
        committed = asyncio.run(_commit(database, plan, scale.idle_messages + _WARM_UP))
        _wait_for_published(path, len(committed))
    millis = _latencies(path, committed)
    for percentile, goal in plan.goals.items():
        name = f"commit to publish, idle, p{percentile}{scale.suffix}"
        value = quantile(millis, percentile / 100)
        yield Result(name=name, value=value, unit="ms", goal=goal)


async def _commit(database: ServerDatabase, plan: _Plan, count: int) -> Sequence[float]:
    """Commit one message at a time, and return the commit times."""
    if plan.before_first:
        await plan.before_first()
    outbox, committed = Outbox(database.store()), []
    chance = random.Random(1)  # noqa: S311 - so that no poll falls into step with it
    async with database.connected() as connection:
        for number in range(count):
            await asyncio.sleep(chance.uniform(*plan.gap))
            if plan.before_each:
                await plan.before_each()
            async with database.transaction(connection):
                await outbox.put(connection, fixtures.order(number))
            committed.append(timestamps.now())
    return committed


async def _until_leased(database: MysqlDatabase) -> None:
    async with asyncio.timeout(TIMEOUT):
        while not await database.sql("select 1 from postroom_lane where owner is not null"):  # noqa: ASYNC110 - another process
            await asyncio.sleep(0.05)
