"""Scenarios that check a key's order when one of its messages is refused."""

from postroom.lab import inspection
from postroom.lab.faults.planted_bugs import NO_HOLD
from postroom.lab.harness import Harness
from postroom.lab.processes import Process
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import LONG_LEASE, OVERSIZED, RAISED_LIMIT
from postroom.message import State
from postroom.store import Query

SCENARIOS = Scenarios()


@SCENARIOS.add("refused-for-now", plants=(NO_HOLD,), figures=("out_of_order",))
async def refused_for_now(harness: Harness) -> None:
    """The broker refuses a message three times; its key keeps its order."""
    refused = harness.place_order(0)
    harness.place_order(0)
    harness.place_order(0)
    harness.set_broker_faults("refuses one message", refuse={refused: 3})
    relay = await _run_shop(harness, orders=60)
    harness.check("the message was refused three times", len(relay.logged("Retried")) == 3)
    harness.check("only the refused message used attempts", inspection.attempts(harness.env) == 3)


@SCENARIOS.add("refused-for-good")
async def refused_for_good(harness: Harness) -> None:
    """An oversized message becomes dead, its key continues, and it is replayed."""
    large = harness.place_order(0, note=OVERSIZED)
    harness.place_order(0)
    relay = await _run_shop(harness, orders=40)
    harness.check(
        "the oversized message is dead, with a reason",
        bool(inspection.reasons(harness.env).get(large)),
    )
    harness.check("no other message is dead", harness.states()["dead"] == 1)
    harness.order_exempt.add(large)
    await _replay_with_larger_limit(harness, relay, large)
    harness.check("no dead letter remains", harness.states()["dead"] == 0)


@SCENARIOS.add("parked-key")
async def parked_key(harness: Harness) -> None:
    """An oversized message is parked; its key waits until it is replayed."""
    large, relay = await _park(harness)
    await _replay_with_larger_limit(harness, relay, large)
    harness.check("no dead or held message remains", _dead_and_held(harness) == (0, 0))


@SCENARIOS.add("released-key")
async def released_key(harness: Harness) -> None:
    """An oversized message is parked; an operator releases its key."""
    large, _ = await _park(harness)
    async with harness.desk() as desk:
        released = await desk.release(Query(ids=[large]))
    harness.check("one key was released", released == 1)
    harness.start_recovery()
    await harness.drain()
    harness.check("only the dead message remains", _dead_and_held(harness) == (1, 0))


@SCENARIOS.add("ends-connection")
async def ends_connection(harness: Harness) -> None:
    """One message makes the broker close the connection; only it uses attempts."""
    for number in range(1, 6):
        harness.place_order(number)
    killer = harness.place_order(0)
    harness.place_order(0)
    for number in range(1, 10):
        harness.place_order(number)
    harness.set_broker_faults("closes the connection on one message", closes_on=(killer,), closes=4)
    relay = await _run_shop(harness, orders=40)
    suspected = {record["id"] for record in relay.logged("Suspected")}
    harness.check("the message that closes the connection was suspected", killer in suspected)
    attempted = {record["id"] for record in relay.logged("Retried")}
    harness.check("no other message used attempts", attempted == {killer})


async def _run_shop(harness: Harness, *, orders: int, on_dead: str = "continue") -> Process:
    """Process the backlog and that many more orders; return the relay."""
    harness.start_consumers()
    relay = harness.start("relay", on_dead=on_dead, **LONG_LEASE)
    await harness.wait_exited(harness.start("orders", orders=orders))
    await harness.drain()
    return relay


async def _park(harness: Harness) -> tuple[str, Process]:
    large = harness.place_order(0, note=OVERSIZED)
    harness.place_order(0)
    harness.place_order(0)
    relay = await _run_shop(harness, on_dead="park", orders=40)
    dead, held = _dead_and_held(harness)
    harness.check("the message is parked and the rest of its key is held", dead == 1 and held >= 2)
    harness.check("no other message is unsent", sum(_unsent(harness).values()) == 0)
    return large, relay


async def _replay_with_larger_limit(harness: Harness, relay: Process, large: str) -> None:
    await harness.stop(relay)
    relay.start(max_message_bytes=RAISED_LIMIT)
    await harness.wait_ready(relay)
    async with harness.desk() as desk:
        replayed = await desk.replay(Query(ids=[large]))
    harness.check("one message was replayed", replayed == 1)
    harness.start_recovery()
    await harness.drain()


def _dead_and_held(harness: Harness) -> tuple[int, int]:
    states = harness.states()
    return states["dead"], states["held"]


def _unsent(harness: Harness) -> dict[str, int]:
    return {state: harness.states()[state] for state in (State.READY, State.WAITING)}
