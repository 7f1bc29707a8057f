"""A producer and a consumer, each with its own application and database."""

import sqlite3
import sys
from contextlib import closing
from importlib import import_module

import pytest

from tests.cli.shop import Shop

SHOP = """
from postroom import Postroom
from postroom.webhooks import WebhookSender

app = Postroom.from_url("sqlite:///shop.db", broker="sqlite:///broker.db")
webhooks = WebhookSender(app, lookup=lambda name: None)
"""
BILLING = """
import json
from sqlalchemy import text
from postroom import Postroom

app = Postroom.from_url("sqlite:///billing.db", broker="sqlite:///broker.db")
consumer = app.consumer("billing", errors={ValueError: "dead"})
refused = set()

@consumer.on("order")
def bill(message, context):
    order = json.loads(message.payload)
    if order["number"] in refused:
        raise ValueError(f"cannot bill {message.key}")
    context.connection.execute(text("insert into bills values (:number)"), order)
    context.put(order, type="invoice", key=message.key)
"""


def sql(file, statement):
    with closing(sqlite3.connect(file)) as connection, connection:
        return connection.execute(statement).fetchall()


class Applications(Shop):
    def succeed(self, *arguments):
        result = self.cli(*arguments)
        assert result.code == 0, (arguments, result.out, result.err)
        return result

    def send(self, *numbers, key="customer-1"):
        app = import_module("shop").app
        with app.begin() as session:
            for number in numbers:
                app.put(session, {"number": number}, type="order", key=key)
        self.succeed("--app=shop:app", "relay", "--until-empty")

    def bill(self):
        self.succeed("--app=billing:app", "run", "--until-empty")

    def bills(self):
        return [number for (number,) in sql("billing.db", "select number from bills")]

    def lose_broker(self):
        for file in self.path.glob("broker.db*"):
            file.unlink()


@pytest.fixture
def apps(empty_shop, monkeypatch):
    monkeypatch.setattr("postroom.operations.reconcile.in_flight._QUIET", 0.01)
    applications = Applications(empty_shop.path)
    for name, source in (("shop", SHOP), ("billing", BILLING)):
        monkeypatch.delitem(sys.modules, name, raising=False)
        (empty_shop.path / f"{name}.py").write_text(source)
    for name in ("shop", "billing"):
        applications.succeed(f"--app={name}:app", "init")
    sql("billing.db", "create table bills (number)")
    yield applications
    del sys.modules["shop"], sys.modules["billing"]
