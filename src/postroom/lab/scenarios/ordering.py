"""Scenarios that check a key's order when one of its messages is refused."""

from collections.abc import Sequence

from postroom.lab import inspection
from postroom.lab.faults.planted_bugs import NO_HOLD
from postroom.lab.harness import Stage
from postroom.lab.processes import Actor
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios.helpers import LONG_LEASE, OVERSIZED, RAISED_LIMIT
from postroom.message import State
from postroom.store import Query


async def refused_for_now(stage: Stage) -> None:
    """The broker refuses one message three times; its key waits, and other keys continue."""
    refused = stage.place(0)
    stage.place(0)
    stage.place(0)
    stage.fault("refuses one message", refuse={refused: 3})
    stage.start_consumers()
    relay = stage.start("relay", **LONG_LEASE)
    service = stage.start("orders", orders=60)
    await stage.ended(service)
    await stage.still()
    stage.check("the message was refused three times", len(relay.said("Retried")) == 3)
    stage.check("only the refused message used attempts", inspection.attempts(stage.places) == 3)


async def refused_for_good(stage: Stage) -> None:
    """An oversized message becomes dead, its key continues, and it is replayed later."""
    large = stage.place(0, note=OVERSIZED)
    stage.place(0)
    stage.start_consumers()
    relay = stage.start("relay", **LONG_LEASE)
    service = stage.start("orders", orders=40)
    await stage.ended(service)
    await stage.still()
    stage.check(
        "the oversized message is dead, with a reason",
        bool(inspection.reasons(stage.places).get(large)),
    )
    stage.check("no other message is dead", stage.states()["dead"] == 1)
    stage.excused.add(large)
    await _with_larger_limit(stage, relay)
    async with stage.desk() as desk:
        replayed = await desk.replay(Query(ids=[large]))
    stage.check("one message was replayed", replayed == 1)
    stage.healed()
    await stage.still()
    stage.check("no dead letter remains", stage.states()["dead"] == 0)


async def parked_key(stage: Stage) -> None:
    """An oversized message is parked, and its key waits until it is replayed."""
    large, relay = await _park(stage)
    await _with_larger_limit(stage, relay)
    async with stage.desk() as desk:
        replayed = await desk.replay(Query(ids=[large]))
    stage.check("one message was replayed", replayed == 1)
    stage.healed()
    await stage.still()
    stage.check("no dead or held message remains", _at_rest(stage) == (0, 0))


async def released_key(stage: Stage) -> None:
    """An oversized message is parked, and its key is released to continue without it."""
    large, _ = await _park(stage)
    async with stage.desk() as desk:
        released = await desk.release(Query(ids=[large]))
    stage.check("one key was released", released == 1)
    stage.healed()
    await stage.still()
    stage.check("only the dead message remains", _at_rest(stage) == (1, 0))


async def ends_connection(stage: Stage) -> None:
    """One message makes the broker close the connection, which fails its whole batch."""
    for number in range(1, 6):
        stage.place(number)
    killer = stage.place(0)
    stage.place(0)
    for number in range(1, 10):
        stage.place(number)
    stage.fault("closes the connection on one message", closes_on=(killer,), closes=4)
    stage.start_consumers()
    relay = stage.start("relay", **LONG_LEASE)
    service = stage.start("orders", orders=40)
    await stage.ended(service)
    await stage.still()
    suspected = {line["id"] for line in relay.said("Suspected")}
    stage.check("the message that closes the connection was suspected", killer in suspected)
    blamed = {line["id"] for line in relay.said("Retried")}
    stage.check("no other message used attempts", blamed == {killer})


async def _park(stage: Stage) -> tuple[str, Actor]:
    large = stage.place(0, note=OVERSIZED)
    stage.place(0)
    stage.place(0)
    stage.start_consumers()
    relay = stage.start("relay", on_dead="park", **LONG_LEASE)
    service = stage.start("orders", orders=40)
    await stage.ended(service)
    await stage.still()
    dead, held = _at_rest(stage)
    stage.check("the message is parked and the rest of its key is held", dead == 1 and held >= 2)
    stage.check("no other message is unsent", sum(_unsent(stage).values()) == 0)
    return large, relay


async def _with_larger_limit(stage: Stage, relay: Actor) -> None:
    await stage.stop(relay)
    relay.start(max_message_bytes=RAISED_LIMIT)
    await stage.ready(relay)


def _at_rest(stage: Stage) -> tuple[int, int]:
    states = stage.states()
    return states["dead"], states["held"]


def _unsent(stage: Stage) -> dict[str, int]:
    return {state: stage.states()[state] for state in (State.READY, State.WAITING)}


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="refused-for-now",
        summary="the broker refuses a message three times; its key keeps its order",
        play=refused_for_now,
        plants=(NO_HOLD,),
        figures=("out_of_order",),
    ),
    Scenario(
        name="refused-for-good",
        summary="an oversized message becomes dead, its key continues, and it is replayed",
        play=refused_for_good,
    ),
    Scenario(
        name="parked-key",
        summary="an oversized message is parked; its key waits until it is replayed",
        play=parked_key,
    ),
    Scenario(
        name="released-key",
        summary="an oversized message is parked; an operator releases its key",
        play=released_key,
    ),
    Scenario(
        name="ends-connection",
        summary="one message makes the broker close the connection; only it uses attempts",
        play=ends_connection,
    ),
)
