"""A shop with a consumer in a database of its own."""

import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from postroom import Message
from postroom.connections import run, sqlite3_transactions
from postroom.store import Kept
from postroom.store.outcome import Dead, Retry
from postroom.stores.sqlite import SqliteStore

PARKED, WAITING = Dead("broken", blocks=True), Retry(delay=timedelta(days=1), error="later")
AUDIT = ("--consumer", "tenants:audit")


def keep(database, outcome=PARKED, consumer="billing"):
    message = Message(type="shop.order-placed", key="k", payload=b"{}")
    with sqlite3_transactions(f"{database}.db")() as connection:
        run(connection, SqliteStore(f"{database}.db").keep([Kept(consumer, message, outcome)]))
    return message.id


def sql(database, text="select state from postroom_outbox"):
    with closing(sqlite3.connect(f"{database}.db")) as connection, connection:
        return [value for (value,) in connection.execute(text)]


@pytest.fixture
def shop(tenants):
    """The consumer `audit` has a database that is none of the outboxes."""
    (tenants.path / "audit.toml").write_text('store = "sqlite:///audit.db"')
    assert tenants.cli("--config", "audit.toml", "init").code == 0
    return tenants
