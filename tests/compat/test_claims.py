"""A release's claims suppress duplicates until they expire, and new ones are stored as before."""

from datetime import timedelta

from postroom.operations import Operations
from tests.compat import claims, databases
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.claims import END, EXPIRED, VALUES, WINDOW, Shop
from tests.compat.data import START
from tests.compat.recordings import each_release_with_older_in_soak

pytestmark = each_database


@each_release_with_older_in_soak("sqlite-claims.sql")
async def test_released_claims_hold_for_their_windows(release, server):
    async with databases.restored(release, "claims", server, now=END) as database:
        shop = Shop(database)

        for value in VALUES:
            assert not shop.put_event(value)
            assert not shop.put_event(str(value))
        assert not shop.put_dict(VALUES[0])
        assert not shop.defer(VALUES[0])
        assert shop.put_dict(VALUES[0], "shop.another-type")
        assert shop.put_event(EXPIRED)
        assert not shop.put_event(EXPIRED)

        database.clock.advance(START + WINDOW - END - timedelta(seconds=1))
        await Operations(database.application()).prune().apply(actor="Zoë")
        assert len(database.read_rows(claims.QUERIES)["claims"]) == len(VALUES)
        assert not any(map(shop.put_event, VALUES))

        database.clock.advance(1)
        assert all(map(shop.put_event, VALUES))


async def test_claims_are_stored_as_released(server):
    await assert_written_as_released("claims", server, claims.fill)
