"""AMQP properties and typed headers cross in both directions."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pika
import pytest

from postroom import Backoff, Message, Postroom, RetryPolicy, Route, events
from postroom.brokers.rabbitmq import RabbitmqBroker, frames
from postroom.cli.commands.topology import create_topology
from postroom.errors import RefusedForGood, RefusedForNow
from postroom.message import State
from postroom.store import Query
from tests.brokers.rabbitmq.fixtures import (
    SOON,
    TOPIC,
    broker,
    client,
    exchange,
    get,
    kinds,
    message,
    outcome,
    receive,
    with_fields,
)
from tests.brokers.rabbitmq.plain_client import declare, plain, send, take, take_ids
from tests.support.waiting import until

__all__ = ["broker", "client", "exchange", "plain", "send"]

MOMENT = datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)
HEADERS = {
    "severity": 20,
    "large": 2**40,
    "flag": False,
    "price": Decimal("-19.90"),
    "binary": b"\0\xff",
    "at": MOMENT,
    "nothing": None,
    "nested": {"stack": ["é", 1, {"b": None}]},
    "ratio": 0.1,
}
PROPERTIES = {
    "content_type": "text/plain",
    "content_encoding": "utf-8",
    "delivery_mode": 1,
    "priority": 0,
    "correlation_id": b"\xff\0",
    "reply_to": "replies",
    "expiration": "3600000",
    "message_id": "their-id",
    "timestamp": 1_700_000_000,
    "type": "their-type",
    "app_id": "shop",
}
ABSENT = dict.fromkeys(PROPERTIES)


@pytest.fixture
def queue_type():
    return "classic"


@pytest.fixture
def user_id(rabbit):
    return pika.URLParameters(rabbit.url).credentials.username


@pytest.mark.parametrize("has_properties", [True, False])
async def test_the_outbox_sends_what_pika_sends(
    send, plain, rabbit, exchange, user_id, has_properties
):
    declare(plain, exchange)
    properties = PROPERTIES | {"user_id": user_id} if has_properties else ABSENT
    headers = HEADERS | {"x-delay": 5, "CC": ["audit"], "x-stream-filter-value": "eu", "ce-id": "1"}

    plain.basic_publish(
        exchange, "order.new", b"\0body", pika.BasicProperties(headers=headers, **properties)
    )
    event = Message(type="placed", topic="order.new", key="7", payload=b"\0body", headers=headers)
    await send(Route(exchange=exchange), event, properties=properties)

    theirs, ours = [await get(rabbit.url, exchange) for _ in range(2)]
    assert (ours.routing_key, ours.body) == (theirs.routing_key, theirs.body)
    expected, actual = (frames.read_header(content.header)[1] for content in (theirs, ours))
    assert actual.fields == expected.fields
    assert expected.headers == {
        name: data for name, data in actual.headers.items() if not name.startswith(b"postroom-")
    }


@pytest.mark.parametrize("properties", [PROPERTIES, ABSENT], ids=["replaced", "removed"])
async def test_our_consumers_still_get_our_id_type_and_topic(broker, exchange, properties):
    sent = message("1041", key="7", topic="other", headers=HEADERS)

    assert await outcome(broker, with_fields(sent, routing_key=TOPIC, **properties)) == [None]

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as deliveries:
        received = (await receive(deliveries)).message
    assert replace(received, headers=HEADERS) == sent
    assert received.broker_fields.headers == HEADERS
    origin = {"exchange": exchange, "routing_key": TOPIC}
    assert ABSENT | received.broker_fields.properties == properties | origin


async def test_a_given_timestamp_is_received(broker):
    await outcome(broker, with_fields(message("a"), timestamp=MOMENT), message("b"))

    async with broker.subscribe([TOPIC], group="billing", prefetch=2) as deliveries:
        given, ordinary = [(await receive(deliveries)).message for _ in range(2)]
    assert given.broker_fields.properties["timestamp"] == MOMENT.timestamp()
    assert ordinary.headers == {}


@pytest.mark.parametrize("mode", ["direct", "broker"])
async def test_fields_survive_a_retry_a_dead_letter_and_a_replay(
    tmp_path, rabbit, plain, exchange, user_id, mode
):
    observed, attempts = [], []
    stop = asyncio.Event()
    database = f"sqlite:///{tmp_path}/shop.db"
    url = f"{rabbit.url}?queue_type=classic&exchange={exchange}"
    app = Postroom.from_url(database, broker=url, observers=[observed.append])
    retry = RetryPolicy(max_attempts=2, backoff=Backoff(initial="10ms"))
    billing = app.consumer("billing", mode=mode, retry=retry)

    @billing.on("their-type", into=bytes)
    def fail_twice(_, context):
        attempts.append(context.message.broker_fields)
        if len(attempts) < 3:
            raise RuntimeError("not yet")

    properties = PROPERTIES | {"user_id": user_id}
    async with app, asyncio.TaskGroup() as group:
        await app.store.migrate()
        await create_topology(app, app.consumers)
        plain.basic_publish(
            exchange, "their-type", b"{}", pika.BasicProperties(headers=HEADERS, **properties)
        )
        group.create_task(app.run_consumer(billing, stop))
        await until(lambda: any(isinstance(event, events.DeadLettered) for event in observed))
        if mode == "broker":
            await until(lambda: app.broker.replay_dead("billing"))
        else:
            dead = Query(states=[State.DEAD])
            await until(lambda: app.store.replay(dead, limit=1, actor="test", dry_run=False))
        await until(lambda: len(attempts) == 3)
        stop.set()

    assert [(fields.headers, fields.properties) for fields in attempts] == [
        (HEADERS, properties | {"exchange": exchange, "routing_key": "their-type"})
    ] * 3


async def test_a_received_header_cannot_set_fields_or_route_a_forwarded_message(
    broker, plain, exchange
):
    headers = dict.fromkeys(
        ("postroom-fields", "postroom-header-postroom-fields"), '{"tombstone":true}'
    )
    plain.basic_publish(exchange, TOPIC, b"", pika.BasicProperties(headers=headers | {"CC": ["a"]}))

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as deliveries:
        received = (await receive(deliveries)).message
    assert received.headers["CC"] == '["a"]'
    assert (received.broker_fields.tombstone, received.broker_fields.headers) == (False, {})


async def test_the_origin_is_sampled_and_survives_dead_lettering_by_rabbitmq(
    broker, plain, exchange, send
):
    queue = f"{exchange}.billing"
    plain.queue_bind(queue, "amq.topic", exchange)
    await send(Route(exchange="amq.topic"), {}, type="flow", topic=exchange)

    [sample] = await broker.sample([TOPIC], group="billing", limit=1)
    method = await until(lambda: plain.basic_get(queue)[0])
    plain.basic_reject(method.delivery_tag, requeue=False)
    await until(lambda: broker.replay_dead("billing"))

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as deliveries:
        assert (await receive(deliveries)).message == sample.message
    properties = sample.message.broker_fields.properties
    assert (properties["exchange"], properties["routing_key"]) == ("amq.topic", exchange)


@pytest.mark.parametrize(
    ("message_id", "message_type", "body"),
    [("new", "Old", b"{}"), ("old", "New", b"{}"), ("old", "Old", b"[]")],
)
async def test_headers_copied_to_another_message_are_ignored(
    broker, plain, exchange, send, message_id, message_type, body
):
    plain.queue_declare(exchange, durable=True)
    original = message("ours", topic="other", key="7", version=1, headers={"tenant": "a"})
    route = Route(queue=exchange, cloudevents="/shop")
    await send(route, original, properties={"message_id": "old", "type": "Old"})
    headers = take(plain, exchange)[1].headers
    copied = pika.BasicProperties(message_id=message_id, type=message_type, headers=headers)

    plain.basic_publish(exchange, TOPIC, body, copied)

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as deliveries:
        delivery = await receive(deliveries)
        await delivery.retry(SOON, "not yet")
        retried = await receive(deliveries)
    received = delivery.message
    assert (received.id, received.type, received.topic) == (message_id, message_type, TOPIC)
    assert (received.key, received.version, received.headers["tenant"]) == (None, None, "a")
    assert (retried.message, retried.attempt) == (received, 2)


async def test_copied_properties_give_each_body_its_own_id(broker, plain, exchange, send):
    plain.queue_declare(exchange, durable=True)
    await send(Route(queue=exchange), message("ours", topic="other"))
    copied = take(plain, exchange)[1]

    for body in (b"1", b"2", b"1"):
        plain.basic_publish(exchange, TOPIC, body, copied)

    async with broker.subscribe([TOPIC], group="billing", prefetch=3) as deliveries:
        first, second, duplicate = [await receive(deliveries) for _ in range(3)]
        await first.retry(SOON, "not yet")
        retried = await receive(deliveries)
    assert first.message.type == TOPIC
    assert first.message.id == duplicate.message.id == retried.message.id != second.message.id


async def test_a_wrong_user_id_affects_no_other_message(broker, plain, exchange, user_id):
    wrong = with_fields(message("b"), user_id="somebody")
    right = with_fields(message("c"), user_id=user_id)

    results = await outcome(broker, message("a"), wrong, right)

    assert kinds(results) == [None, RefusedForNow, None]
    assert "user_id" in results[1].reason
    assert results[1].count_attempt
    assert take_ids(plain, f"{exchange}.billing") == ["a", "c"]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("priority", 256),
        ("priority", True),
        ("delivery_mode", 0),
        ("expiration", 60),
        ("expiration", "-1"),
        ("expiration", "315360000001"),
        ("timestamp", 1.5),
        ("timestamp", MOMENT.replace(tzinfo=None)),
        ("reply_to", "amq.rabbitmq.reply-to"),
        ("app_id", "\ud800"),
        pytest.param("routing_key", "k" * 256, id="long"),
        ("partition", 1),
        ("exchange", "received"),
    ],
)
def test_an_invalid_property_is_refused_by_name(name, value):
    with pytest.raises(RefusedForGood, match=name):
        RabbitmqBroker().check_fields(with_fields(message("a"), **{name: value}))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("huge", 2**63),
        ("ratio", float("nan")),
        ("price", Decimal("1E+10")),
        ("early", MOMENT.replace(year=1969)),
        ("nested", [UUID(int=1)]),
        ("CC", None),
        ("x-death", []),
    ],
)
def test_an_invalid_header_is_refused_by_name(name, value):
    with pytest.raises(RefusedForGood, match=name):
        RabbitmqBroker().check_fields(with_fields(message("a", headers={name: value})))


async def test_publish_refuses_what_put_would_refuse(broker):
    binary_key = with_fields(message("a", key=b"\xff"))
    tombstone = with_fields(replace(message("b", key="7"), payload=None))

    results = await outcome(broker, binary_key, tombstone, message("c"))

    assert kinds(results) == [RefusedForGood, RefusedForGood, None]
