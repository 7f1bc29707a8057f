"""Consumers for the layouts and formats of public systems, on real brokers.

The messages are our own, in each system's shape. Redis pub/sub,
as in Cosmic Python, is not durable, and has no driver.
"""

import asyncio
import io
import json
import sys
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from uuid import uuid4

import amqp
import fastavro
import kombu
import msgspec
import pytest
from typer.testing import CliRunner

from postroom import Codec, Postroom, Source, events, ids, message
from postroom.cli.commands.topology import create_topology
from postroom.cli.main import app as cli
from postroom.errors import UnknownType
from tests.brokers.kafka.fixtures import make_topic, put
from tests.brokers.redis.fixtures import ask
from tests.brokers.sqs.conftest import quick_retries, sqs
from tests.support.avro_orders import ORDER, order_class
from tests.support.protobuf import protobuf_class
from tests.support.rabbitmq import sandbox
from tests.support.servers import needed, rabbitmq_servers
from tests.support.waiting import until

__all__ = ["quick_retries", "sqs"]

AVRO = b"\0\0\0\0\x01\x06o-1\x04"
PROTOBUF = b"\n\x03o-1\x10\x96\x01"


class Service:
    """An application whose handlers record what they get."""

    def __init__(self, folder, broker):
        self.events = []
        self.handled = []
        self.identities = []
        url = f"sqlite:///{folder}/shop.db"
        self.app = Postroom.from_url(url, broker=broker, observers=[self.events.append])

    def consumer(self, **options):
        return self.app.consumer(f"c{uuid4().hex[:8]}", **options)

    def record(self, event, context):
        self.handled.append(event)
        self.identities.append((context.message.id, context.message.key))

    async def run(self, *sends, backlog=0):
        """Subscribe, make these calls, and wait until each message is acknowledged."""
        stop = asyncio.Event()

        def count(kind):
            return sum(isinstance(event, kind) for event in self.events)

        async with self.app, asyncio.TaskGroup() as group:
            await self.app.store.migrate()
            await create_topology(self.app, self.app.consumers)
            group.create_task(self.app.run_consumer(self.app.consumers[0], stop))
            await until(lambda: count(events.Subscribed))
            for send in sends:
                send()
            await until(lambda: count(events.Acknowledged) == len(sends) + backlog)
            stop.set()
        assert count(events.DeadLettered | events.HandlerFailed) == 0


@pytest.fixture(scope="module", params=needed(rabbitmq_servers(), "RabbitMQ"))
def vhost(request):
    with sandbox(request.param.url) as own:
        yield own.url.partition("?")[0]


@pytest.fixture
def channel(vhost):
    with kombu.Connection(vhost, transport_options={"confirm_publish": True}) as connection:
        yield connection.channel()


@pytest.fixture
def on_rabbitmq(tmp_path, vhost):
    return Service(tmp_path, f"{vhost}?queue_type=classic")


@pytest.fixture
def on_kafka(tmp_path, log):
    return Service(tmp_path, f"kafka://{log.servers}")


@pytest.fixture
def topic(log):
    return make_topic(log.servers, f"{log.prefix}events")


def exchange(channel, name, kind, *, durable=True):
    channel.exchange_declare(name, kind, durable=durable, auto_delete=False)


def queue(channel, name, *binding):
    channel.queue_declare(name, durable=True, auto_delete=False)
    if binding:
        channel.queue_bind(name, *binding)


def publishing(channel, to, routing_key, body, headers=None, **properties):
    sent = amqp.Message(json.dumps(body).encode(), application_headers=headers or {}, **properties)
    return lambda: channel.basic_publish(sent, to, routing_key)


