"""A schema registry that is down or slow makes no dead letter, and blocks no event loop."""

import asyncio
from dataclasses import asdict, dataclass, replace
from uuid import uuid4

import pytest
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import IntegerDeserializer, StringDeserializer
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from postroom import Codec, Message, Postroom, Query, Source, events, ids, message
from postroom.broker import Sample
from postroom.codecs import decode, encode
from postroom.codecs.blocking import in_thread
from postroom.codecs.encoding import normalized
from postroom.codecs.keys import key_text
from postroom.connections import run, sqlite3_transactions
from postroom.consumer.receiving.identifier import Identifier
from postroom.desk.desk import Desk
from postroom.errors import CodecUnavailable, InvalidMessage, Undecodable
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.store import Kept
from tests.consumer.conftest import SHORT, OrderPlaced
from tests.support.avro_orders import ORDER, order_class
from tests.support.foreign_messages import DEAD, MODES, bare_consumer, until, warnings


def as_received(sent):
    """Return the message with only the key that Kafka has."""
    key = sent.broker_fields.key
    return replace(sent, topic=sent.type, key=key and key_text(key, "put"))


def consumer_of(billing, order, *, transaction=True, **options):
    consumer = bare_consumer(billing, source=Source(), probe=SHORT.backoff, **options)
    billing.handled = []

    @consumer.on(order, transaction=transaction)
    def record(event, context):
        billing.handled.append((context.message.key, event.step, context.attempt))

    return consumer


def recovering(registry, billing):
    """Return an observer that ends the outage after more pauses than a message has attempts."""

    def observe(_event):
        if billing.count(events.ConsumerPaused) > SHORT.max_attempts:
            registry.failure = None

    return observe


@pytest.mark.parametrize(
    ("mode", "key", "options"),
    [
        *((mode, key, {}) for mode in MODES for key in ("avro", "body", "text")),
        ("direct", "text", {"batch": 10}),
        ("store-first", "text", {"transaction": False}),
        ("direct", "text", {"ids": ids.body("step")}),
    ],
)
async def test_an_outage_counts_no_attempt(simple, schema_registry, mode, key, options):
    sender = order_class(schema_registry, avro_key=key == "avro")
    sent = [encode(sender("a", step), topic="avro-orders") for step in (1, 2, 3)]
    await simple.publish(*(sent if key == "text" else map(as_received, sent)))
    field = None if key == "text" else "order_id"
    receiver = order_class(schema_registry, avro_key=key == "avro", key=field)
    consumer = consumer_of(simple, receiver, mode=mode, errors={Exception: "dead"}, **options)
    schema_registry.failure = "reset"

    await simple.consume(
        consumer.within(observers=[recovering(schema_registry, simple)]),
        until=until(simple, events.Committed | events.DeadLettered, 3),
    )

    assert simple.handled == [("a", 1, 1), ("a", 2, 1), ("a", 3, 1)]
    assert warnings(simple) == []


async def test_a_start_during_an_outage_lets_no_delivery_pass_a_stored_row(simple, schema_registry):
    sender = order_class(schema_registry, avro_key=False)
    stored, later = (as_received(encode(sender("a", step))) for step in (1, 2))
    with sqlite3_transactions(simple.path)() as connection:
        run(connection, simple.store.keep([Kept("billing", stored)]))
    await simple.publish(later)
    consumer = consumer_of(simple, order_class(schema_registry, avro_key=False))
    schema_registry.failure = 503

    await simple.consume(
        consumer.within(observers=[recovering(schema_registry, simple)]),
        until=until(simple, events.Committed | events.DeadLettered, 2),
    )

    assert simple.handled == [("a", 1, 1), ("a", 2, 1)]


