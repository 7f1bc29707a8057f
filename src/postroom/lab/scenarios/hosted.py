"""Service Bus and SQS scenarios: locks, throttling, cut connections and duplicate detection."""

import signal
from collections.abc import Sequence
from functools import partial

from postroom.lab import inspection
from postroom.lab.brokers.base import STAND_IN, RequestProxy
from postroom.lab.faults import broker_outages, hosted
from postroom.lab.faults.kill_points import KillPoint
from postroom.lab.harness import Harness
from postroom.lab.processes import Process
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import (
    BROKER_OUTAGE,
    LONG_LEASE,
    RECOVERY_TIMEOUT,
    OutageReports,
    check_no_attempts,
    open_shop,
    wait_for_event,
    wait_until_relays_send,
)
from postroom.message import State
from postroom.store import Query

SCENARIOS = Scenarios()

_ROUNDS = 3
_CREDITS = 20
"""Messages a second in `throttled`. An order costs three: it is sent once and delivered twice."""


@SCENARIOS.add("lock-expiry", needs_broker=STAND_IN, customers=3)
async def lock_expiry(harness: Harness) -> None:
    """Session locks or visibility timeouts expire while handlers run."""
    harness.start("relay", **LONG_LEASE)
    harness.start_consumers(2, pause=0.5)
    for _ in range(_ROUNDS):
        for group in harness.env.consumers:
            # New orders for each group, which may have finished while we waited for the other.
            for number in range(2 * harness.customers):
                harness.place_order(number % harness.customers)
            await harness.wait_until(f"{group} runs a handler", partial(_handling, harness, group))
            await hosted.expire_locks(harness, group)
    harness.start_recovery()
    await check_no_attempts(harness)
    for group in harness.env.consumers:
        expired = hosted.counters(harness, group).expired_locks
        harness.check(f"locks of {group} expired ({expired})", expired >= _ROUNDS)
        dropped = _ids("Duplicate", *_processes(harness, group))
        harness.check(f"{group} dropped redelivered messages ({len(dropped)})", bool(dropped))


def _handling(harness: Harness, group: str) -> bool:
    return any(
        len(one.logged("Handling")) > len(one.logged("Handled"))
        for one in _processes(harness, group)
    )


@SCENARIOS.add("lock-renewal", needs_broker=STAND_IN)
async def lock_renewal(harness: Harness) -> None:
    """A handler outlasts the lock duration, and renewals keep its lock."""
    lock_duration = hosted.stand_in(harness).lock_duration
    harness.place_order(0)
    harness.start("relay", **LONG_LEASE)
    consumers = harness.start_consumers(pause=2 * lock_duration)
    for consumer in consumers:
        await wait_for_event(harness, consumer, "Acknowledged", 0, 30)
    await check_no_attempts(harness)
    took = min(float(str(one.logged("Committed")[0]["seconds"])) for one in consumers)
    harness.check(f"the handlers outlasted the lock duration ({took:.1f} s)", took > lock_duration)
    counters = hosted.counters(harness)
    harness.check("no lock expired", counters.expired_locks == 0)
    harness.check("each consumer acquired the lock once", counters.acquired_locks == len(consumers))
    harness.check("nothing was delivered twice", not _ids("Duplicate", *consumers))


@SCENARIOS.add("throttled", needs_broker=STAND_IN, customers=40, timed=True)
async def throttled(harness: Harness) -> None:
    """The broker throttles relays and consumers; no attempt is counted.

    The broker refuses every request, and then allows less than the shop needs.
    """
    services = await open_shop(harness)
    # On SNS, a relay that is throttled before its first publish retries without logging Paused.
    await wait_until_relays_send(harness)
    reports = OutageReports(harness, BROKER_OUTAGE, "relay")
    with hosted.throttled(harness, 0):
        await reports.wait_for_all()
        for group in harness.env.consumers:
            await harness.wait_until(
                f"{group} is throttled", partial(_is_throttled, harness, group)
            )
    before = _throttled_publishes(harness)
    harness.check(f"publishes were throttled ({before})", before > 0)
    with hosted.throttled(harness, _CREDITS):
        await harness.wait_for_effects(2 * _CREDITS)
        await harness.wait_until(
            "publishes exceed the limit", lambda: _throttled_publishes(harness) > before
        )
        await harness.stop(*services)
    harness.start_recovery()
    await harness.check_recovery("the throttling ended", RECOVERY_TIMEOUT)
    await check_no_attempts(harness)


def _is_throttled(harness: Harness, group: str) -> bool:
    return hosted.counters(harness, group).throttled > 0


