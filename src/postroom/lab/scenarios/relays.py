"""Relay scenarios: kills, freezes, many relays and graceful shutdown."""

import signal
from collections.abc import Sequence

from postroom.lab import inspection
from postroom.lab.faults.kill_points import WRITE_LOCKED, Point
from postroom.lab.faults.planted_bugs import MARK_FIRST, NO_FENCE
from postroom.lab.harness import Stage
from postroom.lab.processes import Actor
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios.helpers import (
    LONG_LEASE,
    OVERSIZED,
    RAISED_LIMIT,
    nobodys_fault,
    said_more,
)


async def crash_before_publish(stage: Stage) -> None:
    """The relay is killed twice between reading a batch and publishing it."""
    service = stage.start("orders", orders=80, per_second=400)
    await stage.ended(service)
    relay = stage.start("relay", point=Point(event="Read"))
    await stage.ended(relay)
    if not stage.plant:
        stage.check("messages are still ready after the kill", stage.states()["ready"] > 0)
    stage.start_consumers()
    for number in range(10):
        stage.place(number)
    relay.start(point=Point(event="Publishing"))
    await stage.ended(relay)
    relay.start(point=None, **LONG_LEASE)
    stage.healed()
    await stage.still()
    stage.check("the relay was killed twice", relay.kills == 2)
    if not stage.plant:
        stage.check("nothing was sent twice", stage.resent() == 0)


async def crash_before_settle(stage: Stage) -> None:
    """The relay is killed twice between the confirm and the settle."""
    stage.start_consumers()
    service = stage.start("orders", per_second=30)
    relay = stage.start("relay", point=Point(event="Published"))
    await stage.ended(relay)
    relay.start(point=Point(event="Published", nth=2))
    await stage.ended(relay)
    await stage.stop(service)
    relay.start(point=None)
    stage.healed()
    stage.check("the relay was killed twice", relay.kills == 2)
    await stage.still()
    stage.check("the unsettled messages were sent again", stage.resent() > 0)


async def frozen_relay(stage: Stage) -> None:
    """A relay freezes between the confirm and the settle; another takes over its lanes."""
    stage.start_consumers()
    first = stage.start("relay", point=Point(event="Published", nth=3, signal=signal.SIGSTOP))
    services = [stage.start("orders", per_second=100) for _ in range(2)]
    await stage.frozen(first)
    await stage.stop(*services)
    stage.start("relay")
    await stage.ended(stage.start("orders", orders=80))
    await stage.still()
    first.thaw()
    stage.healed()
    await stage.until(
        "the late writes are refused",
        lambda: bool(first.said("SettleRefused")) or not first.running,
    )
    stage.check("the frozen relay's late writes were refused", bool(first.said("SettleRefused")))
    stage.check("the relay keeps running", first.running)
    await stage.ended(stage.start("orders", orders=20))


async def frozen_with_lock(stage: Stage) -> None:
    """A relay freezes while it holds SQLite's write lock; it is resumed once and killed once.

    No lease can take a file lock away, so all other writers wait until then.
    """
    stage.start_consumers()
    for release in (Actor.thaw, Actor.kill):
        for number in range(20):
            stage.place(number % stage.customers)
        holder = stage.start("relay", point=Point(event=WRITE_LOCKED, signal=signal.SIGSTOP))
        await stage.frozen(holder)
        before = stage.states()
        other, service = stage.start("relay"), stage.start("orders", orders=20)
        # The second lock timeout comes after the holder's lease has expired.
        await said_more(stage, other, "StoreLost", 1, 30)
        stage.check("no other process wrote while the lock was held", stage.states() == before)
        release(holder)
        stage.healed()
        await said_more(stage, other, "StoreBack", 0, 30)
        await stage.ended(service)
        await nobodys_fault(stage)
        await stage.stop(holder, other)
    stage.check("the batch of the killed relay was sent again", stage.resent() > 0)


