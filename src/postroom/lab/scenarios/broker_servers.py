"""Scenarios with a broker server that is killed, cut off, out of memory or missing its routes."""

import time
from collections.abc import Sequence

from postroom.lab import inspection, shop
from postroom.lab.brokers.base import ALARM, BARE, LIMIT, ROUTES, SERVER, WIRE
from postroom.lab.faults import broker_outages
from postroom.lab.faults.planted_bugs import NO_CONFIRM
from postroom.lab.harness import Stage
from postroom.lab.processes import Actor
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios.helpers import (
    BROKER_OUTAGE,
    RAISED_LIMIT,
    SOON,
    Complaints,
    nobodys_fault,
    open_shop,
    said_more,
)

_SILENCE = 20
"""Seconds allowed for detecting a dead connection, and for other processes to take over."""
_LARGE = "x" * 500_000
"""Above the limit of the lab's servers, and below the limit of the relay in `too_large`."""
_SIBLINGS = 20


async def broker_killed(stage: Stage) -> None:
    """The broker is killed under load and restarted; then it is shut down and restarted."""
    services = await open_shop(stage)
    for how in (broker_outages.crash, broker_outages.shut_down):
        complaints = Complaints(stage, BROKER_OUTAGE, "relay", "consumer")
        async with broker_outages.down(stage, how):
            await complaints.of_all()
            await stage.wait_for_orders()
            # Stop ordering, to measure recovery time and not how fast a backlog drains.
            await stage.stop(*services)
        stage.healed()
        await stage.goes_on("the broker restarted", SOON)
        for service in services:
            service.start()
        await stage.moving(10)
    await stage.stop(*services)
    await nobodys_fault(stage)


async def broker_killed_retrying(stage: Stage) -> None:
    """The broker is killed while messages wait in it for a retry."""
    poisoned = {stage.place(number, note=shop.POISON) for number in range(10)}
    for number in range(10):
        stage.place(number)
    stage.start("relay")
    consumers = stage.start_consumers(attempts=10, mode="broker")
    for consumer in consumers:
        await said_more(stage, consumer, "HandlerFailed", 2 * len(poisoned))
    complaints = Complaints(stage, BROKER_OUTAGE, "consumer")
    async with broker_outages.down(stage, broker_outages.crash):
        await complaints.of_all()
    stage.healed()
    await stage.still()
    given_up = sum(len(one.said("DeadLettered")) for one in consumers)
    stage.check("every poison message was dead-lettered", given_up >= 2 * len(poisoned))
    graves = {(grave.group, grave.message_id) for grave in stage.places.broker.graves()}
    every = {(group, id_) for group in stage.places.consumers for id_ in poisoned}
    stage.check("only the poison messages are dead letters of both consumers", graves == every)
    reasons = inspection.reasons(stage.places).values()
    stage.check(
        "each dead letter names the handler's error", all("unreadable" in text for text in reasons)
    )


async def broker_cut(stage: Stage) -> None:
    """One relay's and one consumer's packets to the broker are silently dropped."""
    with broker_outages.behind_proxy(stage) as (proxy, address):
        relay = stage.start("relay", "partitioned relay", broker=address)
        consumer = stage.start("consumer", "shipping-1", consumer="shipping", broker=address)
        stage.start("consumer", "billing-1", consumer="billing")
        services = [stage.start("orders", per_second=10) for _ in range(2)]
        await stage.moving(10)
        stage.start("relay", "successor")
        stage.start("consumer", "shipping-2", consumer="shipping")
        await stage.ready()
        proxy.silence()
        stage.marks.begin("network", "fault", "packets dropped")
        await said_more(stage, relay, "Paused", 0, _SILENCE)
        await said_more(stage, consumer, "ConsumerPaused", 0, _SILENCE)
        await stage.goes_on("a relay and a consumer detected the network partition", _SILENCE)
        given = bool(relay.said("LanesGiven"))
        stage.check("the relay released its lanes to one that can reach the broker", given)
        proxy.restore()
        stage.marks.end("network", "fault")
        stage.healed()
        await said_more(stage, relay, "Resumed", 0)
        await said_more(stage, consumer, "ConsumerResumed", 0)
        await stage.stop(*services)
        await stage.still()
        await stage.stop(relay, consumer)
    await nobodys_fault(stage)
    for actor in (relay, consumer):
        actor.start(broker=stage.places.broker_address)


async def broker_frozen(stage: Stage) -> None:
    """The broker is frozen with its connections open, and later resumed."""
    services = await open_shop(stage)
    complaints = Complaints(stage, BROKER_OUTAGE, "relay")
    async with broker_outages.frozen(stage):
        await complaints.of_all()
        await stage.wait_for_orders()
    stage.healed()
    await stage.goes_on("the broker resumed", SOON)
    await stage.stop(*services)
    await nobodys_fault(stage)


