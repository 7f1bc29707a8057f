"""Relay scenarios: kills, freezes, many relays and graceful shutdown."""

import signal
from collections.abc import Sequence

from postroom.lab import inspection
from postroom.lab.faults.kill_points import WRITE_LOCKED, KillPoint
from postroom.lab.faults.planted_bugs import MARK_FIRST, NO_FENCE
from postroom.lab.harness import Harness
from postroom.lab.processes import Process
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import (
    LONG_LEASE,
    OVERSIZED,
    RAISED_LIMIT,
    check_no_attempts,
    wait_for_event,
)

SCENARIOS = Scenarios()


@SCENARIOS.add("crash-before-publish", plants=(MARK_FIRST,), figures=("lost",))
async def crash_before_publish(harness: Harness) -> None:
    """The relay is killed between reading a batch and publishing it."""
    service = harness.start("orders", orders=80, per_second=400)
    await harness.wait_exited(service)
    relay = harness.start("relay", point=KillPoint(event="Read"))
    await harness.wait_exited(relay)
    if not harness.plant:
        harness.check("messages are still ready after the kill", harness.states()["ready"] > 0)
    harness.start_consumers()
    for number in range(10):
        harness.place_order(number)
    relay.start(point=KillPoint(event="Publishing"))
    await harness.wait_exited(relay)
    relay.start(point=None, **LONG_LEASE)
    harness.start_recovery()
    await harness.drain()
    harness.check("the relay was killed twice", relay.kills == 2)
    if not harness.plant:
        harness.check("nothing was sent twice", harness.resent() == 0)


@SCENARIOS.add("crash-before-settle")
async def crash_before_settle(harness: Harness) -> None:
    """The relay is killed between the broker's confirm and recording it."""
    harness.start_consumers()
    service = harness.start("orders", per_second=30)
    relay = harness.start("relay", point=KillPoint(event="Published"))
    await harness.wait_exited(relay)
    relay.start(point=KillPoint(event="Published", nth=2))
    await harness.wait_exited(relay)
    await harness.stop(service)
    relay.start(point=None)
    harness.start_recovery()
    harness.check("the relay was killed twice", relay.kills == 2)
    await harness.drain()
    harness.check("the unsettled messages were sent again", harness.resent() > 0)


@SCENARIOS.add("frozen-relay")
async def frozen_relay(harness: Harness) -> None:
    """A relay is frozen past its lease; its late writes are refused."""
    harness.start_consumers()
    first = harness.start("relay", point=KillPoint(event="Published", nth=3, signal=signal.SIGSTOP))
    services = [harness.start("orders", per_second=100) for _ in range(2)]
    await harness.wait_frozen(first)
    await harness.stop(*services)
    harness.start("relay")
    await harness.wait_exited(harness.start("orders", orders=80))
    await harness.drain()
    first.resume()
    harness.start_recovery()
    await harness.wait_until(
        "the late writes are refused",
        lambda: bool(first.logged("SettleRefused")) or not first.running,
    )
    harness.check(
        "the frozen relay's late writes were refused", bool(first.logged("SettleRefused"))
    )
    harness.check("the relay keeps running", first.running)
    await harness.wait_exited(harness.start("orders", orders=20))


@SCENARIOS.add("frozen-with-lock", needs="sqlite")
async def frozen_with_lock(harness: Harness) -> None:
    """A relay freezes with SQLite's write lock; writers wait until it resumes or dies.

    No lease can take a file lock away, so all other writers wait until then.
    """
    harness.start_consumers()
    for release in (Process.resume, Process.kill):
        for number in range(20):
            harness.place_order(number % harness.customers)
        holder = harness.start("relay", point=KillPoint(event=WRITE_LOCKED, signal=signal.SIGSTOP))
        await harness.wait_frozen(holder)
        before = harness.states()
        other, service = harness.start("relay"), harness.start("orders", orders=20)
        # The second lock timeout comes after the holder's lease has expired.
        await wait_for_event(harness, other, "StoreLost", 1, 30)
        harness.check("no other process wrote while the lock was held", harness.states() == before)
        release(holder)
        harness.start_recovery()
        await wait_for_event(harness, other, "StoreBack", 0, 30)
        await harness.wait_exited(service)
        await check_no_attempts(harness)
        await harness.stop(holder, other)
    harness.check("the batch of the killed relay was sent again", harness.resent() > 0)


