"""Which handler gets a message: one table of senders and handlers, on every broker."""

import asyncio
import json
from collections.abc import Callable
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from datetime import timedelta
from uuid import uuid4

import amqp
import kombu
import pytest
from azure.servicebus import ServiceBusMessage

from postroom import Consumer, Postroom, Route, Source, events, ids, message
from postroom.broker import ALL_TOPICS, HasTopology
from postroom.brokers.sqs import mapping, names
from postroom.cli.commands.topology import create_topology
from postroom.consumer.receiving.identifier import Identifier
from postroom.drivers import open_broker
from postroom.errors import UnknownType
from postroom.message import Message
from postroom.operations import Operations
from postroom.stores.sqlite import SqliteStore
from postroom.testing.conformance.broker_stage import receive
from tests.brokers.kafka.fixtures import everything, make_topic, put
from tests.brokers.redis.fixtures import ask, forget
from tests.brokers.sqs.conftest import quick_retries, sqs
from tests.support import nats
from tests.support.waiting import until

__all__ = ["quick_retries", "sqs"]

TYPE = "order.placed"
BODY = b'{"id":"plain"}'

TABLE = {
    # Sender and source                 class, type, topic, queue, pattern of types, of topics
    ("plain client", "none"):           ("-",  "-",  "yes", "-",   "-",   "yes"),
    ("plain client", "topic"):          ("-",  "-",  "yes", "-",   "-",   "yes"),
    ("plain client", "queue"):          ("-",  "-",  "-",   "yes", "-",   "-"),
    ("ordinary route", "none"):         ("yes", "yes", "-", "-",   "yes", "-"),
    ("ordinary route", "topic"):        ("yes", "yes", "yes", "-", "yes", "-"),
    ("named route", "queue"):           ("yes", "yes", "-", "yes", "yes", "-"),
}  # fmt: skip
"""A route names an existing queue or stream, which only a consumer with that source reads."""


@message(TYPE)
@dataclass
class OrderPlaced:
    id: str


@dataclass
class System:
    """A broker with a topic of Postroom's own layout, and a queue that others own."""

    open: Callable
    topic: str
    send_to_topic: Callable
    queue: str = ""
    """The name of a handler for the queue's messages."""
    source: Source = field(default_factory=Source)
    route: Route = field(default_factory=Route)
    send_to_queue: Callable | None = None
    copy_headers: Callable | None = None
    """Adds a message with `BODY`, and with all else of the queue's only message."""


def opener(url, **options):
    async def open_():
        return open_broker(url, **options)

    return open_


@pytest.fixture
def on_embedded(path):
    open_ = opener(f"sqlite:///{path}")

    async def send():
        broker = await open_()
        await broker.open()
        plain = Message(id="", type="legacy.orders", topic="legacy.orders", payload=BODY)
        assert await broker.publish([plain], timeout=timedelta(seconds=10)) == [None]
        await broker.close()

    return System(open_, "legacy.orders", send)


@pytest.fixture
def on_rabbitmq(rabbit):
    name = f"orders-{uuid4().hex[:8]}"
    url = rabbit.url.partition("?")[0]
    with kombu.Connection(url, transport_options={"confirm_publish": True}) as connection:
        channel = connection.channel()
        channel.queue_declare(name, durable=True, auto_delete=False)

        def sender(exchange, routing_key):
            async def send():
                channel.basic_publish(amqp.Message(BODY), exchange, routing_key)

            return send

        async def copy_headers():
            original = channel.basic_get(name)
            channel.basic_reject(original.delivery_tag, requeue=True)
            channel.basic_publish(amqp.Message(BODY, **original.properties), "", name)

        yield System(
            opener(url, exchange=f"own-{name}", queue_type="classic"),
            "legacy.orders",
            sender(f"own-{name}", "legacy.orders"),
            name,
            Source(queue=name),
            Route(queue=name),
            sender("", name),
            copy_headers,
        )
        channel.queue_delete(name)


