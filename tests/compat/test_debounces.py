"""New puts join a release's debounced calls until those start, and are stored as before."""

import pytest

from tests.compat import data, databases, debounces
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.claims import VALUES
from tests.compat.data import START
from tests.compat.debounces import DUE_AT, Shop
from tests.compat.recordings import each_release_with_older_in_soak

pytestmark = each_database


@pytest.mark.soak_except("sqlite")  # the next test checks the form on each database
@each_release_with_older_in_soak("sqlite-debounces.sql")
async def test_released_debounces_merge_puts_until_their_calls_start(release, server):
    async with databases.restored(release, "debounces", server, now=START) as database:
        shop = Shop(database)
        assert not any(shop.defer(value, edit=2) for value in VALUES)

        database.clock.advance(DUE_AT - START)
        await data.consume_until(shop.consumer)

        assert sorted(shop.calls) == sorted((str(value), 1) for value in VALUES)
        assert all(shop.defer(value, edit=3) for value in VALUES)


async def test_debounces_are_stored_as_released(server):
    await assert_written_as_released("debounces", server, debounces.fill)
