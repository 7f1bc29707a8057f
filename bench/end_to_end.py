"""From a commit in one service to the commit of its effect in another.

PostgreSQL records the time of each commit, so neither service is instrumented.
"""

import asyncio
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from statistics import quantiles

import uvloop

from bench.consume import CONSUMERS, consuming
from bench.drain import Comparison, Figures, commit_times, race, wait_for
from bench.producer import Producer, producing
from bench.report import Result
from bench.service import Service, postroom
from bench.testbed import Bench

_PEERS = {"RabbitMQ": "FastStream unordered", "Kafka": "FastStream per partition"}
_MAX_BACKLOG = 200
"""The producer waits at this many unhandled messages, so that the highest rate is a steady one."""
_WARM_UP_SECONDS = 1.5
_PEAK_SECONDS = 4
_HALF_SECONDS = 6
_RATE_GOAL = 0.75
_P50_GOAL = 2


def measure(bench: Bench) -> Iterator[Result]:
    """Yield the highest steady rate, and the latency at half of it."""
    cases = {
        f"{broker}, {system}": partial(run, bench, broker, system)
        for broker, peer in _PEERS.items()
        for system in ("Postroom", peer)
    }
    comparisons = []
    for broker, peer in _PEERS.items():
        pair = (f"{broker}, Postroom", f"{broker}, {peer}")
        comparisons.append(Comparison(*pair, at_least=_RATE_GOAL))
        comparisons.append(Comparison(*pair, at_most=_P50_GOAL, figure="p50"))
    return race(bench, cases, comparisons)


def run(bench: Bench, broker: str, system: str) -> Figures:
    """Start both services, and measure them."""
    with (
        consuming(bench, broker, replace(CONSUMERS[system], messages=0)) as billing,
        Service(bench, billing.workload) as shop,
    ):
        if system == "Postroom":
            shop.start(*postroom("relay", "run"))
        rate, numbers = uvloop.run(_produce(shop, billing))
        placed_at = commit_times(shop)
        billed_at = commit_times(billing)
    millis = [(billed_at[number] - placed_at[number]) * 1000 for number in numbers]
    percentiles = quantiles(millis, n=100, method="inclusive")
    return {"rate": rate, "p50": percentiles[49], "p99": percentiles[98]}


async def _produce(shop: Service, billing: Service) -> tuple[float, range]:
    """Return the highest rate, and the numbers of the orders that were placed at half of it."""
    async with producing(shop.workload) as producer:

        async def catch_up() -> None:
            await asyncio.to_thread(wait_for, billing, billing.effects, producer.placed)

        await producer.place_evenly(rate=100, seconds=0.5)
        await catch_up()
        await _saturate(producer, billing, _WARM_UP_SECONDS)
        rate = await _saturate(producer, billing, _PEAK_SECONDS)
        await catch_up()
        first = producer.placed
        await producer.place_evenly(rate / 2, _HALF_SECONDS)
        await catch_up()
        return rate, range(first, producer.placed)


async def _saturate(producer: Producer, billing: Service, seconds: float) -> float:
    """Return the rate of the slower service."""
    began = time.monotonic()
    placed = producer.placed
    billed = billing.effects()
    writing = asyncio.create_task(producer.place_continuously(seconds))
    while not writing.done():
        producer.limit = await asyncio.to_thread(billing.effects) + _MAX_BACKLOG
        await asyncio.wait([writing], timeout=0.1)
    await writing
    count = min(producer.placed - placed, billing.effects() - billed)
    return count / (time.monotonic() - began)