async def late_verdict(stage: Stage) -> None:
    """A relay with an old size limit freezes just before it marks a message dead.

    It resumes when its successor, which has a higher limit, is about to send that message.
    """
    stage.start_consumers()
    point = Point(event="Published", signal=signal.SIGSTOP)
    old = stage.start("relay", "old relay", point=point)
    await stage.until(
        "the old relay has connected to the broker", lambda: bool(old.said("Reached"))
    )
    large = stage.place(0, note=OVERSIZED)
    second, _ = stage.place(0), stage.place(0)
    await stage.frozen(old)
    stage.fault("slow for one message", gate=(large,))
    new = stage.start(
        "relay", "new relay", lease=30, publish_timeout=20, max_message_bytes=RAISED_LIMIT
    )
    await stage.until(
        "the new relay publishes the large message",
        lambda: any(large in _ids(line) for line in new.said("Publishing")),
    )
    old.thaw()
    await stage.until(
        "the old relay's write is refused or applied",
        lambda: bool(old.said("SettleRefused") or old.said("Dead")),
    )
    if old.said("Dead"):
        await stage.until(
            "the key's next message reaches the broker",
            lambda: inspection.arrived(stage.places, second) > 0,
            10,
        )
    stage.fault()
    stage.healed()
    await stage.until(
        "the new relay has sent the large message",
        lambda: any(line["id"] == large for line in new.said("Sent")),
    )
    await stage.still()
    stage.check("the large message is not dead", stage.states()["dead"] == 0)


async def ten_relays(stage: Stage) -> None:
    """Ten relays share the lanes; all of them are healthy."""
    stage.start_consumers()
    relays = [stage.start("relay", **LONG_LEASE) for _ in range(10)]
    services = [stage.start("orders", orders=70, per_second=60) for _ in range(3)]
    await stage.ended(*services)
    await stage.until(
        "every relay owns lanes", lambda: inspection.owners(stage.places) == len(relays)
    )
    stage.start("orders", orders=60, per_second=60)
    await stage.ended(*stage.actors_of("orders"))
    await stage.still()
    stage.check("nothing was sent twice", stage.resent() == 0)
    busy = sum(bool(relay.said("Sent")) for relay in relays)
    stage.check(f"several relays sent messages ({busy} of 10)", busy > 1)


async def sigterm(stage: Stage) -> None:
    """SIGTERM stops one idle relay, and then all processes under load."""
    stage.start_consumers()
    first, second = (stage.start("relay", **LONG_LEASE) for _ in range(2))
    await stage.ready()
    await stage.until("both relays own lanes", lambda: inspection.owners(stage.places) == 2)
    await stage.until(
        "both relays log LanesTaken", lambda: all(r.said("LanesTaken") for r in (first, second))
    )
    given, taken = len(first.said("LanesGiven")), len(second.said("LanesTaken"))
    await stage.stop(first)
    stage.check("the idle relay released its lanes", len(first.said("LanesGiven")) > given)
    # The lease is longer than this wait, so its expiry cannot be the cause.
    await said_more(stage, second, "LanesTaken", taken, 30)
    stage.check("the other relay is the only owner", inspection.owners(stage.places) == 1)

    services = [stage.start("orders", per_second=100) for _ in range(2)]
    await stage.moving(40)
    everyone = [actor for actor in stage.actors.values() if actor.running]
    await stage.stop(*everyone)
    for actor in (first, second, *services, *stage.actors_of("consumer")):
        stage.check(f"{actor.name} exited with code 0", actor.exit_code == 0)
    stage.healed()
    second.start()
    for actor in stage.actors_of("consumer"):
        actor.start()
    await stage.still()
    stage.check("nothing was sent twice", stage.resent() == 0)


def _ids(line: object) -> Sequence[str]:
    return line.get("ids", ()) if isinstance(line, dict) else ()


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="crash-before-publish",
        summary="the relay is killed between reading a batch and publishing it",
        play=crash_before_publish,
        plants=(MARK_FIRST,),
        figures=("lost",),
    ),
    Scenario(
        name="crash-before-settle",
        summary="the relay is killed between the broker's confirm and recording it",
        play=crash_before_settle,
    ),
    Scenario(
        name="frozen-relay",
        summary="a relay is frozen past its lease; its late writes are refused",
        play=frozen_relay,
    ),
    Scenario(
        name="frozen-with-lock",
        summary="a relay freezes with SQLite's write lock; writers wait until it resumes or dies",
        play=frozen_with_lock,
        needs="sqlite",
    ),
    Scenario(
        name="late-verdict",
        summary="a frozen relay resumes and tries to mark dead what its successor is sending",
        play=late_verdict,
        plants=(NO_FENCE,),
        figures=("out_of_order", "duplicate_effects"),
    ),
    Scenario(
        name="ten-relays",
        summary="ten healthy relays share the work and send nothing twice",
        play=ten_relays,
        customers=40,
    ),
    Scenario(
        name="sigterm",
        summary="every process receives SIGTERM under load",
        play=sigterm,
    ),
)
