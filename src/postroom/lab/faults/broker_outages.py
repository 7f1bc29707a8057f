"""Inject faults into the broker and the connections to it."""

import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass

from postroom.lab.async_helpers import run_shielded
from postroom.lab.brokers.base import Blockable, BrokerServer, Proxyable, Unbindable
from postroom.lab.environment import create_topology
from postroom.lab.harness import Harness
from postroom.lab.servers.proxy import Proxy

_TRACK = "broker"
_CAPACITY = 20
"""Messages that a saturated broker accepts from a relay per publish timeout."""
_SIZE = 400
"""Approximate size of a message on the wire, in bytes."""


def server(harness: Harness) -> BrokerServer:
    """Return the broker's server, which the lab has started."""
    if harness.deployment.broker is None:
        raise LookupError("the lab did not start this broker")
    return harness.deployment.broker


async def crash(harness: Harness) -> None:
    """Kill all of the broker's processes with SIGKILL."""
    if not harness.broker_kills:
        # A long-running server would have persisted its topology before the crash.
        await run_shielded(server(harness).flush)
    await run_shielded(server(harness).kill)
    harness.broker_kills += 1
    harness.timeline.instant(_TRACK, "killed")
    harness.timeline.begin(_TRACK, "fault", "down")


async def shut_down(harness: Harness) -> None:
    """Shut the broker down cleanly."""
    await run_shielded(server(harness).stop)
    harness.timeline.begin(_TRACK, "fault", "down")


async def start(harness: Harness) -> None:
    """Restart the broker and wait until it accepts connections."""
    await run_shielded(server(harness).start)
    harness.timeline.end(_TRACK, "fault")


@asynccontextmanager
async def down(harness: Harness, how: Callable[[Harness], Awaitable[None]]) -> AsyncIterator[None]:
    """Stop the broker with `crash` or `shut_down`, and restart it after the block."""
    await how(harness)
    try:
        yield
    finally:
        await start(harness)


@asynccontextmanager
async def blocked(harness: Harness) -> AsyncIterator[None]:
    """Block publishes at the broker during the block."""
    broker = _blockable(harness)
    await run_shielded(broker.block_publishes)
    harness.timeline.begin(_TRACK, "fault", "publishes blocked")
    try:
        yield
    finally:
        await run_shielded(broker.unblock_publishes)
        harness.timeline.end(_TRACK, "fault")


@asynccontextmanager
async def unbound(harness: Harness) -> AsyncIterator[None]:
    """Make all messages unroutable during the block."""
    broker = harness.env.broker
    if not isinstance(broker, Unbindable):
        raise TypeError("this broker's routing cannot be removed")
    broker.unbind()
    with harness.timeline.fault(_TRACK, "routing removed", broker.bind):
        yield


def _blockable(harness: Harness) -> Blockable:
    for one in (harness.env.broker, harness.deployment.broker):
        if isinstance(one, Blockable):
            return one
    raise TypeError("this broker cannot block publishes")


@asynccontextmanager
async def frozen(harness: Harness) -> AsyncIterator[None]:
    """Freeze the broker during the block; its connections stay open."""
    server(harness).signal(signal.SIGSTOP)
    harness.timeline.begin(_TRACK, "frozen")
    try:
        yield
    finally:
        server(harness).signal(signal.SIGCONT)
        harness.timeline.end(_TRACK, "frozen")


@asynccontextmanager
async def without_topology(harness: Harness) -> AsyncIterator[None]:
    """Remove the shop's topology, and create it again after the block."""
    broker = harness.env.broker
    await run_shielded(broker.remove)
    harness.timeline.begin(_TRACK, "fault", "topology missing")
    try:
        yield
    finally:
        await create_topology(harness.env)
        harness.timeline.end(_TRACK, "fault")


@contextmanager
def behind_proxy(harness: Harness) -> Iterator[tuple[Proxy, str]]:
    """Yield a proxy to the broker, and the shop's broker URL through that proxy."""
    broker = harness.env.broker
    if not isinstance(broker, Proxyable):
        raise TypeError("this broker cannot be reached through a proxy")
    with Proxy(broker.host, broker.port, at=broker.proxy_port) as proxy:
        yield proxy, broker.proxied_url(proxy.port)


@dataclass(frozen=True, slots=True, kw_only=True)
class ThrottledPath:
    """A path to the broker that can be throttled."""

    url: str
    """The broker URL for relays that use this path."""
    saturate: Callable[[], None]
    relieve: Callable[[], None]


@contextmanager
def throttled_path(harness: Harness) -> Iterator[ThrottledPath]:
    """Yield a path through a proxy if it may use any port; otherwise throttle in `FaultyBroker`."""
    broker = harness.env.broker
    if not isinstance(broker, Proxyable) or broker.proxy_port:
        yield ThrottledPath(
            url=harness.env.broker_url,
            saturate=lambda: harness.set_broker_faults(
                "saturated", capacity=_CAPACITY / (broker.lease / 2)
            ),
            relieve=harness.set_broker_faults,
        )
        return

    with behind_proxy(harness) as (proxy, url):

        def saturate() -> None:
            proxy.throttle(_CAPACITY * _SIZE)
            harness.timeline.begin(_TRACK, "fault", "saturated")

        def relieve() -> None:
            proxy.throttle(None)
            harness.timeline.end(_TRACK, "fault")

        yield ThrottledPath(url=url, saturate=saturate, relieve=relieve)
