"""A release's positions restore a key's order, and new ones are stored as before."""

import pytest

from postroom.operations import Operations, Selection
from tests.compat import data, databases, positions
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.data import START
from tests.compat.positions import ORDER
from tests.compat.recordings import each_release_with_older_in_soak

pytestmark = each_database


async def current_order(store):
    return tuple(data.name_of(entry.message) for entry in await data.entries(store))


@pytest.mark.soak_except("sqlite")  # the next test checks the form on each database
@each_release_with_older_in_soak("sqlite-positions.sql")
async def test_a_replay_follows_the_released_positions(release, server):
    async with databases.restored(release, "positions", server, now=START) as database:
        assert await current_order(database.store) == ORDER[::-1]

        replay = Operations(database.application()).replay_sent(Selection(since=START))
        result = await replay.apply(actor="Zoë")

        assert await current_order(database.store) == ORDER
    assert result.count == len(ORDER)
    assert "out_of_order" not in [warning.code for warning in result.warnings]


async def test_positions_are_stored_as_released(server):
    await assert_written_as_released("positions", server, positions.fill)
