import asyncio
from pathlib import Path

import pytest
from shell import sql
from shop import OrderPlaced, app, place

from postroom.errors import InvalidMessage
from postroom.testing.fixtures import app_fixture

pytest_plugins = ["postroom.testing.fixtures"]
outbox = app_fixture(app)


def row_count():
    return sql("shop.db", "select count(*) from postroom_outbox")[0]


def test_the_fixture_writes_to_the_real_database(outbox):
    place("1")

    assert outbox.one(OrderPlaced) == OrderPlaced("1")
    assert row_count() == 1


def test_it_has_deleted_its_messages(outbox):
    outbox.assert_nothing_put()
    assert row_count() == 0
    assert not Path("broker.db").exists()


def test_without_it_puts_are_checked_but_not_written():
    place("2")

    assert row_count() == 0
    with pytest.raises(InvalidMessage):
        place("\0")


def test_the_recording_fixtures(sync_recording_outbox, recording_outbox):
    sync_recording_outbox.put(OrderPlaced("3"))
    asyncio.run(recording_outbox.put(OrderPlaced("4")))

    sync_recording_outbox.assert_put(OrderPlaced("3"))
    recording_outbox.assert_put(OrderPlaced("4"))