async def test_robot_shop(on_rabbitmq, channel):
    @message("orders", key="user")
    @dataclass
    class Order:
        user: str

    dispatch = on_rabbitmq.consumer(source=Source(queue="orders"), ids=ids.body("orderid"))
    dispatch.on(Order)(on_rabbitmq.record)

    exchange(channel, "robot-shop", "direct")
    queue(channel, "orders", "robot-shop", "orders")
    send = publishing(channel, "robot-shop", "orders", {"orderid": "o-1", "user": "ann"})
    send()
    await on_rabbitmq.run(send, backlog=1)

    assert on_rabbitmq.identities == [("o-1", "ann")]


async def test_a_spring_bookstore(on_rabbitmq, channel):
    @message("com.example.OrderCreated", key="order_number")
    class Created(msgspec.Struct, rename="camel"):
        order_number: str
        created_at: datetime

    notifications = on_rabbitmq.consumer(
        source=Source(exchanges=["orders-exchange"], topics=["new-orders"]),
        ids=ids.body("eventId"),
        type_from=ids.header("__TypeId__"),
    )
    notifications.on(Created)(on_rabbitmq.record)

    exchange(channel, "orders-exchange", "direct")
    body = {"eventId": "e-1", "orderNumber": "7", "createdAt": "2026-05-01T10:00:00.123456"}
    headers = {"__TypeId__": "com.example.OrderCreated"}
    send = publishing(channel, "orders-exchange", "new-orders", body, headers)
    await on_rabbitmq.run(send, send)

    assert on_rabbitmq.identities == [("e-1", "7")]
    assert on_rabbitmq.handled[0].created_at.isoformat() == body["createdAt"]


async def test_eshop(on_rabbitmq, channel):
    @message("PriceChanged", key="product_id")
    class PriceChanged(msgspec.Struct, rename="pascal"):
        product_id: int
        new_price: Decimal

    basket = on_rabbitmq.consumer(source=Source(exchanges=["event_bus"]), ids=ids.body("Id"))
    basket.on(PriceChanged)(on_rabbitmq.record)

    exchange(channel, "event_bus", "direct", durable=False)
    body = {"Id": "e-1", "ProductId": 3, "NewPrice": 19.9}
    send = publishing(channel, "event_bus", "PriceChanged", body)
    await on_rabbitmq.run(send, send)

    assert on_rabbitmq.handled == [PriceChanged(3, Decimal("19.9"))]
    assert on_rabbitmq.identities == [("e-1", "3")]


async def test_masstransit(on_rabbitmq, channel):
    @message("urn:message:Club:Joined", aliases=("urn:message:Club:Left",), key="member_id")
    class Membership(msgspec.Struct, rename="camel"):
        member_id: str

    club = on_rabbitmq.consumer(source=Source(exchanges=["Club:Joined", "Club:Left"]))
    club.on(Membership)(on_rabbitmq.record)

    sends = []
    for name in ("Club:Joined", "Club:Left"):
        exchange(channel, name, "fanout")
        body = {"messageId": name, "messageType": [f"urn:message:{name}"]}
        body["message"] = {"memberId": "m"}
        media = "application/vnd.masstransit+json"
        sends.append(publishing(channel, name, "", body, content_type=media, message_id=name))
    await on_rabbitmq.run(*sends, *sends)

    assert on_rabbitmq.identities == [("Club:Joined", "m"), ("Club:Left", "m")]


async def test_nameko(on_rabbitmq, channel):
    products = on_rabbitmq.consumer(
        source=Source(exchanges=["orders.events", "payments.events"]),
        ids=ids.joined(ids.topic(), ids.body("order.id")),
        key_from=ids.body("order.id"),
    )
    products.on("order_created", "order_paid", into=dict)(on_rabbitmq.record)

    sends = []
    for name, key in (("orders.events", "order_created"), ("payments.events", "order_paid")):
        exchange(channel, name, "topic")
        headers = {"nameko.call_id_stack": ["orders.create.1"]}
        sends.append(publishing(channel, name, key, {"order": {"id": 5}}, headers))
    await on_rabbitmq.run(*sends, *sends)

    assert on_rabbitmq.identities == [("order_created:5", "5"), ("order_paid:5", "5")]


