"""Inject faults into the broker and the connections to it."""

import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass

from postroom.lab.async_helpers import to_its_end
from postroom.lab.brokers.base import BrokerServer, Routed, Starved, Wired
from postroom.lab.environment import furnish
from postroom.lab.harness import Stage
from postroom.lab.servers.proxy import Proxy

_LANE = "broker"
_CAPACITY = 20
"""Messages that a saturated broker accepts from a relay per publish timeout."""
_SIZE = 400
"""Approximate size of a message on the wire, in bytes."""


def server(stage: Stage) -> BrokerServer:
    """Return the broker's server, which the lab has started."""
    if stage.site.broker is None:
        raise LookupError("the lab did not start this broker")
    return stage.site.broker


async def crash(stage: Stage) -> None:
    """Kill all of the broker's processes with SIGKILL."""
    if not stage.broker_kills:
        # A long-running server would have persisted its topology before the crash.
        await to_its_end(server(stage).flush)
    await to_its_end(server(stage).kill)
    stage.broker_kills += 1
    stage.marks.point(_LANE, "killed")
    stage.marks.begin(_LANE, "fault", "down")


async def shut_down(stage: Stage) -> None:
    """Shut the broker down cleanly."""
    await to_its_end(server(stage).stop)
    stage.marks.begin(_LANE, "fault", "down")


async def start(stage: Stage) -> None:
    """Restart the broker and wait until it accepts connections."""
    await to_its_end(server(stage).start)
    stage.marks.end(_LANE, "fault")


@asynccontextmanager
async def down(stage: Stage, how: Callable[[Stage], Awaitable[None]]) -> AsyncIterator[None]:
    """Stop the broker with `crash` or `shut_down`, and restart it after the block."""
    await how(stage)
    try:
        yield
    finally:
        await start(stage)


@asynccontextmanager
async def starved(stage: Stage) -> AsyncIterator[None]:
    """Block publishes at the broker during the block."""
    broker = _starved(stage)
    await to_its_end(broker.starve)
    stage.marks.begin(_LANE, "fault", "publishes blocked")
    try:
        yield
    finally:
        await to_its_end(broker.feed)
        stage.marks.end(_LANE, "fault")


@asynccontextmanager
async def unbound(stage: Stage) -> AsyncIterator[None]:
    """Make all messages unroutable during the block."""
    broker = stage.places.broker
    if not isinstance(broker, Routed):
        raise TypeError("this broker's routing cannot be removed")
    broker.unbind()
    stage.marks.begin(_LANE, "fault", "routing removed")
    try:
        yield
    finally:
        broker.bind()
        stage.marks.end(_LANE, "fault")


def _starved(stage: Stage) -> Starved:
    for one in (stage.places.broker, stage.site.broker):
        if isinstance(one, Starved):
            return one
    raise TypeError("this broker cannot block publishes")


@asynccontextmanager
async def frozen(stage: Stage) -> AsyncIterator[None]:
    """Freeze the broker during the block; its connections stay open."""
    server(stage).signal(signal.SIGSTOP)
    stage.marks.begin(_LANE, "frozen")
    try:
        yield
    finally:
        server(stage).signal(signal.SIGCONT)
        stage.marks.end(_LANE, "frozen")


@asynccontextmanager
async def bare(stage: Stage) -> AsyncIterator[None]:
    """Remove the shop's topology, and create it again after the block."""
    broker = stage.places.broker
    await to_its_end(broker.remove)
    stage.marks.begin(_LANE, "fault", "topology missing")
    try:
        yield
    finally:
        await furnish(stage.places)
        stage.marks.end(_LANE, "fault")


@contextmanager
def behind_proxy(stage: Stage) -> Iterator[tuple[Proxy, str]]:
    """Yield a proxy to the broker, and the shop's broker URL through that proxy."""
    broker = stage.places.broker
    if not isinstance(broker, Wired):
        raise TypeError("this broker cannot be reached through a proxy")
    with Proxy(broker.host, broker.port, at=broker.proxy_port) as proxy:
        yield proxy, broker.through(proxy.port)


@dataclass(frozen=True, slots=True, kw_only=True)
class Narrows:
    """A path to the broker that can be throttled."""

    address: str
    """The broker URL for relays that use this path."""
    saturate: Callable[[], None]
    relieve: Callable[[], None]


@contextmanager
def narrows(stage: Stage) -> Iterator[Narrows]:
    """Yield a path through a proxy if it may use any port; otherwise throttle in `FaultyBroker`."""
    broker = stage.places.broker
    if not isinstance(broker, Wired) or broker.proxy_port:
        yield Narrows(
            address=stage.places.broker_address,
            saturate=lambda: stage.fault("saturated", capacity=_CAPACITY / (broker.lease / 2)),
            relieve=stage.fault,
        )
        return

    with behind_proxy(stage) as (proxy, address):

        def saturate() -> None:
            proxy.throttle(_CAPACITY * _SIZE)
            stage.marks.begin(_LANE, "fault", "saturated")

        def relieve() -> None:
            proxy.throttle(None)
            stage.marks.end(_LANE, "fault")

        yield Narrows(address=address, saturate=saturate, relieve=relieve)
