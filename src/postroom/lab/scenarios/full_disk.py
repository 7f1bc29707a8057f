"""A scenario in which the disk of the outbox fills up."""

from datetime import UTC, datetime

from postroom.errors import StoreUnavailable
from postroom.lab.harness import Harness
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.extra_servers import extra_server
from postroom.lab.scenarios.helpers import check_no_attempts, open_shop
from postroom.lab.servers import small_disk

SCENARIOS = Scenarios()


@SCENARIOS.add(
    "full-disk", needs="own-postgresql", dedicated_database=True, skip_reason=small_disk.unavailable
)
async def full_disk(harness: Harness) -> None:
    """The outbox's disk fills up, and an operator prunes.

    Puts and a prune fail on a full disk; after the prune's advice, both work.
    """
    disk, database = extra_server(harness, small_disk.SmallDisk), harness.env.shop
    disk.start()
    database.read(f"CREATE TABLESPACE small LOCATION '{disk.home}'")
    for table in ("postroom_outbox", "postroom_audit"):
        database.read(f"ALTER TABLE {table} SET TABLESPACE small")
    services = await open_shop(harness, per_second=30)
    await harness.wait_for_effects(100)
    disk.fill()
    with harness.timeline.fault("server", "disk full", disk.free):
        await harness.wait_until("a put is refused", lambda: bool(services[0].logged("refused")))
        await harness.stop(*services)
        advice = await _prune(harness)
        harness.check("the prune says what makes room", "VACUUM" in advice)
    harness.start_recovery()
    await check_no_attempts(harness)
    await _prune(harness)
    harness.check("the next prune deletes the sent rows", harness.states()["sent"] == 0)
    database.read("VACUUM (TRUNCATE false) postroom_outbox")
    disk.fill()
    for customer in range(harness.customers):
        harness.place_order(customer)
    await harness.drain()
    harness.check("new rows reuse their space", harness.states()["sent"] == harness.customers)


async def _prune(harness: Harness) -> str:
    """Prune all sent rows; return the error's text, if any."""
    async with harness.desk() as desk:
        try:
            await desk.prune(sent_before=datetime.now(UTC))
        except StoreUnavailable as error:
            return error.reason
    return ""
