"""A release's stored broker fields are sent and handled, and new ones are stored as before."""

import pytest

from postroom import Relay
from postroom.brokers.memory import MemoryBroker
from tests.compat import broker_fields, data, databases
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.data import START
from tests.compat.recordings import each_release_with_older_in_soak

# The fields are a header, whose column test_data.py checks on each database.
pytestmark = [
    each_database,
    pytest.mark.soak_except("sqlite"),
]


@each_release_with_older_in_soak("sqlite-fields.sql")
async def test_released_fields_reach_the_broker_and_the_handler(release, server):
    handled = []
    async with (
        databases.restored(release, "fields", server, now=START) as database,
        data.opened(MemoryBroker()) as broker,
        broker.subscribe([data.TYPE], group="audit", prefetch=1),
    ):
        relay = Relay(database.store, broker, clock=database.clock)
        await relay.step()
        await relay.leave()
        billing = data.consumer("billing", database.store, database.begin, handled, broker=None)
        await data.consume_until(billing)

    for messages in (broker.published, handled):
        assert {message.id: message.broker_fields for message in messages} == broker_fields.FIELDS


async def test_fields_are_stored_as_released(server):
    await assert_written_as_released("fields", server, broker_fields.fill)
