"""Commands use the database's clock, whatever the local one says."""

import asyncio
import json
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from postroom import Message, Postroom, Settings
from tests.support.clocks import ShiftedClock, either_way

pytestmark = either_way


@pytest.fixture
def ask(shop, shift, monkeypatch):
    """Run commands on one sent, one dead and one unsent message, all ten minutes old."""
    clock = ShiftedClock(shift - timedelta(minutes=10))
    monkeypatch.setattr("postroom.stores.sqlite.store.SystemClock", lambda: clock)

    def put(app, **fields):
        with closing(sqlite3.connect(app.store.path)) as connection, connection:
            connection.execute("BEGIN IMMEDIATE")
            app.sync_outbox.put(connection, Message(type="order", payload=b"{}", **fields))

    async def prepare():
        async with Postroom(Settings.load(), observers=()) as app:
            put(app)
            put(app, expires_at=clock.now() - timedelta(minutes=1))
            await app.relay().step()
            put(app)

    asyncio.run(prepare())
    clock.shift = shift
    return lambda command: json.loads(shop.cli(*command.split(), "--json").out)


@pytest.mark.parametrize(
    ("command", "count"), [("find", 3), ("dead list", 1), ("replay --dry-run", 1)]
)
def test_since_counts_back_from_the_database_time(ask, command, count):
    assert ask(f"{command} --since 15m")["count"] == count
    assert ask(f"{command} --since 5m")["count"] == 0


def test_prune_cutoff(ask):
    assert ask("prune --sent-older-than 15m")["sent"] == 0
    assert ask("prune --sent-older-than 5m")["sent"] == 1


def test_age_of_the_backlog(ask):
    age = ask("status")["outbox"]["routes"]["default"]["oldest_unsent_seconds"]

    assert 600 <= age < 900


def test_doctor_reports_the_skew(ask, shift):
    direction = "behind" if shift > timedelta(0) else "ahead of"

    assert f"{direction} the database's" in json.dumps(ask("doctor")["warnings"])