@pytest.fixture
def on_kafka(log):
    topic = make_topic(log.servers, f"legacy.{log.prefix}orders")
    theirs = make_topic(log.servers, f"{log.prefix}orders")

    def sender(name):
        return lambda: asyncio.to_thread(put, log.servers, name, BODY)

    open_ = opener(log.url, group_prefix=log.prefix, partitions=1, replication=1)

    async def copy_headers():
        [original] = everything(log.servers, theirs)
        put(log.servers, theirs, BODY, key=original.key(), headers=original.headers())

    queue = theirs, Source(topics=[theirs]), Route(topic=theirs), sender(theirs), copy_headers
    return System(open_, topic, sender(topic), *queue)


@pytest.fixture
async def on_nats(jetstream):
    theirs = nats.sandbox(jetstream.url)
    await theirs.make()
    topic = f"legacy.{uuid4().hex}"
    yield System(
        opener(jetstream.url, stream=jetstream.stream),
        topic,
        lambda: jetstream.put(BODY, subject=topic),
        theirs.topic,
        Source(stream=theirs.stream),
        Route(stream=theirs.stream, topic=theirs.topic),
        lambda: theirs.put(BODY),
    )
    await theirs.remove()


@pytest.fixture
async def on_redis(one_redis_url, prefix):
    stream = f"{prefix}-orders"
    await ask(one_redis_url, "XGROUP", "CREATE", stream, "theirs", "$", "MKSTREAM")

    async def copy_headers():
        [(_, fields)] = await ask(one_redis_url, "XRANGE", stream, "-", "+")
        fields[fields.index(b"body") + 1] = BODY
        await ask(one_redis_url, "XADD", stream, "*", *fields)

    yield System(
        opener(one_redis_url, prefix=prefix),
        "legacy.orders",
        lambda: ask(one_redis_url, "XADD", f"{prefix}:legacy.orders", "*", "payload", BODY),
        stream,
        Source(stream=stream, payload_field="body"),
        Route(stream=stream, payload_field="body"),
        lambda: ask(one_redis_url, "XADD", stream, "*", "body", BODY),
        copy_headers,
    )
    await ask(one_redis_url, "DEL", stream)
    forget(one_redis_url, prefix)


def sqs_system(account, *, suffix, by_url):
    name = f"{account.prefix}theirs"
    fifo = {"FifoQueue": "true"} if suffix else {}
    url = account.sqs.create_queue(QueueName=name + suffix, Attributes=fifo)["QueueUrl"]

    def send(queue_url, **options):
        order = {"MessageGroupId": "k", "MessageDeduplicationId": uuid4().hex}
        order = order if queue_url.endswith(".fifo") else {}
        account.sqs.send_message(QueueUrl=queue_url, MessageBody=BODY.decode(), **order, **options)

    async def copy_headers():
        [original] = account.sqs.receive_message(
            QueueUrl=url, MessageAttributeNames=["All"], VisibilityTimeout=0
        )["Messages"]
        send(url, MessageAttributes=original["MessageAttributes"])

    def send_to_topic():
        urls = account.sqs.list_queues(QueueNamePrefix=f"{account.prefix}legacy")["QueueUrls"]
        send(min(urls, key=len))

    queue = url if by_url else name + suffix
    return System(
        account.broker,
        "legacy.orders",
        lambda: asyncio.to_thread(send_to_topic),
        name,
        Source(queue=queue),
        Route(queue=queue),
        lambda: asyncio.to_thread(send, url),
        copy_headers,
    )


@pytest.fixture
def on_sqs(sqs):
    return sqs_system(sqs, suffix="", by_url=False)


@pytest.fixture
def on_fifo_url(sqs):
    return sqs_system(sqs, suffix=".fifo", by_url=True)


