"""Read and write raw broker messages with clients that know nothing of Postroom.

Each class spells out the released names of queues, topics and streams. A raw message is a dict of
JSON values, with the payload in hex.
"""

import base64
from contextlib import ExitStack, asynccontextmanager, closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import confluent_kafka
import redis
from azure.servicebus import ServiceBusMessage
from azure.servicebus.aio import ServiceBusClient

from postroom import Message
from postroom.codecs import encode
from postroom.drivers import open_broker
from tests.compat import data, sensitive
from tests.compat.recordings import plain
from tests.compat.wire_aws import Sns, Sqs, StandardSns, StandardSqs
from tests.compat.wire_site import GROUP, Site
from tests.support import kafka, nats, rabbitmq, servicebus

HANG = 60


class Rabbitmq(Site):
    default_url = "amqp://localhost"

    def broker(self):
        self.vhost = self.stack.enter_context(rabbitmq.sandbox(self.url))
        return open_broker(self.vhost.url, queue_type="classic", **self.options)

    async def read(self, count, *, dead):
        return self.get(f"postroom.{GROUP}" + ".dead" * dead, count)

    def get(self, queue, count):
        request = {"count": count, "ackmode": "ack_requeue_true", "encoding": "base64"}
        return [
            {
                "exchange": one["exchange"],
                "routing_key": one["routing_key"],
                "properties": one["properties"],
                "payload": base64.b64decode(one["payload"]).hex(),
            }
            for one in self.vhost.api("POST", f"/queues/{{vhost}}/{queue}/get", request)
        ]

    async def write(self, raw):
        payload = base64.b64encode(bytes.fromhex(raw["payload"])).decode()
        path = f"/exchanges/{{vhost}}/{raw['exchange'] or 'amq.default'}/publish"
        request = raw | {"payload": payload, "payload_encoding": "base64"}
        assert self.vhost.api("POST", path, request)["routed"], f"no queue for {raw['routing_key']}"


class Kafka(Site):
    default_url = "kafka://localhost"
    lists_dead_letters = False

    def broker(self):
        kafka.wait(self.url)
        self.config = {"bootstrap.servers": kafka.sandbox(self.url).servers}
        return open_broker(self.url, group_prefix=f"{self.name}-", partitions=1)

    async def read(self, count, *, dead):
        topic = f"{self.name}-{GROUP}.dead" if dead else self.topic
        config = self.config | {"group.id": self.name, "enable.auto.commit": False}
        with closing(confluent_kafka.Consumer(config)) as client:
            client.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
            return [
                {
                    "topic": topic,
                    "key": one.key() and one.key().decode(),
                    "headers": {name: value.decode() for name, value in one.headers()},
                    "payload": one.value().hex(),
                }
                for one in client.consume(count, HANG)
            ]

    async def write(self, raw):
        client = confluent_kafka.Producer(self.config)
        payload = bytes.fromhex(raw["payload"])
        client.produce(raw["topic"], payload, raw["key"], headers=raw["headers"])
        client.list_topics(raw["topic"], HANG)
        assert client.flush(HANG) == 0


class Nats(Site):
    default_url = "nats://localhost"

    def broker(self):
        self.streams = nats.Sandbox(self.url, self.name, self.topic)
        return open_broker(self.url, stream=self.name, **self.options)

    async def read(self, count, *, dead):
        found = [await self.streams.stored(n + 1, self.name + "-dead" * dead) for n in range(count)]
        return [
            {
                "subject": one.subject,
                "headers": dict(
                    line.split(": ", 1)
                    for line in base64.b64decode(one.hdrs).decode().split("\r\n")[1:-2]
                ),
                "payload": (one.data or b"").hex(),
            }
            for one in found
        ]

    async def write(self, raw):
        payload = bytes.fromhex(raw["payload"])
        await self.streams.put(payload, subject=raw["subject"], headers=raw["headers"])

    async def remove(self):
        await self.streams.remove()


class Redis(Site):
    default_url = "redis://localhost"

    def broker(self):
        self.client = self.stack.enter_context(redis.Redis.from_url(self.url))
        return open_broker(self.url, prefix=self.name, **self.options)

    async def read(self, count, *, dead):
        stream = f"{self.name}.dead:{GROUP}" if dead else f"{self.name}:{self.topic}"
        return self.entries(stream, count)

    def entries(self, stream, count):
        return [
            {
                "stream": stream,
                "payload": fields.pop(b"payload").hex(),
                "fields": {name.decode(): value.decode() for name, value in fields.items()},
            }
            for _, fields in self.client.xrange(stream, count=count)
        ]

    async def write(self, raw):
        self.client.xadd(raw["stream"], raw["fields"] | {"payload": bytes.fromhex(raw["payload"])})

    async def remove(self):
        for key in self.client.scan_iter(f"{self.name}*"):
            self.client.delete(key)


