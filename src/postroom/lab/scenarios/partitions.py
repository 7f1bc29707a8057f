"""A storm on partitioned consumer groups: processes join, leave, freeze and are killed."""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import count
from typing import Literal

from postroom._internal.tasks import task_group
from postroom.lab import inspection
from postroom.lab.brokers.base import PARTITIONS
from postroom.lab.harness import MAX_WAIT, Harness
from postroom.lab.processes import Process
from postroom.lab.scenario import Scenarios

SCENARIOS = Scenarios()

_Fault = Literal["killed", "frozen", "stopped"]

_PROCESSES = 3
"""Processes of each consumer."""
_CONSUMER = {"pause": 0.005, "starts": 100}
"""The crash-loop limit is high, because the storm causes every crash, not a message."""
_FAULTS: Sequence[_Fault] = ("killed", "frozen", "stopped", "killed")
_INTERVAL = (0.5, 1.5)
"""Seconds between two faults of a group."""
_ABSENCE = (0.2, 2.0)
"""Seconds until a process that has exited joins again."""
_FREEZE = (1.0, 7.0)
"""Seconds of a freeze: both shorter and longer than the brokers' timeouts in the lab."""
_RELAY_INTERVAL = (3.0, 8.0)


@SCENARIOS.add("partition-storm", needs_broker=PARTITIONS, partitions=12, customers=40, timed=True)
async def partition_storm(harness: Harness) -> None:
    """Processes that share a group's partitions join, leave, freeze and are killed."""
    harness.check_consumer_order = True
    consumers = harness.start_consumers(_PROCESSES, **_CONSUMER)
    relays = [harness.start("relay") for _ in range(2)]
    await harness.wait_ready()
    for _ in range(2):
        harness.start("orders", per_second=30, flaky=0.02)
    await harness.wait_until(
        "every process of both consumers handles orders",
        lambda: all(one.logged("Committed") for one in consumers),
    )
    until = time.monotonic() + harness.seconds
    seeds = count(harness.seed * 100)
    faults: Counter[_Fault] = Counter()
    async with task_group() as group:
        group.create_task(_kill_relays(harness, relays, _random(seeds), until))
        for name in harness.env.consumers:
            members = [one for one in consumers if one.config.consumer == name]
            group.create_task(_disrupt_group(harness, members, _random(seeds), until, faults))
    for fault, times in sorted(faults.items()):
        harness.check(f"consumer processes were {fault} and joined again ({times})", times > 0)
    harness.start_recovery()
    await harness.restore(relays=len(relays), consumers=_PROCESSES)
    await harness.drain(MAX_WAIT + harness.seconds)
    harness.check("no message became a dead letter", not inspection.reasons(harness.env))


def _random(seeds: Iterator[int]) -> random.Random:
    return random.Random(next(seeds))  # noqa: S311


async def _disrupt_group(
    harness: Harness,
    members: Sequence[Process],
    rng: random.Random,
    until: float,
    faults: Counter[_Fault],
) -> None:
    """Inject the faults in turn, each into a process that has none at the time."""
    healthy = list(members)

    async def disrupt(process: Process, fault: _Fault, seconds: float) -> None:
        await _inject(harness, process, fault, seconds)
        faults[fault] += 1
        healthy.append(process)

    turns = count()
    async with task_group() as group:
        while time.monotonic() < until:
            if healthy:
                fault = _FAULTS[next(turns) % len(_FAULTS)]
                seconds = rng.uniform(*(_FREEZE if fault == "frozen" else _ABSENCE))
                process = healthy.pop(rng.randrange(len(healthy)))
                group.create_task(disrupt(process, fault, seconds))
            await asyncio.sleep(rng.uniform(*_INTERVAL))


async def _kill_relays(
    harness: Harness, relays: Sequence[Process], rng: random.Random, until: float
) -> None:
    """Kill a relay now and then, so that the partitions also receive duplicates."""
    while (pause := rng.uniform(*_RELAY_INTERVAL)) < until - time.monotonic():
        await asyncio.sleep(pause)
        await _inject(harness, rng.choice(relays), "killed", 0)


async def _inject(harness: Harness, process: Process, fault: _Fault, seconds: float) -> None:
    """Take a process out for `seconds`, then let it join again."""
    if fault == "frozen":
        process.freeze()
        await asyncio.sleep(seconds)
        process.resume()
        return
    process.kill() if fault == "killed" else process.terminate()
    await harness.wait_exited(process)
    await asyncio.sleep(seconds)
    process.start()
    await harness.wait_ready(process)