@pytest.fixture
def on_servicebus(bus):
    topic = f"legacy.{bus.topic}"
    bus.admin.create_topic(topic)
    bus.admin.create_subscription(topic, "billing")
    bus.admin.create_queue(bus.topic)

    def sender(name):
        async def send():
            async with (await bus.sdk()).get_topic_sender(name) as link:
                await link.send_messages(ServiceBusMessage(BODY))

        return send

    return System(
        lambda: bus.broker(sessions=False, management=bus.management),
        topic,
        sender(topic),
        bus.topic,
        Source(queue=bus.topic),
        Route(queue=bus.topic),
        sender(bus.topic),
    )


@asynccontextmanager
async def application(system, folder, route, **options):
    url = f"sqlite:///{folder}/{uuid4().hex}.db"
    app = Postroom.from_url(url, broker=await system.open(), routes=[route], **options)
    async with app:
        await app.store.migrate()
        yield app


async def send_by_route(system, folder, route):
    seen = []
    async with application(system, folder, route, observers=[seen.append]) as app:
        with app.begin() as connection:
            app.put(connection, OrderPlaced("routed"), key="k")
        async with app.running_relay():
            await until(lambda: any(isinstance(event, events.Published) for event in seen))


async def deliveries_of(system, source, topic, *sends):
    """Subscribe as a consumer with this source does, and return what each sender's call brings."""
    broker = await system.open()
    if hasattr(broker, "set_source"):
        broker.set_source("billing", source, broker_retries=False)
    await broker.open()
    deliveries = []
    try:
        if isinstance(broker, HasTopology):
            await broker.apply_topology({"billing": [topic]})
        async with broker.subscribe([topic], group="billing", prefetch=1) as subscription:
            for send in sends:
                await send()
                deliveries.append(await receive(subscription))
                await deliveries[-1].ack()
    finally:
        await broker.close()
    return deliveries


def row_of(system, source, delivery):
    """Try each kind of handler alone, because one may hide another."""
    cells = []
    for name in (OrderPlaced, TYPE, system.topic, system.queue or "orders", "order.*", "legacy.#"):
        consumer = Consumer(
            "billing",
            begin=nullcontext,
            store=SqliteStore("unused.db"),
            source=source,
            ids=ids.body("id"),
        )
        consumer.on(name)(lambda _event: None)
        identified = Identifier(consumer)(delivery)
        cells.append("-" if consumer.handlers.find(identified.message) is None else "yes")
    return tuple(cells)


class Conformance:
    @pytest.mark.parametrize("kind", ["none", "topic"])
    async def test_a_topic(self, system, tmp_path, kind):
        source = Source(topics=[system.topic]) if kind == "topic" else Source()

        def by_route():
            return send_by_route(system, tmp_path, Route(topic=system.topic))

        sent = await deliveries_of(system, source, system.topic, system.send_to_topic, by_route)

        rows = [row_of(system, source, delivery) for delivery in sent]
        assert rows == [TABLE["plain client", kind], TABLE["ordinary route", kind]]


class ConformanceWithQueue(Conformance):
    async def test_a_queue(self, system, tmp_path):
        def by_route():
            return send_by_route(system, tmp_path, system.route)

        source = system.source
        sent = await deliveries_of(system, source, system.queue, system.send_to_queue, by_route)

        rows = [row_of(system, source, delivery) for delivery in sent]
        assert rows == [TABLE["plain client", "queue"], TABLE["named route", "queue"]]

    @pytest.mark.parametrize("mode", ["direct", "store-first"])
    async def test_the_handler_of_a_queue_outlasts_the_producers_move(self, system, tmp_path, mode):
        handled = []
        await system.send_to_queue()
        await send_by_route(system, tmp_path, system.route)

        async with application(system, tmp_path, Route()) as app:
            billing = app.consumer(
                "billing",
                source=system.source,
                ids=ids.body("id"),
                errors={UnknownType: "ignore"},
                mode=mode,
            )

            @billing.on(system.queue)
            def bill(received):
                handled.append((received.type, json.loads(received.payload)["id"]))

            await create_topology(app, [billing])
            async with app.running_consumer(billing):
                await until(lambda: len(handled) == 2)

        assert sorted(handled) == [(system.queue, "plain"), (system.queue, "routed")]


