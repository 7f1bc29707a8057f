"""Three consumer processes against one, on a partitioned group with a handler that waits."""

import asyncio
import sys
import time
from collections.abc import Iterator
from datetime import timedelta
from uuid import uuid4

from bench.brokers.benchmark import GROUP, TOPIC, BrokerBenchmark, Workload, messages
from bench.brokers.publish import UNIT
from bench.postgresql.database import PostgresqlDatabase
from bench.processes import run_commands
from bench.report import Result, compared
from bench.scale import Scale
from postroom.broker import Broker, Builder, Keeper

SLOW_CONSUMER = "slow-consumer"
PARTITIONS = 12
HANDLER_SECONDS = 0.03
_PER_PROCESS = 1_500
_ROUNDS = 3
_TIMEOUT = 120


def measure(
    benchmark: BrokerBenchmark, url: str, database: PostgresqlDatabase, scale: Scale
) -> Iterator[Result]:
    """Drain a backlog with three processes and with one, in turn."""
    asyncio.run(database.sql("create table effects (id text)"))
    count, rounds = min(_PER_PROCESS, scale.rows), min(_ROUNDS, scale.rounds)
    yield compared(
        f"{benchmark.title}: three processes with a 30 ms handler, against one{scale.suffix}",
        [
            (_rate(benchmark, url, database, 3, count), _rate(benchmark, url, database, 1, count))
            for _ in range(rounds)
        ],
        unit=UNIT,
        goal=2.5,
        bound="at least",
    )


def _rate(
    benchmark: BrokerBenchmark, url: str, database: PostgresqlDatabase, processes: int, each: int
) -> float:
    name = f"bench-{uuid4().hex[:8]}"
    command = (
        *(sys.executable, "-m", "bench.brokers.child", SLOW_CONSUMER, benchmark.title, url, name),
        *(database.url, database.schema, str(database.directory)),
    )
    workload = Workload(url, name, messages(processes * each))
    asyncio.run(database.sql("truncate effects"))
    try:
        asyncio.run(_fill(benchmark.broker(url, name, partitions=PARTITIONS), workload))
        with run_commands([command] * processes):
            return asyncio.run(_timed(database, len(workload.batch)))
    finally:
        asyncio.run(_drop(benchmark.broker(url, name, partitions=PARTITIONS)))
        asyncio.run(benchmark.forget(url, name))


async def _fill(broker: Broker, workload: Workload) -> None:
    assert isinstance(broker, Builder)
    await broker.open()
    try:
        await broker.apply_topology({GROUP: [TOPIC]})
        for part in workload.parts():
            assert not any(await broker.publish(part, timeout=timedelta(seconds=30)))
    finally:
        await broker.close()


async def _drop(broker: Broker) -> None:
    assert isinstance(broker, Keeper)
    await broker.open()
    try:
        await broker.drop_group(GROUP)
    finally:
        await broker.close()


async def _timed(database: PostgresqlDatabase, count: int) -> float:
    """Return the rate from a fifth of the backlog to its end, which leaves out the startup."""
    async with asyncio.timeout(_TIMEOUT), database.connected() as connection:

        async def reached(number: int) -> tuple[int, float]:
            while (done := await connection.fetchval("select count(*) from effects")) < number:  # noqa: ASYNC110 - other processes write
                await asyncio.sleep(0.05)
            return done, time.perf_counter()

        (first, began), (last, ended) = await reached(count // 5), await reached(count)
    return float((last - first) / (ended - began))
