"""The outbox writes the records that a plain producer would, also in public systems' shapes."""

import json
import sqlite3
from contextlib import closing
from dataclasses import asdict, dataclass
from zlib import crc32

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, ConfigResource, ResourceType
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext

from postroom import Codec, Postroom, message
from postroom.errors import InvalidMessage
from postroom.message import State
from postroom.store import Query
from tests.brokers.kafka.fixtures import everything, make_topic
from tests.support.apicurio import apicurio
from tests.support.protobuf import protobuf_class
from tests.support.schema_registry import SchemaRegistry
from tests.support.waiting import until

soak = pytest.mark.soak
FIELDS = [{"name": "name", "type": "string"}, {"name": "cents", "type": "long"}]
VALUE_SCHEMA = json.dumps({"type": "record", "name": "Item", "fields": FIELDS})
KEY_SCHEMA = json.dumps({"type": "record", "name": "Key", "fields": FIELDS[:1]})
HEADERS = {"content-type": "application/avro", "ce_id": "e-1", "trace": b"\0\xff", "user": None}
OrderPb = protobuf_class("neighbours.Order", order_id=str, cents=int)


@dataclass
class Item:
    name: str
    cents: int


class Service:
    """Puts events for a topic that another team owns."""

    def __init__(self, app, connection, servers, topic):
        self.app = app
        self.connection = connection
        self.servers = servers
        self.topic = topic
        self.value_context = SerializationContext(topic, "value")
        self.key_context = SerializationContext(topic, "key")

    def put(self, event, **options):
        with self.connection:
            self.connection.execute("begin")
            self.app.sync_outbox.put(self.connection, event, **{"topic": self.topic, **options})

    async def published(self):
        """Run a relay, and read the topic with the plain client."""
        relay = self.app.relay()

        async def is_drained():
            await relay.step()
            return not await self.app.store.find(Query(states=[State.READY]), limit=1)

        await until(is_drained)
        return everything(self.servers, self.topic)

    async def assert_same_as_plain(self, pairs):
        producer = Producer({"bootstrap.servers": self.servers})
        for key, value in pairs:
            producer.produce(self.topic, value, key, headers=HEADERS)
        producer.list_topics(self.topic, 30)
        assert producer.flush(30) == 0
        ours, theirs = [], []
        for record in await self.published():
            headers = [
                pair
                for pair in record.headers()
                if not pair[0].startswith(("postroom-", "x-postroom-"))
            ]
            sender = theirs if headers == record.headers() else ours
            sender.append((record.key(), record.value(), record.partition(), headers))
        assert len(theirs) == len(pairs)
        assert sorted(ours, key=lambda row: row[0]) == sorted(theirs, key=lambda row: row[0])


@pytest.fixture
async def service(log, tmp_path):
    topic = make_topic(log.servers, f"{log.prefix}events", partitions=3)
    broker = f"kafka://{log.servers}?partitioner=consistent_random"
    async with Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=broker) as app:
        await app.store.migrate()
        with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
            yield Service(app, connection, log.servers, topic)


@pytest.fixture
def registry():
    with SchemaRegistry() as stand_in:
        yield stand_in.client()


def avro(registry, key_schema=None):
    reader = AvroDeserializer(registry)
    key_writer = key_schema and AvroSerializer(registry, key_schema)
    writer = AvroSerializer(registry, VALUE_SCHEMA, lambda event, _: asdict(event))
    return Codec.from_serializers(writer, reader, key_serializer=key_writer)


async def compare_avro(service, registry):
    @message("item.priced", codec=avro(registry, KEY_SCHEMA))
    class Priced(Item):
        pass

    write_key = AvroSerializer(registry, KEY_SCHEMA)
    write_value = AvroSerializer(registry, VALUE_SCHEMA)
    pairs = []
    for number in range(30):
        key = {"name": f"größe-{number % 20}"}
        event = Priced(key["name"], number * 999) if number < 25 else None
        service.put(event, type=Priced, key=key, headers=HEADERS)
        value = write_value(event and asdict(event), service.value_context)
        pairs.append((write_key(key, service.key_context), value))
    await service.assert_same_as_plain(pairs)


async def test_avro_equals_the_plain_producers(service, registry):
    await compare_avro(service, registry)


