"""Scenarios with a broker server that is killed, cut off, out of memory or missing its routes."""

import time

from postroom.lab import inspection, shop
from postroom.lab.brokers.base import (
    BLOCKING,
    DURABLE_SERVER,
    MANAGED_SERVER,
    PROXY,
    ROUTING,
    SIZE_LIMIT,
    TOPOLOGY,
    StandIn,
)
from postroom.lab.faults import broker_outages
from postroom.lab.faults.planted_bugs import NO_CONFIRM
from postroom.lab.harness import Harness
from postroom.lab.processes import Process
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import (
    BROKER_OUTAGE,
    RAISED_LIMIT,
    RECOVERY_TIMEOUT,
    OutageReports,
    check_no_attempts,
    open_shop,
    wait_for_event,
    wait_until_relays_send,
)

SCENARIOS = Scenarios()

_DETECTION_TIMEOUT = 20
"""Seconds allowed for detecting a dead connection, and for other processes to take over."""
_LARGE = "x" * 500_000
"""Above the limit of the lab's servers, and below the limit of the relay in `too_large`."""
_SIBLINGS = 20


@SCENARIOS.add("broker-killed", needs_broker=DURABLE_SERVER, dedicated_broker=True, timed=True)
async def broker_killed(harness: Harness) -> None:
    """The broker is killed under load, and later shut down cleanly."""
    services = await open_shop(harness)
    for how in (broker_outages.crash, broker_outages.shut_down):
        reports = OutageReports(harness, BROKER_OUTAGE, "relay", "consumer")
        async with broker_outages.down(harness, how):
            await reports.wait_for_all()
            await harness.wait_for_orders()
            # Stop ordering, to measure recovery time and not how fast a backlog drains.
            await harness.stop(*services)
        harness.start_recovery()
        await harness.check_recovery("the broker restarted", RECOVERY_TIMEOUT)
        for service in services:
            service.start()
        await harness.wait_for_effects(10)
    await harness.stop(*services)
    await check_no_attempts(harness)


@SCENARIOS.add("broker-killed-retrying", needs_broker=DURABLE_SERVER, dedicated_broker=True)
async def broker_killed_retrying(harness: Harness) -> None:
    """The broker is killed while messages wait in it for a retry."""
    poisoned = {harness.place_order(number, note=shop.POISON) for number in range(10)}
    for number in range(10):
        harness.place_order(number)
    harness.start("relay")
    consumers = harness.start_consumers(attempts=10, mode="broker")
    for consumer in consumers:
        await wait_for_event(harness, consumer, "HandlerFailed", 2 * len(poisoned))
    reports = OutageReports(harness, BROKER_OUTAGE, "consumer")
    async with broker_outages.down(harness, broker_outages.crash):
        await reports.wait_for_all()
    harness.start_recovery()
    await harness.drain()
    dead_lettered = sum(len(one.logged("DeadLettered")) for one in consumers)
    harness.check("every poison message was dead-lettered", dead_lettered >= 2 * len(poisoned))
    dead_letters = {
        (letter.group, letter.message_id) for letter in harness.env.broker.dead_letters()
    }
    expected = {(group, id_) for group in harness.env.consumers for id_ in poisoned}
    harness.check(
        "only the poison messages are dead letters of both consumers", dead_letters == expected
    )
    reasons = inspection.reasons(harness.env).values()
    harness.check(
        "each dead letter names the handler's error", all("unreadable" in text for text in reasons)
    )


@SCENARIOS.add("broker-cut", needs_broker=PROXY, timed=True)
async def broker_cut(harness: Harness) -> None:
    """A relay's and a consumer's packets to the broker are silently dropped."""
    with broker_outages.behind_proxy(harness) as (proxy, url):
        relay = harness.start("relay", "partitioned relay", broker_url=url)
        consumer = harness.start("consumer", "shipping-1", consumer="shipping", broker_url=url)
        harness.start("consumer", "billing-1", consumer="billing")
        services = [harness.start("orders", per_second=10) for _ in range(2)]
        await harness.wait_for_effects(10)
        harness.start("relay", "successor")
        harness.start("consumer", "shipping-2", consumer="shipping")
        await harness.wait_ready()
        proxy.silence()
        harness.timeline.begin("network", "fault", "packets dropped")
        await wait_for_event(harness, relay, "Paused", 0, _DETECTION_TIMEOUT)
        await wait_for_event(harness, consumer, "ConsumerPaused", 0, _DETECTION_TIMEOUT)
        await harness.check_recovery(
            "a relay and a consumer detected the network partition", _DETECTION_TIMEOUT
        )
        given = bool(relay.logged("LanesGiven"))
        harness.check("the relay released its lanes to one that can reach the broker", given)
        proxy.restore()
        harness.timeline.end("network", "fault")
        harness.start_recovery()
        await wait_for_event(harness, relay, "Resumed", 0)
        await wait_for_event(harness, consumer, "ConsumerResumed", 0)
        await harness.stop(*services)
        await harness.drain()
        await harness.stop(relay, consumer)
    await check_no_attempts(harness)
    for process in (relay, consumer):
        process.start(broker_url=harness.env.broker_url)


