"""The chain headers of a release's messages reach the messages that their handlers put."""

import pytest

from tests.compat import chains, data, databases
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.data import START
from tests.compat.recordings import each_release_with_older_in_soak

# test_data.py checks the column of headers on each database.
pytestmark = [each_database, pytest.mark.soak_except("sqlite")]


@each_release_with_older_in_soak("sqlite-chains.sql")
async def test_released_chain_headers_are_passed_on(release, server):
    async with databases.restored(release, "chains", server, now=START) as database:
        billing = database.application().consumer("billing", begin=database.begin, broker=None)
        billing.on(data.TYPE)(lambda _message, context: context.put({}, type="billed"))

        await data.consume_until(billing)

        messages = [entry.message for entry in await data.entries(database.store)]
    (billed,) = (message for message in messages if message.type == "billed")
    assert chains.HEADERS.items() <= billed.headers.items()
    assert "note" not in billed.headers


async def test_chain_headers_are_stored_as_released(server):
    await assert_written_as_released("chains", server, chains.fill)
