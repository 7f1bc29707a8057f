"""Four backlogs: check what `postroom status` advises, follow it, and compare the rates."""

import asyncio
import json
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import uvloop

from bench.apps.workload import Workload
from bench.consume import consuming, drain
from bench.drain import Comparison, Figures, race, timed_drain, wait_for
from bench.producer import producing
from bench.report import Result, log
from bench.service import RunFailed, Service, postroom
from bench.testbed import Bench


class Backlog(NamedTuple):
    """A slow consumer, the advice that it must get, and the changes that follow it."""

    workload: Workload
    advice: str
    changes: dict[str, Any]


BACKLOGS = {
    "batch": Backlog(Workload(messages=12_000), "`batch=100`", {"batch": 100}),
    "concurrency": Backlog(Workload(wait=0.1), "`concurrency` from 8 to 32", {"concurrency": 32}),
    "partitions": Backlog(
        Workload(wait=0.1, processes=3, messages=3_000), "more partitions", {"partitions": 12}
    ),
    "key": Backlog(Workload(wait=0.03, keys=1, messages=800), "the same key", {"keys": 1_000}),
}


def measure(bench: Bench) -> Iterator[Result]:
    """Yield the rates before and after each change. Raises RunFailed for wrong advice."""
    cases = {}
    for name, backlog in BACKLOGS.items():
        changed = replace(backlog.workload, **backlog.changes)
        cases[f"{name}, before"] = partial(_drain_until_advised, bench, backlog)
        cases[f"{name}, after"] = partial(drain, bench, "RabbitMQ", changed)
    cases["keeping up"] = partial(_keep_up, bench)
    comparisons = [Comparison(f"{name}, after", f"{name}, before", 2) for name in BACKLOGS]
    return race(bench, cases, comparisons)


def _drain_until_advised(bench: Bench, backlog: Backlog) -> Figures:
    with consuming(bench, "RabbitMQ", backlog.workload) as service:
        figures = timed_drain(service, service.effects)
        advice = _advice(service)
    log(advice)
    if backlog.advice not in advice:
        raise RunFailed(f"expected the advice {backlog.advice}, but got: {advice or 'none'}")
    return figures


def _keep_up(bench: Bench) -> Figures:
    """Keep three quarters of the slots busy, and expect no advice."""
    with (
        consuming(bench, "RabbitMQ", Workload(wait=0.1, messages=0)) as billing,
        Service(bench, billing.workload) as shop,
    ):
        shop.start(*postroom("relay", "run"))
        return uvloop.run(_produce_and_ask(shop, billing))


async def _produce_and_ask(shop: Service, billing: Service) -> Figures:
    async with producing(shop.workload) as producer:
        await producer.place_evenly(rate=1, seconds=1)
        wait_for(billing, billing.effects, 1)
        began = time.monotonic()
        placing = asyncio.create_task(producer.place_evenly(rate=55, seconds=20))
        while not (await asyncio.wait([placing], timeout=4))[0]:
            if advice := await asyncio.to_thread(_advice, billing):
                raise RunFailed(f"a consumer that keeps up got advice: {advice}")
        await placing
        return {"rate": billing.effects() / (time.monotonic() - began)}


def _advice(service: Service) -> str:
    status = json.loads(service.call(*postroom("sqlalchemy_consumer", "status", "--json")))
    return "".join(note for note in status["notes"] if " is behind: " in note)