@SCENARIOS.add("late-verdict", plants=(NO_FENCE,), figures=("out_of_order", "duplicate_effects"))
async def late_verdict(harness: Harness) -> None:
    """A frozen relay resumes and tries to mark dead what its successor is sending.

    A relay with an old size limit freezes just before it marks a message dead.
    It resumes when its successor, which has a higher limit, is about to send that message.
    """
    harness.start_consumers()
    point = KillPoint(event="Published", signal=signal.SIGSTOP)
    old = harness.start("relay", "old relay", point=point)
    await harness.wait_until(
        "the old relay has connected to the broker", lambda: bool(old.logged("Reached"))
    )
    large = harness.place_order(0, note=OVERSIZED)
    second, _ = harness.place_order(0), harness.place_order(0)
    await harness.wait_frozen(old)
    harness.set_broker_faults("slow for one message", gate=(large,))
    new = harness.start(
        "relay", "new relay", lease=30, publish_timeout=20, max_message_bytes=RAISED_LIMIT
    )
    await harness.wait_until(
        "the new relay publishes the large message",
        lambda: any(large in _ids(record) for record in new.logged("Publishing")),
    )
    old.resume()
    await harness.wait_until(
        "the old relay's write is refused or applied",
        lambda: bool(old.logged("SettleRefused") or old.logged("Dead")),
    )
    if old.logged("Dead"):
        await harness.wait_until(
            "the key's next message reaches the broker",
            lambda: inspection.arrived(harness.env, second) > 0,
            10,
        )
    harness.set_broker_faults()
    harness.start_recovery()
    await harness.wait_until(
        "the new relay has sent the large message",
        lambda: any(record["id"] == large for record in new.logged("Sent")),
    )
    await harness.drain()
    harness.check("the large message is not dead", harness.states()["dead"] == 0)


@SCENARIOS.add("ten-relays", customers=40)
async def ten_relays(harness: Harness) -> None:
    """Ten healthy relays share the work and send nothing twice."""
    harness.start_consumers()
    relays = [harness.start("relay", **LONG_LEASE) for _ in range(10)]
    services = [harness.start("orders", orders=70, per_second=60) for _ in range(3)]
    await harness.wait_exited(*services)
    await harness.wait_until(
        "every relay owns lanes", lambda: inspection.owners(harness.env) == len(relays)
    )
    harness.start("orders", orders=60, per_second=60)
    await harness.wait_exited(*harness.with_role("orders"))
    await harness.drain()
    harness.check("nothing was sent twice", harness.resent() == 0)
    busy = sum(bool(relay.logged("Sent")) for relay in relays)
    harness.check(f"several relays sent messages ({busy} of 10)", busy > 1)


@SCENARIOS.add("sigterm")
async def sigterm(harness: Harness) -> None:
    """Every process receives SIGTERM under load.

    SIGTERM stops one idle relay, and then all processes under load.
    """
    harness.start_consumers()
    first, second = (harness.start("relay", **LONG_LEASE) for _ in range(2))
    await harness.wait_ready()
    await harness.wait_until("both relays own lanes", lambda: inspection.owners(harness.env) == 2)
    await harness.wait_until(
        "both relays log LanesTaken", lambda: all(r.logged("LanesTaken") for r in (first, second))
    )
    given, taken = len(first.logged("LanesGiven")), len(second.logged("LanesTaken"))
    await harness.stop(first)
    harness.check("the idle relay released its lanes", len(first.logged("LanesGiven")) > given)
    # The lease is longer than this wait, so its expiry cannot be the cause.
    await wait_for_event(harness, second, "LanesTaken", taken, 30)
    harness.check("the other relay is the only owner", inspection.owners(harness.env) == 1)

    services = [harness.start("orders", per_second=100) for _ in range(2)]
    await harness.wait_for_effects(40)
    everyone = [process for process in harness.processes.values() if process.running]
    await harness.stop(*everyone)
    for process in (first, second, *services, *harness.with_role("consumer")):
        harness.check(f"{process.name} exited with code 0", process.exit_code == 0)
    harness.start_recovery()
    second.start()
    for process in harness.with_role("consumer"):
        process.start()
    await harness.drain()
    harness.check("nothing was sent twice", harness.resent() == 0)


def _ids(record: object) -> Sequence[str]:
    return record.get("ids", ()) if isinstance(record, dict) else ()
