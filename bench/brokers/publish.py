"""Publish and receive throughput of a driver, against the bare client."""

import asyncio
import time
from collections.abc import Iterator, Mapping
from datetime import timedelta
from functools import partial
from uuid import uuid4

from bench.brokers.benchmark import (
    GROUP,
    TOPIC,
    WINDOW,
    BrokerBenchmark,
    Method,
    Workload,
    messages,
)
from bench.report import Result, compared
from bench.scale import Scale
from postroom.broker import Broker, Delivery

UNIT = "messages/s"
_TIMEOUT = timedelta(seconds=30)
_CALLS = {"one call at a time": 1, "two calls at a time": 2}
FETCH = 100
_RECEIVED, _BARE = "received", "received by the bare client"


def measure(benchmark: BrokerBenchmark, url: str, scale: Scale) -> Iterator[Result]:
    """Publish with each method in turn."""
    ours = {name: partial(published, benchmark, calls=calls) for name, calls in _CALLS.items()}
    rounds = asyncio.run(_rounds(benchmark, url, scale, {**benchmark.bare, **ours}))
    for name in rounds[0]:
        if name == benchmark.base:
            continue
        yield compared(
            f"publish to {benchmark.title}, {name}, against {benchmark.base}{scale.suffix}",
            [(each[name], each[benchmark.base]) for each in rounds],
            unit=UNIT,
        )


def measure_receive(benchmark: BrokerBenchmark, url: str, scale: Scale) -> Iterator[Result]:
    """Receive and acknowledge, by the bare client and by the driver in turn."""
    assert benchmark.received is not None
    rounds = asyncio.run(
        _rounds(
            benchmark,
            url,
            scale,
            {
                _BARE: partial(_filled, benchmark, benchmark.received),
                _RECEIVED: partial(_filled, benchmark, partial(received, benchmark)),
            },
        )
    )
    yield compared(
        f"receive from {benchmark.title}, against the bare client{scale.suffix}",
        [(each[_RECEIVED], each[_BARE]) for each in rounds],
        unit=UNIT,
    )


async def _rounds(
    benchmark: BrokerBenchmark, url: str, scale: Scale, methods: Mapping[str, Method]
) -> list[dict[str, float]]:
    """Return the rates of every round; the first one warms up."""
    rounds = [
        {name: await once(benchmark, url, scale.rows, method) for name, method in methods.items()}
        for _ in range(scale.rounds + 1)
    ]
    return rounds[1:]


async def once(benchmark: BrokerBenchmark, url: str, count: int, method: Method) -> float:
    """Return the rate of one method, on a new exchange or stream."""
    name = f"bench-{uuid4().hex[:8]}"
    async with benchmark.made(url, name):
        return await method(Workload(url, name, messages(count)))


async def published(benchmark: BrokerBenchmark, workload: Workload, *, calls: int) -> float:
    """Publish through the driver, in so many calls at a time."""
    broker = await connected(benchmark, workload, calls=calls)
    parts = workload.parts(WINDOW // calls)

    async def work() -> None:
        for part in parts:
            assert not any(await broker.publish(part, timeout=_TIMEOUT))

    began = time.perf_counter()
    await asyncio.gather(*(work() for _ in range(calls)))
    spent = time.perf_counter() - began
    await broker.close()
    return len(workload.batch) / spent


async def connected(benchmark: BrokerBenchmark, workload: Workload, *, calls: int) -> Broker:
    """Return the driver with what so many calls at a time need, as it has it after the first."""
    broker = benchmark.broker(workload.url, workload.name)
    await broker.open()
    first = [broker.publish(messages(1), timeout=_TIMEOUT) for _ in range(calls)]
    assert not any(result for results in await asyncio.gather(*first) for result in results)
    return broker


async def _filled(benchmark: BrokerBenchmark, method: Method, workload: Workload) -> float:
    """Publish what is received then."""
    await published(benchmark, workload, calls=1)
    return await method(workload)


async def received(benchmark: BrokerBenchmark, workload: Workload) -> float:
    """Receive and acknowledge through the driver."""
    broker = benchmark.broker(workload.url, workload.name)
    await broker.open()
    working: set[asyncio.Task[None]] = set()
    began = time.perf_counter()
    async with broker.subscribe([TOPIC], group=GROUP, prefetch=FETCH) as box:
        for _ in workload.batch:
            delivery: Delivery = await anext(box)
            task = asyncio.ensure_future(delivery.ack())
            working.add(task)
            task.add_done_callback(working.discard)
        await asyncio.gather(*working)
        spent = time.perf_counter() - began
    await broker.close()
    return len(workload.batch) / spent
