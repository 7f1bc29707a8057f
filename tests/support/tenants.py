"""A shop with two tenants, for the command line."""

import json
import sqlite3
import sys
from contextlib import closing

import pytest

from postroom import Message, Postroom, Settings

SETTINGS = """
broker = "sqlite:///broker.db?max_message_bytes=1000"

[outboxes]
acme = "sqlite:///acme.db"

[discovery]
callback = "tenants:urls"
interval = "50ms"

[relay]
poll = "50ms"

[[routes]]
name = "orders"
types = ["shop.order-*"]
per_outbox = true
"""
TENANTS = """
import json
from pathlib import Path

from postroom import Consumer
from postroom.connections import sqlite3_transactions
from postroom.outboxes import TenantConsumer
from postroom.stores.sqlite import SqliteStore

def urls():
    return json.loads(Path("tenants.json").read_text())

billing = TenantConsumer("billing", begin_for=lambda name: sqlite3_transactions(f"{name}.db"))
mail = Consumer("mail", begin=sqlite3_transactions("acme.db"), store=SqliteStore("acme.db"))
audit = Consumer("audit", begin=sqlite3_transactions("audit.db"), store=SqliteStore("audit.db"))

@billing.on("shop.order-placed")
@mail.on("shop.signed-up")
@audit.on("shop.signed-up")
def record(message, context):
    pass
"""


def discover(shop, *names, **urls):
    new = shop.path / "tenants.new"
    new.write_text(json.dumps({name: f"sqlite:///{name}.db" for name in names} | urls))
    new.replace(shop.path / "tenants.json")


def put(tenant, count=1, *, kind="shop.order-placed", size=2):
    settings = Settings.load().for_outbox(tenant, f"sqlite:///{tenant}.db")
    messages = [Message(type=kind, payload=b"1" * size) for _ in range(count)]
    with closing(sqlite3.connect(f"{tenant}.db")) as connection, connection:
        connection.execute("BEGIN IMMEDIATE")
        Postroom(settings).sync_outbox.put(connection, *messages)
    return [one.id for one in messages]


@pytest.fixture
def tenants(empty_shop, monkeypatch):
    """`acme` is in the settings, and `bolt` is discovered."""
    monkeypatch.delitem(sys.modules, "tenants", raising=False)
    monkeypatch.setattr(sys, "path", list(sys.path))
    (empty_shop.path / "postroom.toml").write_text(SETTINGS)
    (empty_shop.path / "tenants.py").write_text(TENANTS)
    discover(empty_shop, "bolt")
    assert empty_shop.cli("init").code == 0
    yield empty_shop
    sys.modules.pop("tenants", None)
    assert not (empty_shop.path / "postroom.db").exists()
