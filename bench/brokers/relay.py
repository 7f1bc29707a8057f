"""Relay throughput from PostgreSQL to a broker, against the broker's bare client."""

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial

from bench import fixtures
from bench.brokers.benchmark import PAYLOAD, BrokerBenchmark, Workload
from bench.brokers.publish import UNIT, connected, once
from bench.database import relay_rate
from bench.postgresql.database import PostgresqlDatabase
from bench.report import Result, compared
from bench.scale import Scale
from postroom.cli.gc_tuning import raised_gc_threshold
from postroom.lane import lane_of
from postroom.relay.options import RelayOptions
from postroom.route import Route

_KEYS, _PIPELINED, _STRICT = "1,000 keys", "one pipelined key", "one strict key"
_ROUTES: Mapping[str, Route] = {
    _KEYS: fixtures.ROUTE,
    _PIPELINED: replace(fixtures.ROUTE, pipelined_keys=True),
    _STRICT: fixtures.ROUTE,
}
_FEWER = 10
"""Times as few messages where one is in flight."""
_CUSTOMER = "customer"


def measure(
    benchmark: BrokerBenchmark, url: str, database: PostgresqlDatabase, scale: Scale
) -> Iterator[Result]:
    """Send equal backlogs in turn: by the bare client, of many keys, and of one.

    All in a process like the one of `postroom relay`.
    """
    with raised_gc_threshold():
        rounds = asyncio.run(_rounds(benchmark, url, replace(database, payload=PAYLOAD), scale))
    for name, base, goal in (
        (_KEYS, benchmark.base, None),
        (_PIPELINED, _KEYS, 0.7),
        (_STRICT, _KEYS, None),
    ):
        yield compared(
            f"PostgreSQL to {benchmark.title}, {name}, against {base}{scale.suffix}",
            [(each[name], each[base]) for each in rounds],
            unit=UNIT,
            goal=goal,
            bound="at least",
        )


async def _rounds(
    benchmark: BrokerBenchmark, url: str, database: PostgresqlDatabase, scale: Scale
) -> list[dict[str, float]]:
    """Return the rates of every round; the first one warms up."""
    rounds = []
    for _ in range(scale.rounds + 1):
        rates = {
            benchmark.base: await once(benchmark, url, scale.rows, benchmark.bare[benchmark.base])
        }
        for name in _ROUTES:
            count = scale.rows // (_FEWER if name == _STRICT else 1)
            await _fill(database, count, one=name != _KEYS)
            rates[name] = await once(
                benchmark, url, 0, partial(_relay_rate, benchmark, database, name, count)
            )
        rounds.append(rates)
    return rounds[1:]


async def _relay_rate(
    benchmark: BrokerBenchmark,
    database: PostgresqlDatabase,
    name: str,
    count: int,
    workload: Workload,
) -> float:
    broker = await connected(benchmark, workload, calls=RelayOptions().overlap)
    try:
        return await relay_rate(database, count, broker=broker, route=_ROUTES[name])
    finally:
        await broker.close()


async def _fill(database: PostgresqlDatabase, count: int, *, one: bool) -> None:
    await database.truncate()
    if one:
        await database.add(count, lane=str(lane_of(_CUSTOMER, "")), key=f"'{_CUSTOMER}'")
    else:
        await database.add(count)
    await database.flush()