def _throttled_publishes(harness: Harness) -> int:
    total = hosted.counters(harness).throttled
    return total - sum(hosted.counters(harness, one).throttled for one in harness.env.consumers)


@SCENARIOS.add("connections-cut", needs_broker=STAND_IN, timed=True)
async def connections_cut(harness: Harness) -> None:
    """The broker drops all connections under load, three times."""
    services = await open_shop(harness)
    for _ in range(_ROUNDS):
        reports = OutageReports(harness, BROKER_OUTAGE, "consumer")
        before = hosted.counters(harness).acquired_locks
        cut = await hosted.cut_connections(harness)
        harness.start_recovery()
        if not isinstance(harness.env.broker, RequestProxy):  # an HTTP request is just repeated
            await reports.wait_for_all()
        await harness.check_recovery(f"{cut} connections were cut", RECOVERY_TIMEOUT)
        locks = hosted.counters(harness).acquired_locks - before
        harness.check(f"locks were acquired again ({locks})", locks > 0)
    await harness.stop(*services)
    await check_no_attempts(harness)


@SCENARIOS.add("competing-sessions", needs_broker=STAND_IN, customers=20)
async def competing_consumers(harness: Harness) -> None:
    """Two processes of each consumer share the keys; one freezes, one is killed.

    Both stop between a commit and its acknowledgement, so the successor gets that message again.
    """
    pairs = [
        [
            harness.start("consumer", f"{group}-{number}", consumer=group, point=point)
            for number, point in (
                (1, KillPoint(event="Committed", nth=15, signal=how)),
                (2, None),
            )
        ]
        for group, how in (("shipping", signal.SIGSTOP), ("billing", signal.SIGKILL))
    ]
    for consumer in harness.with_role("consumer"):
        await wait_for_event(harness, consumer, "Subscribed", 0, 30)
    harness.start("relay", **LONG_LEASE)
    service = harness.start("orders", per_second=20)
    (frozen, _), (killed, _) = pairs
    await harness.wait_frozen(frozen)
    await harness.wait_exited(killed)
    for first, second in pairs:
        last = first.logged("Committed")[-1]
        await harness.wait_until(
            f"{second.name} takes over a key of {first.name}",
            partial(_dropped, second, str(last["id"])),
        )
        shared = float(str(second.logged("Committed")[0]["t"])) < float(str(last["t"]))
        harness.check(f"{first.name} and {second.name} both worked before the fault", shared)
    expired = hosted.counters(harness, frozen.config.consumer).expired_locks
    harness.check(f"the locks of the frozen process expired ({expired})", expired > 0)
    frozen.resume()
    killed.start(point=None)
    harness.start_recovery()
    await harness.wait_for_effects(40)
    harness.check("the resumed process keeps running", frozen.running)
    await harness.stop(service)
    await check_no_attempts(harness)


def _dropped(process: Process, message_id: str) -> bool:
    return message_id in _ids("Duplicate", process)


@SCENARIOS.add("duplicate-detection", needs_broker=STAND_IN)
async def duplicate_detection(harness: Harness) -> None:
    """The broker drops a resend after a crash, but delivers an operator's replay."""
    async with broker_outages.without_topology(harness):
        hosted.stand_in(harness).detects_duplicates = True
    ids = [harness.place_order(number % harness.customers) for number in range(20)]
    relay = harness.start("relay", point=KillPoint(event="Published"))
    await harness.wait_exited(relay)
    arrived = len(harness.env.broker.arrivals())
    relay.start(point=None)
    consumers = harness.start_consumers()
    harness.start_recovery()
    await harness.drain()
    dropped = hosted.counters(harness).dropped_duplicates
    harness.check(f"the broker dropped the resent messages ({dropped})", dropped >= arrived > 0)
    harness.check("no resent message was accepted", harness.resent() == 0)

    async with harness.desk() as desk:
        replayed = await desk.replay(Query(ids=ids[:1], states=[State.SENT]))
    harness.check("one message was replayed", replayed == 1)
    await harness.drain()
    harness.check("the broker accepted the replay", inspection.arrived(harness.env, ids[0]) == 2)
    for consumer in consumers:
        harness.check(f"{consumer.name} received the replay", _dropped(consumer, ids[0]))


def _processes(harness: Harness, group: str) -> Sequence[Process]:
    return [one for one in harness.with_role("consumer") if one.config.consumer == group]


def _ids(event: str, *processes: Process) -> set[str]:
    return {str(record["id"]) for one in processes for record in one.logged(event)}