class ConformanceWithDigest(ConformanceWithQueue):
    """NATS and Service Bus have no digest, and trust copied headers."""

    async def test_copied_headers_give_another_body_neither_id_nor_type(self, system, tmp_path):
        await send_by_route(system, tmp_path, system.route)
        await system.copy_headers()

        def already_sent():
            return asyncio.sleep(0)

        sent = await deliveries_of(system, system.source, system.queue, already_sent, already_sent)

        original, copy = sorted(sent, key=lambda delivery: delivery.message.payload == BODY)
        assert copy.message.id != original.message.id
        assert row_of(system, system.source, original) == TABLE["named route", "queue"]
        assert row_of(system, system.source, copy) == TABLE["plain client", "queue"]


class TestEmbedded(Conformance):
    @pytest.fixture
    def system(self, on_embedded):
        return on_embedded


class TestRabbitmq(ConformanceWithDigest):
    @pytest.fixture
    def system(self, on_rabbitmq):
        return on_rabbitmq

    async def test_rehearse_names_the_rule_of_samples_and_of_sent_rows(self, system, tmp_path):
        await system.send_to_queue()
        async with application(system, tmp_path, system.route) as app:
            billing = app.consumer("billing", source=system.source, ids=ids.body("id"))
            billing.on(system.queue)(lambda _message: None)
            with app.begin() as connection:
                app.put(connection, OrderPlaced("routed"))
            [before] = (await Operations(app).rehearse(consumers=[billing])).types
            await send_by_route(system, tmp_path, system.route)

            after = await Operations(app).rehearse(consumers=[billing], confirm=lambda _: True)

        assert (before.result, before.matched_by) == ("ok", "destination")
        rules = [(sample.id, sample.matched_by) for sample in after.messages]
        assert rules == [("plain", "type"), ("routed", "destination")]
        assert after.failures == 0


@pytest.mark.soak_except("test_a_queue")
class TestSqs(ConformanceWithDigest):
    @pytest.fixture
    def system(self, on_sqs):
        return on_sqs


@pytest.mark.soak
class TestSqsFifoByUrl(ConformanceWithDigest):
    @pytest.fixture
    def system(self, on_fifo_url):
        return on_fifo_url


@pytest.mark.soak
class TestKafka(ConformanceWithDigest):
    @pytest.fixture
    def system(self, on_kafka):
        return on_kafka


@pytest.mark.soak_except("test_a_queue")
class TestNats(ConformanceWithQueue):
    @pytest.fixture
    def system(self, on_nats):
        return on_nats


@pytest.mark.soak_except("test_a_queue")
class TestRedis(ConformanceWithDigest):
    @pytest.fixture
    def system(self, on_redis):
        return on_redis


@pytest.mark.soak
class TestServiceBus(ConformanceWithQueue):
    @pytest.fixture
    def system(self, on_servicebus):
        return on_servicebus


def test_sqs_reports_an_sns_topic_as_the_destination_and_keeps_it_in_a_replay():
    source = names.Source(group="b", topic=ALL_TOPICS, queue="orders", sns_topics={}, own_name="b")
    sent = mapping.encode(Message(type=TYPE, topic=TYPE, payload=BODY), fifo=False).fields
    attributes = {
        name: {"Type": "String", "Value": attribute["StringValue"]}
        for name, attribute in sent["MessageAttributes"].items()
    }
    envelope = {"Type": "Notification", "MessageId": "1", "TopicArn": "arn:aws:sns:::events"}
    envelope |= {"Message": sent["MessageBody"], "MessageAttributes": attributes}

    received, _ = mapping.decode({"MessageId": "2", "Body": json.dumps(envelope)}, source)
    copy = mapping.encode_copy(received, None, compress=False)
    replayed, _ = mapping.decode({**copy, "MessageId": "3", "Body": copy["MessageBody"]}, source)

    assert (received.topic, received.headers) == (TYPE, {"postroom-destination": "events"})
    assert replayed == received
