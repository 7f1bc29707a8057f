"""A scenario with many writers on few keys: commit order must survive relay faults."""

import asyncio
import itertools
from collections.abc import Sequence

from postroom.lab import inspection
from postroom.lab.harness import Harness
from postroom.lab.processes import Process
from postroom.lab.scenario import Scenarios

SCENARIOS = Scenarios()

_WRITERS = 8
_RELAYS = 4
_KEYS = 200
_MESSAGES = 3_000
_SLOW_COMMITS = 0.05
_FAULT_INTERVAL = 0.4
"""Seconds between relay faults."""
_MIN_STEPS = 7
"""The minimum number of steps: two relays join, and two each are stopped, killed and frozen."""
_MAX_STEPS = 30
_DRAIN_TIMEOUT = 1800.0


@SCENARIOS.add("contending-writers", customers=_KEYS, without_consumers=True)
async def contending_writers(harness: Harness) -> None:
    """Eight writers on 200 keys; relays join, leave, freeze and are killed.

    Eight writers, 200 keys; relays join, leave, freeze and die; some messages are refused.
    """
    wanted = harness.messages or _MESSAGES
    harness.set_broker_faults("refuses 1% of messages", refuse_every=100)
    services = [
        harness.start(
            "orders", orders=wanted // _WRITERS, per_second=100_000, slow_commits=_SLOW_COMMITS
        )
        for _ in range(_WRITERS)
    ]
    relays = [harness.start("relay", attempts=100) for _ in range(_RELAYS // 2)]
    await _disrupt_relays(harness, relays, services, wanted)
    harness.set_broker_faults()
    harness.start_recovery()
    await harness.drain(_DRAIN_TIMEOUT)
    retried = sum(len(relay.logged("Retried")) for relay in harness.with_role("relay"))
    harness.check(f"messages were refused ({retried})", retried > 0)
    for event, what in (("LanesLost", "lost their lanes"), ("LanesGiven", "released lanes")):
        relays_that = sum(bool(relay.logged(event)) for relay in harness.with_role("relay"))
        harness.check(f"relays {what} ({relays_that})", relays_that > 0)
    harness.check(f"relays were killed ({harness.kills})", harness.kills > 0)


async def _disrupt_relays(
    harness: Harness, relays: list[Process], services: Sequence[Process], wanted: int
) -> None:
    """Add, freeze, kill and stop relays in turn while orders are being written."""
    for step in itertools.count():
        # A relay that froze with SQLite's write lock, or with no lanes, has lost none.
        lost = any(relay.logged("LanesLost") for relay in relays)
        enough = step > (_MIN_STEPS if lost else _MAX_STEPS)
        if enough and not any(service.running for service in services):
            break
        if step * 2 > _RELAYS and inspection.order_count(harness.env) > wanted / 2:
            harness.set_broker_faults()
        if len(relays) < _RELAYS:
            relays.append(harness.start("relay", attempts=100))
        else:
            await _inject(harness, relays[step % _RELAYS], step)
        await asyncio.sleep(_FAULT_INTERVAL)
    for relay in relays:
        relay.resume()
        if not relay.running:
            relay.start()


async def _inject(harness: Harness, relay: Process, step: int) -> None:
    match step % 3:
        case 0:
            relay.kill()
            await harness.wait_exited(relay)
        case 1:
            relay.freeze()
            await asyncio.sleep(harness.env.broker.lease * 2)
            relay.resume()
            return
        case _:
            await harness.stop(relay)
    relay.start()