async def test_a_handler_whose_put_meets_the_outage_pauses(simple, schema_registry):
    order = order_class(schema_registry)
    simple.invoke = lambda _, context: context.put(order("a", context.attempt))
    await simple.publish(OrderPlaced("a", 1))
    schema_registry.failure = "reset"
    observers = [recovering(schema_registry, simple)]

    await simple.consume(
        simple.consumer(probe=SHORT.backoff, observers=observers),
        until=until(simple, events.Committed | events.DeadLettered, 1),
    )

    [row] = await simple.store.find(Query(type="avro-orders"), limit=9)
    assert decode(row.message, order) == order("a", 1)


@pytest.mark.parametrize("status", [401, 403, 404, 429, 500, 503])
def test_an_answer_that_is_not_about_the_schema_is_an_outage(schema_registry, status):
    sent = as_received(encode(order_class(schema_registry)("a", 1)))
    schema_registry.failure = status

    with pytest.raises(CodecUnavailable, match=str(status)):
        decode(sent, order_class(schema_registry))


@pytest.mark.parametrize("payload", [b"\0\0\0\0\x63\2a\2", b'{"step": 1}', b""])
def test_an_unknown_schema_or_format_is_the_fault_of_the_message(schema_registry, payload):
    with pytest.raises(Undecodable):
        decode(Message(type="t", topic="t", payload=payload), order_class(schema_registry))


GUID_RECORD = b"\1" + bytes(range(20))
"""The byte 1 announces a schema's GUID, for which older registries have no route."""


@pytest.mark.parametrize("page", [b"<html>Sign in</html>", b"", b"[]", b'{"status": "down"}'])
def test_a_page_of_a_proxy_is_an_outage(schema_registry, page):
    sent = as_received(encode(order_class(schema_registry)("a", 1)))
    order = order_class(schema_registry)
    schema_registry.failure = page

    with pytest.raises(CodecUnavailable):
        decode(sent, order)
    with pytest.raises(CodecUnavailable):
        encode(order("a", 1))

    schema_registry.failure = None
    assert decode(sent, order) == order("a", 1)
    assert encode(order("a", 1)).payload == sent.payload


@pytest.mark.parametrize("failures", [[True], [True, False] * 20, [True, False, False] * 2])
def test_an_outage_of_some_requests_is_not_blamed_on_the_record(schema_registry, failures):
    sent = as_received(encode(order_class(schema_registry)("a", 1)))
    respond, remaining = schema_registry.respond, iter(failures)

    def respond_or_fail(path, body):
        if path[0] == "schemas" and next(remaining, False):
            return 200, b"<html>Maintenance</html>"
        return respond(path, body)

    schema_registry.respond = respond_or_fail

    with pytest.raises(CodecUnavailable):
        decode(sent, order_class(schema_registry))


@pytest.mark.parametrize("answer", [(404, {"error_code": 404}), (500, b"Error"), (200, b"<html>")])
def test_a_lookup_that_fails_in_a_working_registry_is_the_fault_of_the_record(
    schema_registry, answer
):
    respond = schema_registry.respond
    schema_registry.respond = lambda path, body: answer if "guids" in path else respond(path, body)

    with pytest.raises(Undecodable):
        decode(Message(type="t", topic="t", payload=GUID_RECORD), order_class(schema_registry))


async def test_after_a_proxys_page_only_the_malformed_record_is_dead(simple, schema_registry):
    sender = order_class(schema_registry, avro_key=False)
    sent = [encode(sender(key, 1), topic="avro-orders") for key in "abc"]
    sent[1] = replace(sent[1], payload=GUID_RECORD)
    await simple.publish(*sent)
    consumer = consumer_of(simple, order_class(schema_registry, avro_key=False, key=None))
    schema_registry.failure = b"<html>Sign in</html>"

    await simple.consume(
        consumer.within(observers=[recovering(schema_registry, simple)]),
        until=until(simple, events.Committed | events.DeadLettered, 3),
    )

    assert sorted(simple.handled) == [("a", 1, 1), ("c", 1, 1)]
    assert simple.count(events.DeadLettered) == 1


