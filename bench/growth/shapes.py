"""Each shape builds a situation of some size, and returns the work for one message in it.

`window` is how many messages to measure; it is the same at both sizes.
"""

import asyncio
import time
import urllib.request

from bench.growth.deployment import Counts, Deployment
from bench.growth.tasks import Counter
from postroom.lab.servers.postgresql import free_port

_BURST = 20
_DAY = 86_400_000_000
_BETWEEN_SCRAPES = 1.1
"""Seconds; a worker reuses its answer for one."""


async def delayed(deployment: Deployment, size: int, window: int) -> Counts:
    """Make a wave with one due time ready; its tasks are slow, and `backlog` counts their runs."""
    await deployment.load("slow", size, state="scheduled", due_at=_now())
    await deployment.start()
    return await _during(deployment, deployment.promoted, window)


async def retries(deployment: Deployment, size: int, window: int) -> Counts:
    """Do the same for calls that have failed once."""
    await deployment.load("slow", size, state="waiting", due_at=_now(), attempts=1, error="down")
    await deployment.start()
    return await _during(deployment, deployment.promoted, window)


async def backlog(deployment: Deployment, size: int, window: int) -> Counts:
    """Run the first of many ready calls."""
    await deployment.load("quick", size)
    await deployment.start()
    return await _during(deployment, deployment.handled, window)


async def hot_key(deployment: Deployment, size: int, window: int) -> Counts:
    """Reach the calls that follow one key's backlog; the work is per row of that backlog."""
    await deployment.load("slow", size, key="hot")
    await deployment.load("quick", window)
    await deployment.start()
    before = await deployment.counts()
    await deployment.wait_for(deployment.handled, window)
    return await deployment.counts_since(before, per=size)


async def snapshot(deployment: Deployment, size: int, window: int) -> Counts:
    """Run calls after many have passed under an open snapshot, beside one that never ends."""
    async with deployment.snapshot():
        await deployment.load("endless", 1, key="endless")
        await deployment.load("quick", size)
        await deployment.sql(
            "update postroom_outbox set state = 'sent', settled_at = :now where type like :type",
            now=_now(),
            type="%quick",
        )
        await deployment.start()
        return await _in_bursts(deployment, window)


async def defers(deployment: Deployment, size: int, _window: int, *, unique: bool) -> Counts:
    """Defer many calls in one transaction, after the tables were analyzed while they were small."""
    task = deployment.tasks["slow"]

    async def defer(numbers: range) -> None:
        async with deployment.app.begin() as session:
            for number in numbers:
                await (task.using(unique=str(number)) if unique else task).defer(session)

    await defer(range(-5, 0))
    await deployment.start()
    await asyncio.sleep(2)  # for the worker's first reads
    before = await deployment.counts()
    await defer(range(size))
    await asyncio.sleep(0.2)  # PostgreSQL counts a session's rows once it has ended
    return await deployment.counts_since(before, per=size)


async def dead_letters(deployment: Deployment, size: int, window: int) -> Counts:
    """Run calls beside many dead letters."""
    await deployment.load("quick", size, state="dead", settled_at=_now(), error="given up")
    await deployment.start()
    return await _in_bursts(deployment, window)


async def scrape(deployment: Deployment, size: int, window: int) -> Counts:
    """Request `/metrics` again and again beside many delayed calls."""
    await deployment.load("quick", size, state="scheduled", due_at=_now() + _DAY)
    return await _scrapes(deployment, window)


async def scrape_backlog(deployment: Deployment, size: int, window: int) -> Counts:
    """Do the same beside the backlog of a consumer that is down."""
    await deployment.load("quick", size, route="inbox:down")
    return await _scrapes(deployment, window)


async def consumers(deployment: Deployment, size: int, window: int) -> Counts:
    """Run the calls of one consumer while the others of its process are idle."""
    await deployment.start(consumers=size)
    return await _in_bursts(deployment, window)


async def processes(deployment: Deployment, size: int, window: int) -> Counts:
    """Share a backlog among many processes."""
    await deployment.start(processes=size)
    await asyncio.sleep(15)  # lanes move at renewals
    before = await deployment.counts()
    await deployment.load("quick", window)
    await deployment.wait_for(deployment.handled, window)
    await asyncio.sleep(1)  # for the last settles
    return await deployment.counts_since(before, per=window)


async def _during(deployment: Deployment, counter: Counter, window: int) -> Counts:
    await deployment.wait_for(counter, window // 3)
    before = await deployment.counts()
    first = counter.value
    await deployment.wait_for(counter, first + window)
    return await deployment.counts_since(before, per=counter.value - first)


async def _in_bursts(deployment: Deployment, window: int) -> Counts:
    """Put a few calls whenever the previous ones have run; a first window is the warm-up."""

    async def run_window() -> None:
        for _ in range(window // _BURST):
            expected = deployment.handled.value + _BURST
            await deployment.load("quick", _BURST)
            await deployment.wait_for(deployment.handled, expected)
            await asyncio.sleep(0.1)

    await run_window()
    before = await deployment.counts()
    await run_window()
    return await deployment.counts_since(before, per=window)


async def _scrapes(deployment: Deployment, count: int) -> Counts:
    address = f"127.0.0.1:{free_port()}"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    async def request(times: int) -> None:
        for _ in range(times):
            with await asyncio.to_thread(opener.open, f"http://{address}/metrics") as response:
                assert b"postroom_database_up 1" in response.read()
            await asyncio.sleep(_BETWEEN_SCRAPES)

    await deployment.start("--listen", address)
    await request(2)
    before = await deployment.counts()
    await request(count)
    return await deployment.counts_since(before, per=count)


def _now() -> int:
    return time.time_ns() // 1000
