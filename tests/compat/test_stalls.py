"""`status` names the message that keeps pausing a release's worker."""

import pytest

from postroom.operations import Operations
from tests.compat import data, databases, stalls
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.data import START
from tests.compat.recordings import each_release_with_older_in_soak

# test_running.py checks the table of heartbeats on each database.
pytestmark = [each_database, pytest.mark.soak_except("sqlite")]


@each_release_with_older_in_soak("sqlite-pausing.sql")
async def test_a_released_stall_is_reported(release, server):
    async with databases.restored(release, "pausing", server, now=START) as database:
        assert await database.store.workers() == [stalls.worker()]
        app = database.application()
        async with data.opened(app.broker):
            status = await Operations(app).status()

    (stall,) = (each for each in status.findings if each.code == "consumer_stalled")
    assert stalls.MESSAGE_ID in stall.sentence()


async def test_stalls_are_stored_as_released(server):
    await assert_written_as_released("pausing", server, stalls.fill)
