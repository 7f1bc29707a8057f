"""A release's ticks run once, its schedules continue, and new ones are stored as before."""

from datetime import timedelta

import pytest

from postroom.operations import Operations
from tests.compat import data, databases, ticks
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.recordings import each_release_with_older_in_soak
from tests.compat.ticks import END, NEXT_TICKS, Shop, utc

pytestmark = each_database


def times_of(name, shop):
    return [at for task, at in shop.runs if task == name]


@pytest.mark.soak_except("sqlite")  # the next test checks the form on each database
@each_release_with_older_in_soak("sqlite-ticks.sql")
async def test_released_ticks_run_once_and_their_schedules_continue(release, server):
    async with databases.restored(release, "ticks", server, now=END) as database:
        shop = Shop(database)
        status = await Operations(shop.app).status()
        assert {record.name: record.next_tick for record in status.schedules} == NEXT_TICKS
        assert not any(map(status.is_late, status.schedules))

        await data.consume_until(shop.consumer)
        assert times_of("close-day", shop) == ["2025-01-01T14:30:00+01:00"]
        assert times_of("count_stock", shop) == [
            at.isoformat() for at in (utc(13), utc(14), utc(14, 5))
        ]
        assert len(shop.runs) == 4

        # The ticks since the recording were missed, except for those of midnight.
        shop.runs.clear()
        midnight = utc(0, day=2)
        database.clock.advance(midnight - END)
        await shop.run_until(NEXT_TICKS | {"back_up": utc(0, day=3), "count_stock": utc(1, day=2)})
        await data.consume_until(shop.consumer)

    hours = [utc(15) + timedelta(hours=number) for number in range(10)]
    assert times_of("count_stock", shop) == [at.isoformat() for at in hours]
    assert times_of("back_up", shop) == [None]
    assert times_of("close-day", shop) == []


async def test_ticks_and_schedules_are_stored_as_released(server):
    await assert_written_as_released("ticks", server, ticks.fill)
