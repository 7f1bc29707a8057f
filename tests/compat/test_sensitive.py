"""A release's sensitive messages are hidden and deleted, and new ones are marked as before."""

import pytest

from postroom import Relay
from postroom.brokers.memory import MemoryBroker
from postroom.codecs import decode
from tests.compat import data, databases, sensitive
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.data import START
from tests.compat.recordings import each_release_with_older_in_soak
from tests.compat.sensitive import EVENT, ResetRequested

# The mark is a header, whose column test_data.py checks on each database.
pytestmark = [
    each_database,
    pytest.mark.soak_except("sqlite"),
]


@each_release_with_older_in_soak("sqlite-sensitive.sql")
async def test_released_messages_are_hidden_and_deleted_once_done(release, server):
    handled = []
    async with (
        databases.restored(release, "sensitive", server, now=START) as database,
        data.opened(MemoryBroker()) as broker,
        broker.subscribe([sensitive.TYPE], group="audit", prefetch=1),
    ):
        entries = await data.entries(database.store)
        assert len(entries) == 2
        assert EVENT.token not in repr(entries)

        relay = Relay(database.store, broker, clock=database.clock)
        await relay.step()
        await relay.leave()
        # The handler names no class, so only the stored header can mark the message.
        app = database.application()
        mail = app.consumer("mail", begin=database.begin, broker=None, keep_handled=True)
        mail.on(sensitive.TYPE)(lambda message, _context: handled.append(message))
        await data.consume_until(mail)

        assert not await data.entries(database.store)
    received = [*broker.published, *handled]
    assert [decode(message, ResetRequested) for message in received] == [EVENT, EVENT]
    assert EVENT.token not in repr(received)


async def test_messages_are_marked_as_released(server):
    await assert_written_as_released("sensitive", server, sensitive.fill)