async def test_fedora_messaging(on_rabbitmq, channel):
    builds = on_rabbitmq.consumer(source=Source(queue="given-name", exchanges=["amq.topic"]))
    builds.on("org.*.prod.build.#", into=dict)(on_rabbitmq.record)

    properties = {"message_id": "m-1", "content_encoding": "utf-8"}
    key = "org.example.prod.build.state.change"
    send = publishing(channel, "amq.topic", key, {"n": 1}, {"severity": 20}, **properties)
    await on_rabbitmq.run(send, send)

    assert (on_rabbitmq.handled, on_rabbitmq.identities) == ([{"n": 1}], [("m-1", None)])


async def test_nestjs(on_rabbitmq, channel):
    mail = on_rabbitmq.consumer(
        source=Source(queue="users_queue"),
        ids=ids.joined(ids.body("pattern"), ids.body("data.id")),
        type_from=ids.body("pattern"),
        key_from=ids.body("data.id"),
    )
    mail.on("user_created", into=dict)(on_rabbitmq.record)

    queue(channel, "users_queue")
    send = publishing(channel, "", "users_queue", {"pattern": "user_created", "data": {"id": 9}})
    await on_rabbitmq.run(send, send)

    assert on_rabbitmq.identities == [("user_created:9", "9")]


async def test_insights_host_inventory(on_kafka, log, topic):
    hosts = on_kafka.consumer(
        source=Source(topics=[topic], start="latest"),
        ids=ids.position,
        type_from=ids.header("event_type"),
        errors={UnknownType: "ignore"},
    )
    hosts.on("created", "updated", into=dict)(on_kafka.record)

    def sending(kind):
        value, headers = json.dumps({"type": kind}).encode(), [("event_type", kind.encode())]
        return lambda: put(log.servers, topic, value, key=b"host-1", headers=headers)

    sending("updated")()
    await on_kafka.run(*map(sending, ("created", "delete", "updated")))

    assert on_kafka.handled == [{"type": "created"}, {"type": "updated"}]


@pytest.mark.soak
async def test_a_pizza_shop(on_kafka, log, topic, schema_registry):
    schema_registry.schemas = [{"schema": ORDER}]
    order = order_class(schema_registry, avro_key=False)
    kitchen = on_kafka.consumer(source=Source(topics=[topic], start="latest"), ids=ids.position)
    kitchen.on(topic, into=order)(on_kafka.record)

    put(log.servers, topic, b"history")
    await on_kafka.run(lambda: put(log.servers, topic, AVRO, key=b"o-1"))

    assert on_kafka.handled == [order("o-1", 2)]


@pytest.mark.soak
async def test_the_opentelemetry_demo(on_kafka, log, topic):
    accounting = on_kafka.consumer(source=Source(topics=[topic]), ids=ids.position)
    result = protobuf_class("census.consumed.OrderResult", order_id=str, cents=int)
    accounting.on(topic, into=result)(on_kafka.record)

    put(log.servers, topic, PROTOBUF)
    await on_kafka.run(backlog=1)

    assert on_kafka.handled == [result(order_id="o-1", cents=150)]


@pytest.mark.soak
async def test_open_edx_on_kafka(on_kafka, log, topic, schema_registry):
    schema_registry.schemas = [{"schema": ORDER}, {"schema": '"string"'}]
    order = order_class(schema_registry)
    catalog = on_kafka.consumer(source=Source(topics=[topic]))
    catalog.on("org.example.course.changed.v1", into=order)(on_kafka.record)

    attributes = {"specversion": "1.0", "id": "e-1", "source": "cms"}
    attributes["type"] = "org.example.course.changed.v1"
    headers = [(f"ce_{name}", text.encode()) for name, text in attributes.items()]
    for _ in range(2):
        put(log.servers, topic, AVRO, key=b"\0\0\0\0\x02\x06o-1", headers=headers)
    await on_kafka.run(backlog=2)

    assert on_kafka.handled == [order("o-1", 2)]
    assert on_kafka.identities == [("cms e-1", "o-1")]


