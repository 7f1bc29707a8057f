"""A task that a release paused stays paused, and a run that it triggered starts."""

from postroom.operations import Operations
from tests.compat import data, databases, task_pauses
from tests.compat.cases import assert_written_as_released
from tests.compat.data import HOUR, START
from tests.compat.databases import SQLITE
from tests.compat.recordings import each_release_with_older_in_soak
from tests.compat.task_pauses import FIRST_TICKS
from tests.compat.ticks import Shop, utc


@each_release_with_older_in_soak("sqlite-task-pauses.sql")
async def test_a_released_pause_skips_ticks_but_not_a_triggered_run(release):
    async with databases.restored(release, "task-pauses", SQLITE, now=START + HOUR) as database:
        shop = Shop(database)
        await data.consume_until(shop.consumer)

        await Operations(shop.app).resume(task="count_stock", actor="Zoë")
        database.clock.advance(HOUR)
        next_ticks = {"close-day": utc(12, 30, day=2), "count_stock": utc(15)}
        await shop.run_until(FIRST_TICKS | next_ticks)
        await data.consume_until(shop.consumer)

    times = [at for task, at in shop.runs if task == "count_stock"]
    assert times == [START.isoformat(), utc(14).isoformat()]


async def test_a_pause_and_a_triggered_run_are_stored_as_released():
    await assert_written_as_released("task-pauses", SQLITE, task_pauses.fill)