def test_a_producer_with_its_schema_id_needs_no_registry(schema_registry):
    order = order_class(schema_registry)
    before = encode(order("a", 1))
    schema_registry.failure = "reset"

    assert encode(order("a", 1)).payload == before.payload


async def test_a_tombstone_and_an_unknown_type_get_the_decoded_key(simple, schema_registry):
    order = order_class(schema_registry)
    tombstone = replace(as_received(encode(None, type=order, key="a")), type="deleted")

    identified = Identifier(consumer_of(simple, order)).of_sample(Sample(message=tombstone))

    assert identified.message.key == "a"
    assert normalized(identified.message).broker_fields.key == tombstone.broker_fields.key
    assert normalized(replace(identified.message, key="b")).broker_fields.key is None


async def test_a_tombstone_with_an_unknown_key_schema_dies_and_is_replayed(simple, schema_registry):
    await simple.publish(as_received(encode(None, type=order_class(schema_registry), key="a")))
    consumer = consumer_of(simple, order_class(schema_registry), type_from=lambda _: "deleted")
    consumer.on("deleted")(lambda tombstone: simple.handled.append(tombstone.key))
    schemas, schema_registry.schemas = schema_registry.schemas, []
    await simple.consume(consumer, until=simple.done(1))
    assert (simple.handled, simple.count(events.DeadLettered)) == ([], 1)

    schema_registry.schemas = schemas
    await Desk(simple.store).replay(DEAD)
    await simple.consume(consumer, until=until(simple, events.Committed, 1))

    assert simple.handled == ["a"]


@pytest.mark.parametrize("number", [7, 20_000_001])
async def test_each_topic_has_its_own_key_format(simple, number):
    consumer = bare_consumer(simple)
    for topic, keys in (("texts", StringDeserializer()), ("numbers", IntegerDeserializer())):
        codec = Codec.from_serializers(key_deserializer=keys)
        consumer.on(message(topic, codec=codec)(type(topic, (), {})))(lambda _: None)
    received = Message(type="other", topic="numbers", payload=b"", key=number.to_bytes(4))

    identified = Identifier(consumer).of_sample(Sample(message=encode(received)))

    assert identified.message.key == str(number)


def test_a_key_and_its_bytes_have_one_order(schema_registry):
    order = order_class(schema_registry)
    value = encode(order("a", 1))

    tombstone = encode(None, type=order, key=value.broker_fields.key)

    assert (tombstone.key, tombstone.broker_fields.key) == ("a", value.broker_fields.key)


async def while_slow(registry, work):
    """Run the work; the registry answers only if the event loop runs during its request."""
    registry.answering.clear()
    registry.asked.clear()
    task = asyncio.ensure_future(work)
    while not (registry.asked.is_set() or task.done()):
        await asyncio.sleep(0.005)
    registry.answering.set()
    return await task


@pytest.mark.parametrize("key", ["order_id", None])
async def test_a_slow_registry_does_not_block_a_consumers_loop(simple, schema_registry, key):
    sender = order_class(schema_registry, avro_key=False)
    await simple.publish(encode(sender("a", 1), topic="avro-orders"))
    consumer = consumer_of(simple, order_class(schema_registry, avro_key=False, key=key))

    await while_slow(schema_registry, simple.consume(consumer, until=simple.done(1)))

    assert simple.handled == [("a", 1, 1)]


async def test_a_hung_registry_becomes_an_outage(schema_registry):
    schema_registry.answering.clear()

    with pytest.raises(CodecUnavailable, match="has waited"):
        await in_thread(schema_registry.answering.wait, timeout=0.01)


@pytest.fixture
async def engine(simple):
    engine = create_async_engine(f"sqlite+aiosqlite:///{simple.path}")
    yield engine
    await engine.dispose()


async def steps_in(store, order):
    rows = await store.find(Query(), limit=9)
    return [decode(row.message, order).step if row.message.payload else None for row in rows]


