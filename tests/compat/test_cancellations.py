"""A call that a release cancelled stays dead and runs its hook; new ones are stored as before."""

import pytest

from postroom.errors import DuplicateRisk
from postroom.operations import Operations, Selection
from tests.compat import cancellations, data, databases
from tests.compat.cancellations import CALL, HOOK_DUE_AT, Shop
from tests.compat.cases import assert_written_as_released
from tests.compat.databases import SQLITE
from tests.compat.recordings import each_release_with_older_in_soak
from tests.support.waiting import until


@each_release_with_older_in_soak("sqlite-cancellations.sql")
async def test_a_released_cancellation_runs_its_hook_and_guards_the_replay(release):
    async with databases.restored(release, "cancellations", SQLITE, now=HOOK_DUE_AT) as database:
        # This application declares no task, so only the stored error tells it of the hook.
        operations = Operations(database.application())
        shop = Shop(database)
        async with data.running(shop.consumer):
            await until(lambda: shop.calls)
        assert shop.calls == [("apologize", "cancelled by Zoë", 7)]

        call = Selection(consumer="tasks", ids=[CALL.id])
        with pytest.raises(DuplicateRisk, match="on_failure"):
            await operations.replay_dead(call).apply(actor="Zoë")
        await operations.replay_dead(call, allow_duplicates=True).apply(actor="Zoë")
        await data.consume_until(shop.consumer)

    assert shop.calls[1:] == [("export", 7)]


async def test_a_cancellation_is_stored_as_released():
    await assert_written_as_released("cancellations", SQLITE, cancellations.fill)
