"""Scenarios with faults while an order is being written."""

from postroom.lab.faults.kill_points import KillPoint
from postroom.lab.faults.planted_bugs import NO_SAVEPOINT_CHECK
from postroom.lab.harness import Harness
from postroom.lab.scenario import Scenarios

SCENARIOS = Scenarios()


@SCENARIOS.add("commit-fails")
async def commit_fails(harness: Harness) -> None:
    """Commits fail, savepoints roll back, and services are killed around a commit."""
    harness.start("relay")
    harness.start_consumers()
    before = harness.start("orders", orders=60, point=KillPoint(event="before-commit", nth=12))
    after = harness.start("orders", orders=60, point=KillPoint(event="after-commit", nth=12))
    calm = harness.start("orders", orders=60)
    await harness.wait_exited(before, after)
    harness.check(
        "one service was killed before a commit, and one after", before.kills + after.kills == 2
    )
    for process in (before, after):
        process.start(point=None, orders=40)
    await harness.wait_exited(before, after, calm)

    services = (before, after, calm)
    for event in ("rolled-back", "commit-failed"):
        seen = sum(len(process.logged(event)) for process in services)
        harness.check(f"the error reached the calling service ({event})", seen > 0)


@SCENARIOS.add("savepoint-trap", needs="sqlite", plants=(NO_SAVEPOINT_CHECK,), figures=("ghosts",))
async def savepoint_trap(harness: Harness) -> None:
    """A service calls `put` outside a transaction.

    A service puts messages outside a transaction, and in savepoints that SQLite commits.
    """
    harness.start("relay")
    harness.start_consumers()
    service = harness.start("autocommit", orders=10)
    await harness.wait_exited(service)
    harness.check(
        "every put outside a transaction was refused", len(service.logged("put-refused")) >= 10
    )


@SCENARIOS.add("database-locked")
async def database_locked(harness: Harness) -> None:
    """The order services' database is locked for several seconds.

    Another process locks the shop database for longer than the relay's timeout.
    """
    relay = harness.start("relay")
    harness.start_consumers()
    services = [harness.start("orders", per_second=40) for _ in range(2)]
    await harness.wait_for_effects(10)
    locker = await harness.lock("shop")
    await harness.wait_until(
        "the relay logs the outage", lambda: bool(relay.logged("StoreLost")), 20
    )
    await harness.unlock(locker)
    harness.start_recovery()
    await harness.wait_until("the relay reconnects", lambda: bool(relay.logged("StoreBack")))
    await harness.wait_for_effects(10)
    await harness.stop(*services)
