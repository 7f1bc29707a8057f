"""Scenarios with a locked, missing, slow, hung or saturated broker."""

from collections.abc import Sequence

from postroom.lab import inspection
from postroom.lab.brokers.base import FILE
from postroom.lab.faults import broker_outages
from postroom.lab.harness import Stage
from postroom.lab.scenario import Scenario


async def broker_locked(stage: Stage) -> None:
    """Another process locks the broker's file, and is later killed."""
    relay = stage.start("relay")
    stage.start_consumers()
    services = [stage.start("orders", per_second=40) for _ in range(2)]
    await stage.moving(10)
    locker = await stage.lock("broker")
    await stage.until("the relay pauses", lambda: bool(relay.said("Paused")), 20)
    await stage.stop(*services)
    locker.kill()
    await stage.ended(locker)
    stage.marks.end("broker", "fault")
    stage.healed()
    await stage.until("the relay resumes", lambda: bool(relay.said("Resumed")))
    _nobodys_fault(stage)


async def broker_missing(stage: Stage) -> None:
    """The broker's file is missing when the relay and consumers start, and is restored later."""
    everyone = [stage.start("relay"), *stage.start_consumers()]
    service = stage.start("orders", orders=30)
    await stage.ended(service)
    await stage.still()
    await stage.stop(*everyone)
    folder = stage.places.broker_file.parent
    away = folder.rename(folder.with_name("broker-away"))
    stage.marks.begin("broker", "fault", "missing")
    for actor in everyone:
        actor.start()
    service.start()
    await stage.ended(service)
    await stage.until("the relay pauses", lambda: bool(everyone[0].said_now("Paused")))
    stage.check("messages wait in the outbox", stage.states()["ready"] > 0)
    away.rename(folder)
    stage.marks.end("broker", "fault")
    stage.healed()
    await stage.until("the relay resumes", lambda: bool(everyone[0].said_now("Resumed")))
    _nobodys_fault(stage)


async def broker_hung(stage: Stage) -> None:
    """The broker slows down, then accepts half of each batch without replying."""
    relay = stage.start("relay")
    stage.start_consumers()
    services = [stage.start("orders", per_second=40) for _ in range(2)]
    await stage.moving(10)
    stage.fault("slow", delay=0.5)
    await stage.moving(10)
    stage.fault("hung", hang=True)
    await stage.until("the relay pauses", lambda: bool(relay.said("Paused")))
    await stage.stop(*services)
    stage.fault()
    stage.healed()
    await stage.until("the relay resumes", lambda: bool(relay.said("Resumed")))
    _nobodys_fault(stage)


async def peak_day(stage: Stage) -> None:
    """Orders arrive faster than the broker accepts them, and publishes time out."""
    with broker_outages.narrows(stage) as way:
        relays = [stage.start("relay", broker=way.address) for _ in range(2)]
        stage.start_consumers()
        await stage.ready()
        way.saturate()
        services = [stage.start("orders", per_second=100) for _ in range(3)]
        await stage.until(
            "a publish times out", lambda: any(relay.said("Paused") for relay in relays)
        )
        await stage.wait_for_orders(100)
        await stage.stop(*services)
        way.relieve()
        stage.healed()
        _nobodys_fault(stage)
        await stage.still()
        await stage.stop(*relays)


def _nobodys_fault(stage: Stage) -> None:
    stage.check("no attempt was counted", inspection.attempts(stage.places) == 0)
    stage.check("no message became a dead letter", stage.states()["dead"] == 0)


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="broker-locked",
        summary="the broker's file is locked for several seconds under load",
        play=broker_locked,
        of_broker=FILE,
    ),
    Scenario(
        name="broker-missing",
        summary="the broker's file is missing when the relay and consumers start",
        play=broker_missing,
        of_broker=FILE,
    ),
    Scenario(
        name="broker-hung",
        summary="the broker slows down, then accepts messages without confirming them",
        play=broker_hung,
    ),
    Scenario(
        name="peak-day",
        summary="orders arrive faster than the broker accepts them, and publishes time out",
        play=peak_day,
        customers=80,
    ),
)
