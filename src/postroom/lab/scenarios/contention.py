"""A scenario with many writers on few keys: commit order must survive relay faults."""

import asyncio
import itertools
from collections.abc import Sequence

from postroom.lab import inspection
from postroom.lab.harness import Stage
from postroom.lab.processes import Actor
from postroom.lab.scenario import Scenario

_WRITERS = 8
_RELAYS = 4
_KEYS = 200
_MESSAGES = 3_000
_DAWDLES = 0.05
_EVERY = 0.4
"""Seconds between relay faults."""
_TURNS = 7
"""The minimum number of steps: two relays join, and two each are stopped, killed and frozen."""
_MOST_TURNS = 30
_LONGEST = 1800.0


async def contending_writers(stage: Stage) -> None:
    """Eight writers, 200 keys; relays join, leave, freeze and die; some messages are refused."""
    wanted = stage.messages or _MESSAGES
    stage.fault("refuses 1% of messages", refuse_every=100)
    services = [
        stage.start("orders", orders=wanted // _WRITERS, per_second=100_000, dawdles=_DAWDLES)
        for _ in range(_WRITERS)
    ]
    relays = [stage.start("relay", attempts=100) for _ in range(_RELAYS // 2)]
    await _trouble(stage, relays, services, wanted)
    stage.fault()
    stage.healed()
    await stage.still(_LONGEST)
    retried = sum(len(relay.said("Retried")) for relay in stage.actors_of("relay"))
    stage.check(f"messages were refused ({retried})", retried > 0)
    for event, what in (("LanesLost", "lost their lanes"), ("LanesGiven", "released lanes")):
        relays_that = sum(bool(relay.said(event)) for relay in stage.actors_of("relay"))
        stage.check(f"relays {what} ({relays_that})", relays_that > 0)
    stage.check(f"relays were killed ({stage.kills})", stage.kills > 0)


async def _trouble(
    stage: Stage, relays: list[Actor], services: Sequence[Actor], wanted: int
) -> None:
    """Add, freeze, kill and stop relays in turn while orders are being written."""
    for turn in itertools.count():
        # A relay that froze with SQLite's write lock, or with no lanes, has lost none.
        lost = any(relay.said("LanesLost") for relay in relays)
        enough = turn > (_TURNS if lost else _MOST_TURNS)
        if enough and not any(service.running for service in services):
            break
        if turn * 2 > _RELAYS and inspection.order_count(stage.places) > wanted / 2:
            stage.fault()
        if len(relays) < _RELAYS:
            relays.append(stage.start("relay", attempts=100))
        else:
            await _blow(stage, relays[turn % _RELAYS], turn)
        await asyncio.sleep(_EVERY)
    for relay in relays:
        relay.thaw()
        if not relay.running:
            relay.start()


async def _blow(stage: Stage, relay: Actor, turn: int) -> None:
    match turn % 3:
        case 0:
            relay.kill()
        case 1:
            relay.freeze()
            await asyncio.sleep(stage.places.broker.lease * 2)
            relay.thaw()
            return
        case _:
            await stage.stop(relay)
    relay.start()


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="contending-writers",
        summary="eight writers on 200 keys; relays join, leave, freeze and are killed",
        play=contending_writers,
        customers=_KEYS,
        at_broker=True,
    ),
)
