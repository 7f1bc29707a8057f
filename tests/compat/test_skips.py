"""A release's skip counts stay in `status`, also after a newer worker has taken them over."""

from postroom.operations import Operations
from tests.compat import data, databases, skips
from tests.compat.cases import assert_written_as_released
from tests.compat.data import HOUR, START
from tests.compat.databases import SQLITE
from tests.compat.recordings import each_release_with_older_in_soak
from tests.support.waiting import until


async def counts(database):
    (billing,) = (await Operations(database.application()).status()).consumers
    return {skipped.reason: skipped.count for skipped in billing.skipped}


@each_release_with_older_in_soak("sqlite-skips.sql")
async def test_released_counts_are_shown_and_taken_over(release):
    async with databases.restored(release, "skips", SQLITE, now=START) as database:
        store, released = database.store, skips.worker()
        assert await store.workers() == [released]
        assert await counts(database) == skips.COUNTS

        async def is_deleted():
            return all(worker.name != released.name for worker in await store.workers())

        database.clock.advance(HOUR)
        options = {"broker": None, "clock": database.clock}
        async with data.running(data.consumer("billing", store, database.begin, [], **options)):
            await until(is_deleted)

        assert await counts(database) == skips.COUNTS


async def test_skip_counts_are_stored_as_released():
    await assert_written_as_released("skips", SQLITE, skips.fill)
