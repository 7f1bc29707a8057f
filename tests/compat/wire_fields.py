"""Publish broker fields, in Postroom's layout and to destinations that others own; see `wire.py`.

A raw message is what the broker's own client sends and receives, with the types of its values.
"""

import base64
import json
import re
import warnings
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from datetime import datetime, timedelta
from decimal import Decimal
from itertools import product
from uuid import UUID

import confluent_kafka
import pika
from azure.servicebus import ServiceBusMessage

from postroom import Message, Source
from postroom.broker import Destination
from postroom.codecs import encode
from postroom.drivers import open_broker
from tests.brokers.kafka.fixtures import everything, make_topic
from tests.compat import data, wire, wire_aws
from tests.compat.wire import HANG
from tests.compat.wire_site import GROUP

PAYLOAD = b'{"city":"Bonn","total":7,"paid":true}'
MOMENT = data.START.replace(microsecond=0)
_RANDOM_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
# For each type that JSON lacks: its class, and the functions to and from text.
_TAGS = {
    "$bytes": (bytes, lambda value: value.decode("latin-1"), lambda text: text.encode("latin-1")),
    "$decimal": (Decimal, str, Decimal),
    "$time": (datetime, datetime.isoformat, datetime.fromisoformat),
    "$uuid": (UUID, str, UUID),
}


def to_json(raw):
    def tagged(value):
        (entry,) = (
            {tag: write(value)} for tag, (cls, write, _) in _TAGS.items() if isinstance(value, cls)
        )
        return entry

    return json.loads(json.dumps(raw, default=tagged))


def from_json(document):
    def untagged(entry):
        tag = next(iter(entry), None)
        return _TAGS[tag][2](entry[tag]) if tag in _TAGS else entry

    return json.loads(json.dumps(document), object_hook=untagged)


class FieldSite:
    """What a site of this module adds. Its `read` and `write` take no dead letters."""

    destination = Destination()
    source = Source()
    has_digest = False
    """Whether a message without broker fields has one."""
    fields = ()
    """The arguments of `message` for each message that has broker fields."""

    async def create(self):
        """Create what others own."""

    def messages(self):
        """Return a message with an id of the application's own, and those with broker fields."""
        return [
            self.message(number, **options)
            for number, options in enumerate([{}, *self.fields], 1041)
        ]

    def message(self, number, *, headers=None, properties=None, **fields):
        message = Message(
            id=str(number),
            type=data.TYPE,
            topic=self.topic,
            version=number,
            headers={"note": "text", **(headers or {})},
            **{"key": "customer-7", "payload": PAYLOAD, **fields},
        )
        return encode(message, properties=properties)


class Rabbitmq(FieldSite, wire.Rabbitmq):
    queue = f"postroom.{GROUP}"
    fields = (
        {
            "headers": {
                "bytes": b"\x00\xff",
                "flag": True,
                "small": 20,
                "large": 2**40,
                "price": Decimal("9.90"),
                "at": MOMENT,
                "nothing": None,
                "hops": ["a", 1],
                "table": {"depth": 2},
            },
            "properties": {
                "correlation_id": "request-7",
                "reply_to": "replies",
                "app_id": "shop",
                "priority": 0,
                "expiration": "3600000",
                "timestamp": MOMENT,
            },
        },
        {"properties": {"type": "OrderPlaced", "content_type": None, "timestamp": None}},
    )

    def channel(self):
        parameters = pika.URLParameters(self.vhost.url.partition("?")[0])
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            return self.stack.enter_context(pika.BlockingConnection(parameters)).channel()

    async def read(self, count):
        with self.channel() as channel:  # closing it returns the messages to the queue
            received = [channel.basic_get(self.queue) for _ in range(count)]
        return [
            {
                "exchange": method.exchange,
                "routing_key": method.routing_key,
                "properties": {
                    name: value for name, value in vars(properties).items() if value is not None
                },
                "body": body,
            }
            for method, properties, body in received
        ]

    async def write(self, raw):
        channel = self.channel()
        channel.confirm_delivery()
        properties = pika.BasicProperties(**raw["properties"])
        channel.basic_publish(**raw | {"properties": properties}, mandatory=True)


