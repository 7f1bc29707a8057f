"""Inject the faults of Service Bus and SQS. Each waits until it has affected a client."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from postroom.lab.brokers.base import FaultCounters, StandIn
from postroom.lab.harness import Harness

_TRACK = "broker"


def stand_in(harness: Harness) -> StandIn:
    """Return the shop's broker, which must be a stand-in."""
    broker = harness.env.broker
    if not isinstance(broker, StandIn):
        raise TypeError("this broker is not a stand-in")
    return broker


def counters(harness: Harness, group: str | None = None) -> FaultCounters:
    """Return the counters of a group; by default, those of the whole topic."""
    return stand_in(harness).counters(group)


async def expire_locks(harness: Harness, group: str | None = None) -> int:
    """Expire the locks of a group, by default of all groups; return how many."""
    return await _repeat(harness, "locks expire", lambda: stand_in(harness).expire_locks(group))


async def cut_connections(harness: Harness) -> int:
    """Drop the connections of all clients; return how many."""
    return await _repeat(harness, "connections are cut", stand_in(harness).cut_connections)


async def refuse_requests(harness: Harness, seconds: float) -> int:
    """Throttle all requests for at least that long; return how many."""
    before = counters(harness).throttled
    with throttled(harness, 0):
        await asyncio.sleep(seconds)
        await harness.wait_until(
            "a request is throttled", lambda: counters(harness).throttled > before
        )
    return counters(harness).throttled - before


@contextmanager
def throttled(harness: Harness, per_second: int) -> Iterator[None]:
    """Limit the messages that are sent and delivered per second during the block."""
    stand_in(harness).throttle(per_second)
    with harness.timeline.fault(
        _TRACK,
        f"throttled to {per_second} messages a second",
        lambda: stand_in(harness).throttle(None),
    ):
        yield


async def _repeat(harness: Harness, what: str, fault: Callable[[], int]) -> int:
    """Repeat the fault until it returns a count other than zero."""
    count = 0

    def inject() -> bool:
        nonlocal count
        count = fault()
        return count > 0

    await harness.wait_until(what, inject)
    harness.timeline.begin(_TRACK, "fault", what)
    harness.timeline.end(_TRACK, "fault")
    return count