@pytest.mark.parametrize("way", ["connection", "awaited", "not awaited"])
async def test_a_slow_registry_does_not_block_a_puts_loop(simple, engine, schema_registry, way):
    app = Postroom(store=simple.store, broker=simple.broker)
    order = order_class(schema_registry)

    async def place():
        begin = engine.begin if way == "connection" else async_sessionmaker(engine).begin
        async with begin() as connection:
            event = order("a", 1)
            result = app.put(connection, event)
            if way != "not awaited":
                assert [sent.key for sent in await result] == ["a"]
            event.step = 2
            await app.put(connection, Message(type="plain", payload=b"", key="a"))
            await app.put(connection, event, unique="once")
            assert await app.put(connection, event, unique="once") == ()

    await while_slow(schema_registry, place())

    assert await steps_in(simple.store, order) == [1, None, 2]


async def test_an_outage_fails_the_await_or_else_the_commit(simple, engine, schema_registry):
    app = Postroom(store=simple.store, broker=simple.broker)
    order = order_class(schema_registry)
    schema_registry.failure = 503

    async with async_sessionmaker(engine)() as session:
        with pytest.raises(CodecUnavailable):
            await app.put(session, order("a", 1))
        with pytest.raises(TypeError, match="await this put"):
            [_] = app.put(session, order("a", 2))
        with pytest.raises(CodecUnavailable):
            await session.commit()
        schema_registry.failure = None
        await session.commit()

    assert await steps_in(simple.store, order) == [2]


async def test_a_recorded_event_survives_the_outage_and_a_rollback(simple, engine, schema_registry):
    class Base(DeclarativeBase):
        pass

    class Basket(Base):
        __tablename__ = "basket"
        id: Mapped[int] = mapped_column(primary_key=True)

    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    order = order_class(schema_registry)
    outbox = SessionOutbox(simple.store)
    recorded = iter([order("a", 1)])
    outbox.collect(Basket, lambda _: recorded)
    basket = Basket(id=1)
    schema_registry.failure = 503

    async with outbox.bind(async_sessionmaker(engine))() as session:
        session.add(basket)
        with pytest.raises(CodecUnavailable):
            await session.commit()
        await session.rollback()
        schema_registry.failure = None
        session.add(basket)
        await session.commit()

    assert await steps_in(simple.store, order) == [1]


def test_a_timeout_that_the_caller_is_handling_is_no_outage(schema_registry):
    order = order_class(schema_registry)

    try:
        raise TimeoutError("the payment gateway")  # noqa: TRY301
    except TimeoutError:
        with pytest.raises(InvalidMessage):
            encode(order("a", "not a number"))
        with pytest.raises(Undecodable):
            decode(Message(type="avro-orders", topic="avro-orders", payload=b"not Avro"), order)


def test_the_logical_type_uuid_fits_a_text_field(schema_registry):
    schema = ORDER.replace('"string"', '{"type": "string", "logicalType": "uuid"}')
    client = schema_registry.client()
    serializer = AvroSerializer(client, schema, lambda order, _: asdict(order))

    @message("uuid-orders", codec=Codec.from_serializers(serializer, AvroDeserializer(client)))
    @dataclass
    class Order:
        order_id: str
        step: int

    order = Order(str(uuid4()), 1)

    assert decode(encode(order), Order) == order


async def test_a_key_field_of_bytes_agrees_with_its_decoded_key(simple):
    codec = Codec(
        encode_key=lambda key, _: b"\0" + key, decode_key=lambda data, _: data.split(b"\0")[1]
    )

    @message("counted", key="id", version="step", codec=codec)
    @dataclass
    class Counted:
        id: bytes
        step: int

    consumer = bare_consumer(simple)
    consumer.on(Counted)(lambda _: None)
    received = replace(as_received(encode(Counted(b"ab", 3))), id="1", version=None)

    identified = Identifier(consumer).of_sample(Sample(message=received)).message

    assert (identified.key, identified.version) == ("YWI=", 3)