async def broker_bare(stage: Stage) -> None:
    """All processes start before the topology is created."""
    async with broker_outages.bare(stage):
        relays = [stage.start("relay", attempts=100) for _ in range(2)]
        stage.start_consumers()
        services = [stage.start("orders", per_second=20) for _ in range(2)]
        await stage.wait_for_orders(60)
        if not stage.plant:
            await stage.until("the relays pause or retry", lambda: all(map(_waits, relays)))
            stage.check("no message was marked sent", stage.states()["sent"] == 0)
    stage.healed()
    await stage.goes_on("the topology was created", SOON)
    await stage.stop(*services)
    await stage.still()
    stage.check("no message became a dead letter", not inspection.reasons(stage.places))


async def broker_blocked(stage: Stage) -> None:
    """The broker blocks publishes for a while, but keeps delivering."""
    services = await open_shop(stage)
    relays, consumers = stage.actors_of("relay"), stage.actors_of("consumer")
    async with broker_outages.starved(stage):
        await Complaints(stage, BROKER_OUTAGE, "relay").of_all()
        await stage.wait_for_orders()
        disturbed = [actor.name for actor in consumers if actor.said("ConsumerPaused")]
        stage.check(f"consumers kept running (paused: {disturbed})", not disturbed)
    stage.healed()
    until = time.monotonic() + SOON
    await stage.goes_on("publishes were unblocked", SOON)
    for relay in relays:
        # Each relay resumes after its own probe, and the order may have gone through the other.
        await said_more(stage, relay, "Resumed", 0, until - time.monotonic())
    await stage.stop(*services)
    await nobodys_fault(stage)


async def broker_unbound(stage: Stage) -> None:
    """Messages are unroutable for a while, so they are refused and retried."""
    relays = [stage.start("relay", attempts=100) for _ in range(2)]
    stage.start_consumers()
    services = [stage.start("orders", per_second=40) for _ in range(2)]
    # A relay that got its lanes later would find only messages already waiting for a retry.
    await stage.until("both relays send", lambda: all(relay.said("Sent") for relay in relays))
    await stage.moving(10)
    async with broker_outages.unbound(stage):
        for relay in () if stage.plant else relays:
            await said_more(stage, relay, "Retried", 0)
        await stage.wait_for_orders()
    stage.healed()
    await stage.stop(*services)
    await stage.still()
    stage.check("no message became a dead letter", not inspection.reasons(stage.places))
    stage.check("refusals were counted as attempts", inspection.attempts(stage.places) > 0)


async def too_large(stage: Stage) -> None:
    """One of a key's twenty messages exceeds the broker's limit, in a batch with other keys."""
    large = ""
    for number in range(_SIBLINGS):
        if number == _SIBLINGS // 2:
            large = stage.place(0, note=_LARGE)
        else:
            stage.place(0)
        for other in range(1, 4):
            stage.place(other)
    stage.start_consumers()
    relay = stage.start("relay", attempts=3, max_message_bytes=RAISED_LIMIT)
    service = stage.start("orders", orders=40)
    await stage.ended(service)
    await stage.still()
    # If the broker does not report its limit, the relay finds the message by retrying.
    blamed = {line["id"] for line in (*relay.said("Retried"), *relay.said("Dead"))}
    stage.check("only the oversized message used attempts", blamed == {large})
    reasons = inspection.reasons(stage.places)
    stage.check("only the oversized message is dead", set(reasons) == {large})
    told = str(reasons.get(large))
    stage.check(
        f"the dead letter's reason names its size ({told})",
        any(w in told for w in ("size", "bytes")),
    )


def _waits(relay: Actor) -> bool:
    """Return whether a relay has paused or scheduled a retry."""
    return bool(relay.said("Paused") or relay.said("Retried"))


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="broker-killed",
        summary="the broker is killed under load, and later shut down cleanly",
        play=broker_killed,
        of_broker=SERVER,
        alone_at_broker=True,
        timed=True,
    ),
    Scenario(
        name="broker-killed-retrying",
        summary="the broker is killed while messages wait in it for a retry",
        play=broker_killed_retrying,
        of_broker=SERVER,
        alone_at_broker=True,
    ),
    Scenario(
        name="broker-cut",
        summary="a relay's and a consumer's packets to the broker are silently dropped",
        play=broker_cut,
        of_broker=WIRE,
        timed=True,
    ),
    Scenario(
        name="broker-frozen",
        summary="the broker freezes for a while with its connections open",
        play=broker_frozen,
        of_broker=SERVER,
        alone_at_broker=True,
        timed=True,
    ),
    Scenario(
        name="broker-bare",
        summary="all processes start before the topics, streams or queues exist",
        play=broker_bare,
        of_broker=BARE,
        plants=(NO_CONFIRM,),
        figures=("lost",),
        timed=True,
    ),
    Scenario(
        name="broker-blocked",
        summary="the broker blocks publishes for a while, but keeps delivering",
        play=broker_blocked,
        of_broker=ALARM,
        alone_at_broker=True,
        timed=True,
    ),
    Scenario(
        name="broker-unbound",
        summary="messages are unroutable for a while, so they are refused and retried",
        play=broker_unbound,
        # With fewer keys, one relay sometimes owns the lanes of all of them.
        customers=40,
        of_broker=ROUTES,
        plants=(NO_CONFIRM,),
        figures=("lost",),
    ),
    Scenario(
        name="too-large",
        summary="one of a key's twenty messages exceeds the broker's size limit",
        play=too_large,
        of_broker=LIMIT,
    ),
)
