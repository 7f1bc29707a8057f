"""Latency from commit to publish, with an idle relay in a child process."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from bench import fixtures, timestamps
from bench.database import ServerDatabase
from bench.mysql.database import MysqlDatabase
from bench.postgresql.database import PostgresqlDatabase
from bench.postgresql.lanes import until_asleep
from bench.processes import TIMEOUT, run_children
from bench.report import Result, quantile
from bench.scale import Scale
from postroom.outbox import Outbox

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


def _measure(database: ServerDatabase, scale: Scale, plan: _Plan) -> Iterator[Result]:
    path = database.directory / "latency.times"
    with run_children(database, [("relay", str(path))]):
        committed = asyncio.run(_commit(database, plan, scale.idle_messages + _WARM_UP))
        until = time.monotonic() + TIMEOUT
        while timestamps.count(path) < len(committed):
            assert time.monotonic() < until
            time.sleep(0.01)
    published = timestamps.read(path)
    millis = [(published[number] - at) * 1000 for number, at in enumerate(committed)]
    for percentile, goal in plan.goals.items():
        name = f"commit to publish, idle, p{percentile}{scale.suffix}"
        value = quantile(millis[_WARM_UP:], percentile / 100)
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