class ServiceBus(Site):
    default_url = "servicebus://me:key@localhost?emulator=true"
    fields = ("message_id", "session_id", "subject", "content_type", "correlation_id")

    def broker(self):
        self.bus = servicebus.Bus(self.url, self.stack)
        return open_broker(self.bus.connection_string(), management=self.bus.management)

    def client(self):
        return ServiceBusClient.from_connection_string(self.bus.connection_string())

    async def entities(self):
        admin = self.bus.admin
        topic, group = admin.get_topic(self.topic), admin.get_subscription(self.topic, GROUP)
        rules = admin.list_rules(self.topic, GROUP)
        return {
            "metadata": [topic.user_metadata, group.user_metadata],
            "rules": {rule.name: rule.filter.sql_expression for rule in rules},
        }

    async def prepare(self):
        # Without sessions, one receiver can read all messages.
        self.bus.admin.create_subscription(self.topic, "raw")

    async def read(self, count, *, dead):
        source = (GROUP, {"sub_queue": "deadletter"}) if dead else ("raw", {})
        async with (
            self.client() as client,
            client.get_subscription_receiver(self.topic, source[0], **source[1]) as receiver,
        ):
            return [
                {field: getattr(raw, field) for field in self.fields}
                | {
                    "properties": {
                        name.decode(): value.decode()
                        for name, value in (raw.application_properties or {}).items()
                    },
                    "payload": b"".join(raw.body).hex(),
                }
                for raw in await receiver.peek_messages(count)
            ]

    async def write(self, raw):
        properties, fields = dict(raw["properties"]), {name: raw[name] for name in self.fields}
        dead = [properties.pop(f"DeadLetter{n}", None) for n in ("Reason", "ErrorDescription")]
        if any(dead):  # its message is written too, and duplicate detection would drop it
            properties["postroom-id"], fields["message_id"] = fields["message_id"], "dead"
        payload = bytes.fromhex(raw["payload"])
        async with self.client() as client:
            async with client.get_topic_sender(self.topic) as sender:
                await sender.send_messages(
                    ServiceBusMessage(payload, application_properties=properties, **fields)
                )
            if any(dead):
                async with client.get_subscription_receiver(
                    self.topic, GROUP, session_id=raw["session_id"]
                ) as receiver:
                    (received,) = await receiver.receive_messages(1, HANG)
                    await receiver.dead_letter_message(received, *dead)


SITES = {
    "rabbitmq": Rabbitmq,
    "kafka": Kafka,
    "nats": Nats,
    "redis": Redis,
    "servicebus": ServiceBus,
    "sqs": Sqs,
    "sns": Sns,
    "sqs-standard": StandardSqs,
    "sns-standard": StandardSns,
}


@asynccontextmanager
async def connected(site_class, url, *, layout=None):
    """Yield a site and an open broker. The group is restored from `layout`, or else created."""
    with ExitStack() as stack:
        site = site_class(url, stack)
        broker = site.broker()
        try:
            if layout is not None:
                await site.restore(site.local(layout))
            async with data.opened(broker):
                if layout is None:
                    await broker.apply_topology({GROUP: [site.topic]})
                yield site, broker
        finally:
            await site.remove()


def topology(kind):
    """Return the default names, without connecting.

    RabbitMQ refuses to redeclare a queue with other arguments, so there the details count too.
    """
    name = kind.partition("?")[0]
    url = kind.replace(name, SITES[name].default_url)
    parts = open_broker(url).topology({GROUP: [data.TOPIC]})
    return [f"{one.kind} {one.name}" + f" ({one.detail})" * (name == "rabbitmq") for one in parts]


def messages(topic):
    times = {"deliver_at": data.START, "expires_at": datetime(2200, 1, 1, tzinfo=UTC)}
    escaped = {"CC": "a", "Nats-Rollup": "b", "postroom-version": "c", "größe": " 5%\n"}
    event = {"ce-specversion": "1.0", "ce-id": "3", "ce-source": "urn:shop", "ce-type": data.TYPE}
    traced = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}
    chained = {"tenant": "Müller", "x-postroom-chain": "tenant", "postroom-moved-from": "orders"}
    return [
        data.message("ready-1", topic=topic, version=2**40, **times),
        data.message("escaped", topic=topic, id="ü 100%", key=" 5%\n", headers=escaped),
        data.message("cloudevent", topic=topic, id="3", headers=event),
        data.message("relayed", topic=topic, headers={"postroom-seq": "7", "postroom-epoch": "2"}),
        data.message("long", topic=topic, id="i" * 200, key="k" * 200),
        data.message("replay", topic=topic, headers={"postroom-replay": "2"}),
        data.message("text", topic=topic, payload='"Köln"'.encode(), headers=traced),
        data.message("chained", topic=topic, headers=chained),
        replace(encode(sensitive.EVENT), id="sensitive", topic=topic),
        Message(id="minimal", type=data.TYPE, topic=topic, payload=b""),
    ]


async def record(kind, url):
    """Publish the messages and reject the first; return them as stored and as received."""
    async with connected(SITES[kind], url) as (site, broker):
        await site.prepare()
        sent = messages(site.topic)
        for one in sent:
            assert not any(await broker.publish([one], timeout=timedelta(seconds=HANG)))
        raw = await site.read(len(sent), dead=False)
        received = await receive(site, broker, len(sent), reject=sent[0].id)
        raw += await site.read(1, dead=True)
        return site.portable({"raw": raw, "received": received, "entities": await site.entities()})


async def receive(site, broker, count, *, reject=None):
    received = {}
    async with broker.subscribe([site.topic], group=GROUP, prefetch=count) as deliveries:
        for _ in range(count):
            delivery = await anext(deliveries)
            received[delivery.message.id] = delivery.message
            await (delivery.reject("ungültig") if delivery.message.id == reject else delivery.ack())
    letters = plain(await broker.dead_letters(GROUP)) if site.lists_dead_letters else []
    for letter in letters:
        del letter["position"]  # assigned by the server
    return {"messages": received, "dead_letters": letters}
