"""A message that a release cancelled does not run until it is replayed."""

import pytest

from postroom import Query, State
from postroom.operations import Operations, Selection
from tests.compat import data, databases, durable_cancellations, running
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.data import START
from tests.compat.durable_cancellations import CANCELLED
from tests.compat.recordings import each_release_with_older_in_soak, load
from tests.support.waiting import until

# SQLite has files, and test_running.py checks the columns of the other databases.
pytestmark = [
    each_database,
    pytest.mark.soak_except("sqlite"),
]


@each_release_with_older_in_soak("sqlite-durable-cancellations.sql")
async def test_a_released_cancellation_lasts_until_the_replay(release, server):
    handled = []
    async with databases.restored(release, "durable-cancellations", server, now=START) as database:
        store = database.store
        if server == databases.SQLITE:
            files = load(release / "sqlite-durable-cancellations.json")["files"]
            running.restore_files(database, files)
        assert durable_cancellations.worker() in await store.workers()

        shipping = data.consumer("shipping", store, database.begin, handled, broker=None)
        dead = Query(route="inbox:shipping", states=[State.DEAD])
        async with data.running(shipping):
            await until(lambda: handled or store.find(dead, limit=1))
        assert handled == []

        selection = Selection(consumer="shipping", ids=[CANCELLED.id])
        replay = Operations(database.application()).replay_dead(selection)
        await replay.apply(actor="Zoë")
        await data.consume_until(shipping)

    assert [message.id for message in handled] == [CANCELLED.id]


async def test_cancellations_and_heartbeats_are_stored_as_released(server):
    fill = durable_cancellations.fill
    await assert_written_as_released("durable-cancellations", server, fill)