async def test_open_edx_on_redis(tmp_path, redis_url, prefix):
    service = Service(tmp_path, f"{redis_url}?prefix={prefix}")
    stream = f"{prefix}-course-events"
    catalog = service.consumer(
        source=Source(stream=stream, payload_field="event_data"),
        ids=ids.header("id"),
        type_from=ids.header("type"),
    )

    def read(received):
        return fastavro.schemaless_reader(io.BytesIO(received.payload), json.loads(ORDER))

    @message("course.changed.v1", codec=Codec(content_type="avro/binary", decode=read))
    @dataclass
    class Changed:
        order_id: str

    catalog.on(Changed)(service.record)

    for _ in range(2):
        fields = "id", "e-1", "type", "course.changed.v1", "event_data", AVRO[5:]
        await ask(redis_url, "XADD", stream, "*", *fields)
    await service.run(backlog=2)

    assert (service.handled, service.identities) == ([Changed("o-1")], [("e-1", None)])


async def test_the_aws_retail_store(tmp_path, sqs):
    service = Service(tmp_path, await sqs.broker(queues=()))
    name = f"{sqs.prefix}retail-orders"
    orders = service.consumer(source=Source(queue=name), ids=ids.body("order.id"))
    orders.on(name, into=dict)(service.record)

    url = sqs.sqs.create_queue(QueueName=name)["QueueUrl"]
    for _ in range(2):
        sqs.sqs.send_message(QueueUrl=url, MessageBody='{"order": {"id": "o-1"}}')
    await service.run(backlog=2)

    assert service.identities == [("o-1", None)]


REHEARSED = """
from dataclasses import dataclass
from postroom import Postroom, Source, ids, message

app = Postroom.from_url("sqlite:///shop.db", broker={broker!r})
billing = app.consumer(
    "billing", source=Source(queue="rehearsed"), ids=ids.body("id"), type_from=ids.body("kind")
)

@message("paid", key="order")
@dataclass
class Paid:
    order: int
    cents: int = 0

@billing.on(Paid)
def book(paid):
    raise AssertionError
"""


def test_rehearse_asks_first_and_consumes_nothing(tmp_path, vhost, channel, monkeypatch):
    module = f"rehearsed_{uuid4().hex}"
    (tmp_path / f"{module}.py").write_text(REHEARSED.format(broker=vhost))
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    queue(channel, "rehearsed")
    changes = (
        {},
        {},
        {"order": 8},
        {"id": None},
        {"id": "b", "cents": "?"},
        {"id": "c", "kind": "x"},
    )
    for change in changes:
        publishing(channel, "", "rehearsed", {"id": "a", "kind": "paid", "order": 7} | change)()

    def run(*arguments):
        return CliRunner().invoke(cli, ["--app", f"{module}:app", *arguments])

    run("init")
    unconfirmed = run("rehearse")
    confirmed = run("rehearse", "--yes", "--json")

    assert (unconfirmed.exit_code, confirmed.exit_code) == (1, 1)
    assert "--yes" in unconfirmed.stderr
    assert "there are no messages" in unconfirmed.stdout
    document = json.loads(confirmed.stdout)
    fields = "id", "type", "key", "handler", "result"
    assert [tuple(map(row.get, fields)) for row in document["messages"]] == [
        ("a", "paid", "7", "book", "ok"),
        ("a", "paid", "7", "book", "duplicate"),
        ("a", "paid", "8", "book", "id_conflict"),
        (None, "paid", "7", "book", "unidentified"),
        ("b", "paid", "7", "book", "undecodable"),
        ("c", "x", None, None, "no_handler"),
    ]
    assert "4 of 6 would fail" in run("rehearse", "--yes").stdout

    sys.modules[module].billing.errors[UnknownType] = "ignore"
    only_others = run("rehearse", "--yes", "--ignore", "paid")

    assert only_others.exit_code == 1
    assert "the whole sample is ignored" in only_others.stdout