class RabbitmqExchange(Rabbitmq):
    destination = Destination(exchange="shop")
    source = Source(exchanges=["shop"], topics=["#"])
    has_digest = True
    fields = (*Rabbitmq.fields, {"properties": {"routing_key": "orders.eu"}})

    async def create(self):
        self.channel().exchange_declare("shop", "topic", durable=True)


class RabbitmqQueue(Rabbitmq):
    queue = "orders"
    destination = Destination(queue=queue)
    source = Source(queue=queue)
    has_digest = True

    async def create(self):
        self.channel().queue_declare(self.queue, durable=True)


class Kafka(FieldSite, wire.Kafka):
    has_digest = True
    fields = (
        {"key": b"\x00\xff", "properties": {"partition": 0, "timestamp": MOMENT}},
        {"payload": None},
        {"headers": {"bytes": b"\x00\xff", "nothing": None, "hops": ["a", "b"]}},
        {"headers": {"ce_subject": "orders", "content-type": "application/x-order"}},
    )

    async def create(self):
        # Retention would delete the record with the old timestamp.
        make_topic(self.config["bootstrap.servers"], self.topic, config={"retention.ms": "-1"})
        self.source = Source(topics=[self.topic])

    async def read(self, _count):
        raws = []
        for record in everything(self.config["bootstrap.servers"], self.topic):
            headers = {}
            for name, value in record.headers():
                headers.setdefault(name, []).append(value)
            raw = {"key": record.key(), "value": record.value(), "headers": headers}
            raws.append(raw | {"timestamp": record.timestamp()[1]})
        return raws

    async def write(self, raw):
        client = confluent_kafka.Producer(self.config)
        headers = [(name, value) for name, values in raw["headers"].items() for value in values]
        client.produce(self.topic, **raw | {"headers": headers})
        client.list_topics(self.topic, HANG)
        assert client.flush(HANG) == 0


class Nats(FieldSite, wire.Nats):
    fields = ({"headers": {"hops": ["a", "b"]}},)
    stream_suffix = ""

    async def read(self, count):
        stream = self.name + self.stream_suffix
        stored = [await self.streams.stored(number + 1, stream) for number in range(count)]
        raws = []
        for message in stored:
            headers = {}
            for line in base64.b64decode(message.hdrs).decode().split("\r\n")[1:-2]:
                name, value = line.split(": ", 1)
                headers.setdefault(name, []).append(value)
            raws.append({"subject": message.subject, "headers": headers, "data": message.data})
        return raws

    async def write(self, raw):
        lines = [f"{name}: {value}" for name, values in raw["headers"].items() for value in values]
        headers = "\r\n".join(["NATS/1.0", *lines, "", ""]).encode()
        await replace(self.streams, topic=raw["subject"]).put_raw(headers, raw["data"])


class NatsStream(Nats):
    stream_suffix = "-ORDERS"

    async def create(self):
        stream, self.topic = self.name + self.stream_suffix, f"{self.name}-orders.paid"
        self.destination, self.source = Destination(stream=stream), Source(stream=stream)
        await replace(self.streams, stream=stream).make(self.topic)

    async def remove(self):
        async with self.streams.jetstream() as context:
            await context.delete_stream(self.source.stream)
        await super().remove()


class Redis(FieldSite, wire.Redis):
    fields = ({"headers": {"bytes": b"\x00\xff"}, "properties": {"maxlen": 1000}},)

    @property
    def stream(self):
        return self.source.stream or f"{self.name}:{self.topic}"

    async def read(self, count):
        """The digest depends on the order of the fields, which JSON objects keep."""
        return [
            {name.decode(): value for name, value in fields.items()}
            for _, fields in self.client.xrange(self.stream, count=count)
        ]

    async def write(self, raw):
        self.client.xadd(self.stream, raw)


