"""A release's gaps stay open until they are cleared. test_wire.py has the brokers' part."""

from dataclasses import replace

from postroom.operations import Operations
from tests.compat import data, databases, gaps
from tests.compat.cases import assert_written_as_released
from tests.compat.data import START
from tests.compat.databases import SQLITE
from tests.compat.recordings import each_release_with_older_in_soak


@each_release_with_older_in_soak("sqlite-gaps.sql")
async def test_released_gaps_are_open_until_they_are_cleared(release):
    async with databases.restored(release, "gaps", SQLITE, now=START) as database:
        app = database.application()
        operations = Operations(app)
        async with data.opened(app.broker):
            before = await operations.status()
            for gap in before.gaps:
                await gaps.clear(database, gap)
            after = await operations.status()

    assert set(before.gaps) == {replace(gaps.OPEN, start=gaps.CLEARED.end), gaps.POSSIBLE}
    assert "messages_lost" in {finding.code for finding in before.findings}
    assert "possible_gap" in {warning.code for warning in before.warnings}
    assert not after.gaps


async def test_gaps_are_stored_as_released():
    await assert_written_as_released("gaps", SQLITE, gaps.fill)