@soak
@pytest.mark.timeout(400)
async def test_avro_equals_the_plain_producers_with_apicurio(service, tmp_path):
    async with apicurio(tmp_path) as url:
        with SchemaRegistryClient({"url": url}) as registry:
            await compare_avro(service, registry)

            assert set(registry.get_subjects()) == {
                f"{service.topic}-key",
                f"{service.topic}-value",
            }


async def test_protobuf_equals_the_plain_producers(service, registry):
    framed_class = protobuf_class("neighbours.Framed", order_id=str, cents=int)
    serializers = ProtobufSerializer(framed_class, registry), ProtobufDeserializer(framed_class)
    message("framed", key="order_id", codec=Codec.from_serializers(*serializers))(framed_class)
    write_value = ProtobufSerializer(framed_class, registry)
    pairs = []
    for number in range(20):
        key = f"o-{number}"
        bare = OrderPb(cents=number * 999)  # the first has an empty value
        framed = framed_class(order_id=key, cents=number)
        service.put(bare, key=key, headers=HEADERS)
        service.put(framed, headers=HEADERS)
        pairs.append((key, bare.SerializeToString()))
        pairs.append((key, write_value(framed, service.value_context)))

    await service.assert_same_as_plain(pairs)


async def test_put_refuses_an_integer_header(service):
    with pytest.raises(InvalidMessage, match="Kafka cannot carry the header severity as int"):
        service.put({}, type="alert", headers={"severity": 20})


@soak
async def test_publishing_creates_and_changes_nothing(service, log):
    admin = AdminClient({"bootstrap.servers": log.servers})
    resource = ConfigResource(ResourceType.TOPIC, service.topic)

    def layout():
        topics = admin.list_topics(timeout=30).topics
        settings = admin.describe_configs([resource])[resource].result(30)
        return (
            {name: len(topics[name].partitions) for name in topics if log.prefix in name},
            {name: entry.value for name, entry in settings.items()},
        )

    before = layout()
    service.put({}, type="placed", key="a")
    service.put({}, type="placed", key="b", topic=f"{log.prefix}misspelled")

    assert len(await service.published()) == 1
    assert layout() == before
    groups = admin.list_consumer_groups().result(30).valid
    assert "postroom-verify" not in [group.group_id for group in groups]


@soak
async def test_insights_host_inventory(service):
    kinds = ["created", "updated", "delete"]
    for kind in kinds:
        headers = {"event_type": kind, "request_id": None}
        service.put({"type": kind}, type=kind, key="host-1", headers=headers)

    records = await service.published()

    for kind, record in zip(kinds, records, strict=True):
        assert json.loads(record.value()) == {"type": kind}
        assert {("event_type", kind.encode()), ("request_id", None)} <= set(record.headers())
        assert record.partition() == crc32(b"host-1") % 3


@soak
async def test_a_pizza_shop(service, registry):
    @message("pizza.ordered", key="name", codec=avro(registry))
    class Ordered(Item):
        pass

    service.put(Ordered("marinara", 900))

    [record] = await service.published()
    value = AvroDeserializer(registry)(record.value(), service.value_context)
    assert (record.key(), value) == (b"marinara", {"name": "marinara", "cents": 900})


@soak
async def test_the_opentelemetry_demo(service):
    order = OrderPb(order_id="o-1", cents=150)
    service.put(order)

    [record] = await service.published()
    assert (record.key(), OrderPb.FromString(record.value())) == (None, order)


@soak
async def test_open_edx(service, registry):
    @message("course.changed.v1", key="name", codec=avro(registry, '"string"'))
    class Changed(Item):
        pass

    headers = {"ce_specversion": b"1.0", "ce_id": b"e-1", "ce_type": b"course.changed.v1"}
    headers |= {"ce_source": b"cms", "content-type": b"application/avro"}
    service.put(Changed("algebra", 0), headers=headers)

    [record] = await service.published()
    read = AvroDeserializer(registry)
    assert read(record.key(), service.key_context) == "algebra"
    assert read(record.value(), service.value_context) == {"name": "algebra", "cents": 0}
    assert [pair for pair in record.headers() if pair[0] in headers] == list(headers.items())
    assert record.partition() == crc32(record.key()) % 3