class RedisStream(Redis):
    has_digest = True
    payload_field = "data"

    async def create(self):
        self.topic = data.TOPIC  # the digest must not depend on the namespace
        names = {"stream": f"{self.name}-orders", "payload_field": self.payload_field}
        self.destination, self.source = Destination(**names), Source(**names)
        self.client.xadd(self.stream, {"created": "1"}, maxlen=0, approximate=False)


class RedisMembers(RedisStream):
    """Each member of the payload is a field."""

    payload_field = None


class ServiceBus(FieldSite, wire.ServiceBus):
    fields = (
        {
            "headers": {
                "bytes": b"\x00\xff",
                "flag": True,
                "count": 20,
                "ratio": 0.5,
                "customer": UUID(int=1),
                "nothing": None,
            },
            "properties": {
                "subject": "OrderPlaced",
                "correlation_id": "request-7",
                "reply_to": "replies",
                "to": "billing",
            },
        },
    )
    properties = (*wire.ServiceBus.fields, "reply_to", "to")

    def receiver(self, client):
        return client.get_subscription_receiver(self.topic, GROUP, session_id="customer-7")

    def sender(self, client):
        return client.get_topic_sender(self.topic)

    async def read(self, count):
        async with self.client() as client, self.receiver(client) as receiver:
            return [
                {name: getattr(raw, name) for name in self.properties}
                | {
                    "application_properties": {
                        name.decode(): _text_if_ascii(value)
                        for name, value in raw.application_properties.items()
                    },
                    "body": b"".join(raw.body),
                }
                for raw in await receiver.peek_messages(count)
            ]

    async def write(self, raw):
        properties = raw["application_properties"]
        for name, value in properties.items():
            if isinstance(value, bytes):
                properties[name] = bytearray(value)  # the SDK would decode bytes to text
        async with self.client() as client, self.sender(client) as sender:
            await sender.send_messages(ServiceBusMessage(**raw))


def _text_if_ascii(value):
    """The SDK returns text as bytes."""
    return value.decode() if isinstance(value, bytes) and value.isascii() else value


class ServiceBusQueue(ServiceBus):
    async def create(self):
        self.destination, self.source = Destination(queue=self.name), Source(queue=self.name)
        self.bus.admin.create_queue(self.name, requires_session=True)

    def receiver(self, client):
        return client.get_queue_receiver(self.name, session_id="customer-7")

    def sender(self, client):
        return client.get_queue_sender(self.name)


class Sqs(FieldSite, wire_aws.Sqs):
    fields = (
        {
            "headers": {"bytes": b"\x00\xff", "count": 20, "price": Decimal("9.90")},
            "properties": {"MessageDeduplicationId": "order-42"},
        },
    )

    def raw_message(self, message, **_):
        attributes = message["MessageAttributes"]
        # Parsed, so that a later release can add keys.
        attributes["postroom"]["StringValue"] = json.loads(attributes["postroom"]["StringValue"])
        system = message["Attributes"]
        return {
            "payload": message["Body"],
            "MessageAttributes": attributes,
            **{name: system[name] for name in ("MessageGroupId", "MessageDeduplicationId")},
        }

    async def read(self, count):
        return await super().read(count, dead=False)

    async def write(self, raw):
        attributes, body = raw.pop("MessageAttributes"), raw.pop("payload")
        attributes["postroom"]["StringValue"] = json.dumps(attributes["postroom"]["StringValue"])
        if body.encode() != PAYLOAD:
            raw["MessageDeduplicationId"] = "copy"
        self.send(body, dead=False, MessageAttributes=attributes, **raw)


class SqsQueue(Sqs):
    has_digest = True

    async def create(self):
        queue = f"{self.name}-orders.fifo"
        self.destination, self.source = Destination(queue=queue), Source(queue=queue)
        self.sqs.create_queue(QueueName=queue, Attributes={"FifoQueue": "true"})

    def queue_url(self, **_):
        return self.sqs.get_queue_url(QueueName=self.source.queue)["QueueUrl"]


