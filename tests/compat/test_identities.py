"""Rules give the ids and keys that a release gave, and its placeholder ids are replaced."""

from postroom import ids
from postroom.operations import Operations, Selection
from tests.compat import data, databases, identities
from tests.compat.cases import assert_written_as_released
from tests.compat.data import START
from tests.compat.databases import SQLITE
from tests.compat.recordings import each_release_with_older_in_soak


@each_release_with_older_in_soak("sqlite-identities.sql")
async def test_what_a_release_has_handled_is_a_duplicate(release):
    async with databases.restored(release, "identities", SQLITE, now=START) as database:
        stored = await data.entries(database.store)

        assert await identities.deliver_each(database) == {}
        assert await data.entries(database.store) == stored


@each_release_with_older_in_soak("sqlite-identities.sql")
async def test_released_copies_without_an_id_take_effect_once_after_the_fix(release):
    handled = []
    async with databases.restored(release, "identities", SQLITE, now=START) as database:
        replay = Operations(database.application()).replay_dead(Selection(consumer="billing"))
        await replay.apply(actor="Zoë")
        billing = identities.consumer(database, "billing", handled, ids=ids.body("eventId"))
        await data.consume_until(billing)

    assert [message.id for message in handled] == ["e-1"]


async def test_messages_are_identified_and_stored_as_released():
    await assert_written_as_released("identities", SQLITE, identities.fill)