@SCENARIOS.add("broker-frozen", needs_broker=MANAGED_SERVER, dedicated_broker=True, timed=True)
async def broker_frozen(harness: Harness) -> None:
    """The broker freezes for a while with its connections open."""
    services = await open_shop(harness)
    reports = OutageReports(harness, BROKER_OUTAGE, "relay")
    async with broker_outages.frozen(harness):
        await reports.wait_for_all()
        await harness.wait_for_orders()
    harness.start_recovery()
    await harness.check_recovery("the broker resumed", RECOVERY_TIMEOUT)
    await harness.stop(*services)
    await check_no_attempts(harness)


@SCENARIOS.add(
    "broker-bare", needs_broker=TOPOLOGY, plants=(NO_CONFIRM,), figures=("lost",), timed=True
)
async def broker_bare(harness: Harness) -> None:
    """All processes start before the topics, streams or queues exist."""
    async with broker_outages.without_topology(harness):
        relays = [harness.start("relay", attempts=100) for _ in range(2)]
        harness.start_consumers()
        # A rate that the slowest consumers keep up with: the recovery is timed.
        services = [harness.start("orders", per_second=10) for _ in range(2)]
        await harness.wait_for_orders(60)
        if not harness.plant:
            await harness.wait_until(
                "the relays pause or retry", lambda: all(map(_is_backing_off, relays))
            )
            harness.check("no message was marked sent", harness.states()["sent"] == 0)
    harness.start_recovery()
    await harness.check_recovery("the topology was created", RECOVERY_TIMEOUT)
    await harness.stop(*services)
    await harness.drain()
    harness.check("no message became a dead letter", not inspection.reasons(harness.env))


@SCENARIOS.add("broker-blocked", needs_broker=BLOCKING, dedicated_broker=True, timed=True)
async def broker_blocked(harness: Harness) -> None:
    """The broker blocks publishes for a while, but keeps delivering."""
    services = await open_shop(harness)
    relays, consumers = harness.with_role("relay"), harness.with_role("consumer")
    # Service Bus and SNS block one topic, whose messages wait while the route goes on.
    pauses_route = not isinstance(harness.env.broker, StandIn)
    async with broker_outages.blocked(harness):
        if pauses_route:
            await OutageReports(harness, BROKER_OUTAGE, "relay").wait_for_all()
        else:
            await harness.wait_until(
                "a message is postponed", lambda: any(relay.logged("Retried") for relay in relays)
            )
        await harness.wait_for_orders()
        disturbed = [process.name for process in consumers if process.logged("ConsumerPaused")]
        harness.check(f"consumers kept running (paused: {disturbed})", not disturbed)
    harness.start_recovery()
    deadline = time.monotonic() + RECOVERY_TIMEOUT
    await harness.check_recovery("publishes were unblocked", RECOVERY_TIMEOUT)
    for relay in relays if pauses_route else ():
        # Each relay resumes after its own probe, and the order may have gone through the other.
        await wait_for_event(harness, relay, "Resumed", 0, deadline - time.monotonic())
    await harness.stop(*services)
    await check_no_attempts(harness)


@SCENARIOS.add(
    "broker-unbound",
    customers=40,
    needs_broker=ROUTING,
    plants=(NO_CONFIRM,),
    figures=("lost",),
)
async def broker_unbound(harness: Harness) -> None:
    """Messages are unroutable for a while, so they are refused and retried."""
    relays = [harness.start("relay", attempts=100) for _ in range(2)]
    harness.start_consumers()
    services = [harness.start("orders", per_second=40) for _ in range(2)]
    # A relay that got its lanes later would find only messages already waiting for a retry.
    await wait_until_relays_send(harness)
    await harness.wait_for_effects(10)
    async with broker_outages.unbound(harness):
        for relay in () if harness.plant else relays:
            await wait_for_event(harness, relay, "Retried", 0)
        await harness.wait_for_orders()
    harness.start_recovery()
    await harness.stop(*services)
    await harness.drain()
    harness.check("no message became a dead letter", not inspection.reasons(harness.env))
    attempts = inspection.attempts(harness.env)
    if getattr(harness.env.broker, "unbinds_by_denial", False):
        harness.check("denied writes were counted as attempts", attempts > 0)
    else:
        harness.check("waiting for a subscriber counted no attempt", not attempts)


@SCENARIOS.add("too-large", needs_broker=SIZE_LIMIT)
async def too_large(harness: Harness) -> None:
    """One of a key's twenty messages exceeds the broker's size limit.

    One of a key's twenty messages exceeds the broker's limit, in a batch with other keys.
    """
    large = ""
    for number in range(_SIBLINGS):
        if number == _SIBLINGS // 2:
            large = harness.place_order(0, note=_LARGE)
        else:
            harness.place_order(0)
        for other in range(1, 4):
            harness.place_order(other)
    harness.start_consumers()
    relay = harness.start("relay", attempts=3, max_message_bytes=RAISED_LIMIT)
    service = harness.start("orders", orders=40)
    await harness.wait_exited(service)
    await harness.drain()
    # If the broker does not report its limit, the relay finds the message by retrying.
    attempted = {record["id"] for record in (*relay.logged("Retried"), *relay.logged("Dead"))}
    harness.check("only the oversized message used attempts", attempted == {large})
    reasons = inspection.reasons(harness.env)
    harness.check("only the oversized message is dead", set(reasons) == {large})
    reason = str(reasons.get(large))
    harness.check(
        f"the dead letter's reason names its size ({reason})",
        any(w in reason for w in ("size", "bytes")),
    )


def _is_backing_off(relay: Process) -> bool:
    """Return whether a relay has paused or scheduled a retry."""
    return bool(relay.logged("Paused") or relay.logged("Retried"))
