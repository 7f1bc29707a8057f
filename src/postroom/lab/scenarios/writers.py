"""Scenarios with faults while an order is being written."""

from collections.abc import Sequence

from postroom.lab.faults.kill_points import Point
from postroom.lab.faults.planted_bugs import NO_SAVEPOINT_CHECK
from postroom.lab.harness import Stage
from postroom.lab.scenario import Scenario


async def commit_fails(stage: Stage) -> None:
    """Three services have failing transactions; one is killed before a commit, and one after."""
    stage.start("relay")
    stage.start_consumers()
    before = stage.start("orders", orders=60, point=Point(event="before-commit", nth=12))
    after = stage.start("orders", orders=60, point=Point(event="after-commit", nth=12))
    calm = stage.start("orders", orders=60)
    await stage.ended(before, after)
    stage.check(
        "one service was killed before a commit, and one after", before.kills + after.kills == 2
    )
    for actor in (before, after):
        actor.start(point=None, orders=40)
    await stage.ended(before, after, calm)

    services = (before, after, calm)
    for event in ("rolled-back", "commit-failed"):
        seen = sum(len(actor.said(event)) for actor in services)
        stage.check(f"the error reached the calling service ({event})", seen > 0)


async def savepoint_trap(stage: Stage) -> None:
    """A service puts messages outside a transaction, and in savepoints that SQLite commits."""
    stage.start("relay")
    stage.start_consumers()
    service = stage.start("autocommit", orders=10)
    await stage.ended(service)
    stage.check(
        "every put outside a transaction was refused", len(service.said("put-refused")) >= 10
    )


async def database_locked(stage: Stage) -> None:
    """Another process locks the shop database for longer than the relay's timeout."""
    relay = stage.start("relay")
    stage.start_consumers()
    services = [stage.start("orders", per_second=40) for _ in range(2)]
    await stage.moving(10)
    locker = await stage.lock("shop")
    await stage.until("the relay logs the outage", lambda: bool(relay.said("StoreLost")), 20)
    await stage.unlock(locker)
    stage.healed()
    await stage.until("the relay reconnects", lambda: bool(relay.said("StoreBack")))
    await stage.moving(10)
    await stage.stop(*services)


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="commit-fails",
        summary="commits fail, savepoints roll back, and services are killed around a commit",
        play=commit_fails,
    ),
    Scenario(
        name="savepoint-trap",
        summary="a service calls `put` outside a transaction",
        play=savepoint_trap,
        needs="sqlite",
        plants=(NO_SAVEPOINT_CHECK,),
        figures=("ghosts",),
    ),
    Scenario(
        name="database-locked",
        summary="the order services' database is locked for several seconds",
        play=database_locked,
    ),
)
