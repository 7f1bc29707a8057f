"""The programs of the guides for an existing system do what the guides say."""

import json
import runpy
import sqlite3
import sys
from contextlib import closing
from datetime import datetime
from types import SimpleNamespace

import pika
import pytest

from postroom import Message
from postroom.codecs import decode, encode
from tests.support.avro_orders import ORDER
from tests.support.manual import blocks, run
from tests.support.protobuf import protobuf_class

OLD_TABLES = """
create table old_outbox (id integer, type text, aggregate_id text, body text, sent boolean);
insert into old_outbox values
    (1040, 'order.created', '39', '{"eventId": "e-39", "orderNumber": "39"}', true),
    (1041, 'order.created', '40', '{"eventId": "e-40", "orderNumber": "40"}', false);
create table old_inbox (message_id text, done boolean);
insert into old_inbox values ('e-0', true), ('e-1', false);
"""
README_PROGRAM = """
import sqlalchemy
engine = sqlalchemy.create_engine("sqlite:///shop.db")
EXAMPLE
@billing.on("order.created", into=dict)
def bill(order):
    print(order["eventId"])

if __name__ == "__main__":
    with app.begin() as session:
        app.put(session, {"eventId": "e-1"}, {"eventId": "e-1"}, type="order.created")
"""


@pytest.fixture(autouse=True)
def programs(tmp_path, monkeypatch):
    for guide in ("producer", "consumer", "formats"):
        for block in blocks(f"docs/guides/existing-{guide}.md"):
            if block.title:
                (tmp_path / block.title).write_text(block.text)
    monkeypatch.chdir(tmp_path)


def test_json_and_envelopes():
    formats = SimpleNamespace(**runpy.run_path("formats.py"))
    paid = formats.OrderPaid(paid_at=datetime.fromisoformat("2026-03-01T10:00"))

    assert encode(paid).payload == b'{"paidAt":"2026-03-01T10:00:00"}'
    assert decode(encode(paid), formats.OrderPaid) == paid

    @formats.message("Shop:Shipped", codec=formats.masstransit)
    class Shipped(formats.BaseModel):
        number: int

    sent = encode(Shipped(number=7), id="m-1")
    assert json.loads(sent.payload) == {
        "messageId": "m-1",
        "messageType": ["urn:message:Shop:Shipped"],
        "message": {"number": 7},
    }
    assert decode(sent, Shipped) == Shipped(number=7)


def test_protobuf(monkeypatch):
    result = protobuf_class("guide.OrderResult", order_id=str)
    monkeypatch.setitem(sys.modules, "shop_pb2", SimpleNamespace(OrderResult=result))
    runpy.run_path("results.py")

    sent = encode(result(order_id="42"))

    assert (sent.topic, sent.key, sent.payload) == ("orders", "42", b"\n\x0242")


def test_avro(schema_registry, tmp_path, monkeypatch):
    monkeypatch.setenv("REGISTRY_URL", schema_registry.url)
    (tmp_path / "order.avsc").write_text(ORDER)
    ordered = runpy.run_path("pizzas.py")["PizzaOrdered"]

    sent = encode(ordered("42", 1))

    assert list(schema_registry.subjects) == ["pizzas-key", "pizzas-value"]
    assert (sent.key, sent.broker_fields.key) == ("42", b"\0\0\0\0\1\x0442")
    assert sent.payload == b"\0\0\0\0\2\x0442\2"
    assert decode(Message(type="t", topic="pizzas", payload=sent.payload), ordered).step == 1


@pytest.mark.soak
@pytest.mark.filterwarnings("ignore:.*Connection is deprecated")
@pytest.mark.timeout(240)
def test_the_old_tables_the_producer_and_the_consumer(rabbitmq, tmp_path):
    def shell(command):
        return run(f"AMQP_URL='{rabbitmq}' {command}", tmp_path)

    service = tmp_path / "service.py"
    service.write_text(service.read_text().replace("billing.db", "orders.db"))
    with closing(sqlite3.connect("orders.db")) as database:
        database.executescript(OLD_TABLES)
    with pika.BlockingConnection(pika.URLParameters(rabbitmq.partition("?")[0])) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("shop", "topic", durable=True)
        channel.queue_declare("billing.orders", durable=True)
        channel.queue_bind("billing.orders", "shop", "order.*")
        shell("postroom --app orders:app init")
        for _ in range(2):
            shell("python copy_outbox.py")
            shell("python copy_inbox.py")
        shell("postroom --app orders:app relay --until-empty")
        _, moved, _ = channel.basic_get("billing.orders", auto_ack=True)
        handled = pika.BasicProperties(headers={"__TypeId__": "com.example.OrderCreated"})
        body = '{"eventId": "e-0", "orderNumber": "1"}'
        channel.basic_publish("shop", "order.created", body, handled)
    shell("python orders.py")
    shell("postroom --app orders:app relay --until-empty")

    printed = shell("postroom --app billing:app consume --until-empty")

    assert moved.message_id == "1041"
    assert [line for line in printed.splitlines() if "billed" in line] == ["billed order 42"]


@pytest.mark.soak
@pytest.mark.filterwarnings("ignore:.*Connection is deprecated")
def test_the_example_in_the_readme(rabbitmq, tmp_path):
    (example,) = (block.text for block in blocks("README.md") if "Source(" in block.text)
    example = example.replace("amqp://rabbit", rabbitmq)
    (tmp_path / "shop.py").write_text(README_PROGRAM.replace("EXAMPLE", example))
    with pika.BlockingConnection(pika.URLParameters(rabbitmq.partition("?")[0])) as connection:
        channel = connection.channel()
        channel.exchange_declare("shop", "fanout", durable=True)
        channel.queue_declare("billing", durable=True)
        channel.queue_bind("billing", "shop")
    run("postroom --app shop:app init && python shop.py", tmp_path)

    assert run("postroom --app shop:app run --until-empty", tmp_path) == "e-1\n"