SITES = {
    "rabbitmq": Rabbitmq,
    "rabbitmq-exchange": RabbitmqExchange,
    "rabbitmq-queue": RabbitmqQueue,
    "kafka": Kafka,
    "nats": Nats,
    "nats-stream": NatsStream,
    "redis": Redis,
    "redis-stream": RedisStream,
    "redis-members": RedisMembers,
    "servicebus": ServiceBus,
    "servicebus-queue": ServiceBusQueue,
    "sqs": Sqs,
    "sqs-queue": SqsQueue,
}


@asynccontextmanager
async def connected(kind, url):
    """Yield a site and an open broker, which knows the site's source and destination."""
    with ExitStack() as stack:
        site = SITES[kind](url, stack)
        broker = site.broker()
        try:
            await site.create()
            broker.set_source(GROUP, site.source, broker_retries=False)
            if site.destination:
                broker.add_destination(site.destination)
            async with data.opened(broker):
                await broker.apply_topology({GROUP: site.source.topics or [site.topic]})
                yield site, broker
        finally:
            await site.remove()


async def record(kind, url):
    """Return the messages as stored and as received.

    Where the first has a digest, the last is another program's message with copies of its headers.
    """
    timeout = timedelta(seconds=HANG)
    async with connected(kind, url) as (site, broker):
        sent = site.messages()
        for message in sent:
            if site.destination:
                options = {"timeout": timeout, "pipelined": False}
                (error,) = await broker.publish_to(site.destination, [message], **options)
            else:
                (error,) = await broker.publish([message], timeout=timeout)
            assert error is None, error
        raws = to_json(await site.read(len(sent)))
        if site.has_digest:
            raws.append(json.loads(json.dumps(raws[0]).replace("Bonn", "Kiel")))
            await site.write(from_json(raws[-1]))
        return {"raw": site.portable(raws), "received": await receive(site, broker, len(raws))}


async def receive(site, broker, count):
    """Return the messages, each with the form of the id that `ids.position` would give it."""
    received = []
    topics = site.source.topics or [site.topic]
    async with broker.subscribe(topics, group=GROUP, prefetch=count) as deliveries:
        for _ in range(count):
            delivery = await anext(deliveries)
            described = data.described(delivery.message) | {"position": delivery.native_id}
            received.append(site.portable(described))
            await delivery.ack()
    received = json.loads(_RANDOM_UUID.sub("UUID", json.dumps(received)))
    for message in received:
        message["position"] = message["position"] and re.sub(r"\d", "0", message["position"])
    return received


_SOURCES = {
    "rabbitmq": [
        Source(queue="orders"),
        Source(exchanges=["shop"], topics=["order.*"]),
        Source(queue="orders", exchanges={"shop": ["order.#"], "regions": {"region": "eu"}}),
    ],
    "kafka": [Source(), Source(topics=["inventory"], group="legacy")],
    "nats": [Source(stream="ORDERS"), Source(stream="ORDERS", group="legacy")],
    "redis": [Source(stream="orders"), Source(stream="orders", group="legacy")],
    "servicebus": [
        Source(queue="orders"),
        Source(topics=["inventory"]),
        Source(topics=["inventory"], group="legacy"),
    ],
    "sqs": [Source(queue="orders"), Source(queue="orders.fifo")],
}


def topology():
    """Return the names that each source has in each mode, without connecting."""
    names = {}
    for kind, sources in _SOURCES.items():
        for source, mode in product(sources, ("direct", "broker")):
            if (kind, mode) == ("nats", "broker"):
                continue  # it is refused for an existing stream
            broker = open_broker(wire.SITES[kind].default_url)
            broker.set_source(GROUP, source, broker_retries=mode == "broker")
            parts = broker.topology({GROUP: source.topics or [data.TOPIC]})
            given = [f"{name}={getattr(source, name)}" for name in source.other_than()]
            subject = " ".join([kind, mode, *given, *source.topics])
            names[subject] = {
                f"{part.kind} {part.name}": "foreign" if part.foreign else "own"
                for part in parts
                if not re.search(r"\.delay\.quorum\.(\d|discard)", part.name)  # see `wire.topology`
            }
    return names
