"""Routes publish to exchanges and queues that others own."""

from dataclasses import replace
from datetime import UTC, datetime
from urllib.parse import urlsplit

import pika
import pytest

from postroom import Route, Source
from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.errors import OutcomeUnknown, RefusedForGood, RefusedForNow, SettingsError
from postroom.policies.route import introduce_route
from tests.brokers.rabbitmq.fixtures import (
    TIMEOUT,
    TOPIC,
    clients,
    exchange,
    kinds,
    message,
    outcome,
    receive,
    restricted,
    with_fields,
)
from tests.brokers.rabbitmq.plain_client import declare, plain, send, take, take_ids
from tests.support.waiting import until

__all__ = ["exchange", "plain", "send"]


@pytest.fixture
async def connect(rabbit, exchange):
    """Opens a broker for a route; Postroom's own exchange does not exist."""
    async with clients(rabbit.url, exchange=f"{exchange}-own") as client:

        async def opened(route, **options):
            broker = client(**options)
            introduce_route(route, broker)
            await broker.open()
            return broker

        yield opened


async def publish(broker, route, *messages):
    return await broker.publish_to(route.destination, messages, timeout=TIMEOUT, pipelined=False)


def of_type(name):
    return replace(message(name), type=name)


async def test_an_exchange_of_each_kind_for_each_type(send, plain, rabbit, exchange):
    keys = {"direct": TOPIC, "topic": "shop.*", "fanout": "", "headers": ""}
    for kind, key in keys.items():
        declare(plain, exchange + kind, kind, key, {"severity": 20})
    messages = [replace(of_type(kind), headers={"severity": 20}) for kind in keys]

    with restricted(rabbit, read="^$", write=f"^{exchange}") as url:
        await send(Route(exchange=exchange + "{type}"), *messages, url=url)

    assert [take_ids(plain, exchange + kind) for kind in keys] == [[kind] for kind in keys]


async def test_only_the_messages_of_a_missing_or_forbidden_exchange_wait(
    connect, plain, rabbit, exchange
):
    route = Route(exchange=exchange + "{type}")
    declare(plain, f"{exchange}good")
    declare(plain, f"{exchange}forbidden")
    first, last = (replace(of_type("good"), id=name) for name in "ab")
    with restricted(rabbit, read="^$", write="(good|missing)$") as url:
        broker = await connect(route, url=url)

        results = await publish(
            broker, route, first, of_type("missing"), of_type("forbidden"), last
        )
        [own] = await outcome(broker, message("own"))
        await broker.ping()
        await broker.ping_passively()
        declare(plain, f"{exchange}missing")

        assert await publish(broker, route, of_type("missing")) == [None]
    assert kinds(results) == [None, RefusedForNow, RefusedForNow, None]
    assert not any(error.count_attempt or error.no_subscribers for error in (*results[1:3], own))
    assert f"'{exchange}missing' does not exist" in results[1].reason
    assert "no permission" in results[2].reason
    assert take_ids(plain, f"{exchange}good") == ["a", "b"]


async def test_a_forbidden_routing_key_affects_no_other(connect, plain, rabbit, exchange):
    route = Route(exchange=exchange)
    declare(plain, exchange, "topic", "#")
    with restricted(rabbit, read="^$", write=exchange) as url:
        permission = {"exchange": exchange, "write": "^shop", "read": ""}
        rabbit.api("PUT", f"/topic-permissions/{{vhost}}/{urlsplit(url).username}", permission)
        broker = await connect(route, url=url)

        results = await publish(broker, route, message("a"), message("b", topic="hr"), message("c"))
        [part] = await broker.inspect_route(route.destination, {})

    assert kinds(results) == [None, RefusedForNow, None]
    assert take_ids(plain, exchange) == ["a", "c"]
    assert not part.warning


async def test_a_deleted_exchange_costs_no_attempt(connect, plain, exchange):
    route = Route(exchange=exchange)
    declare(plain, exchange)
    broker = await connect(route)
    await publish(broker, route, message("a"))
    plain.exchange_delete(exchange)

    [unknown], [refused] = [await publish(broker, route, message("b")) for _ in range(2)]

    assert kinds([unknown, refused]) == [OutcomeUnknown, RefusedForNow]
    assert (unknown.error_reply, refused.count_attempt) == (None, False)


async def test_the_right_message_is_unroutable_without_a_message_id(connect, plain, exchange):
    route = Route(exchange=exchange)
    declare(plain, exchange, "headers", arguments={"region": "eu"})
    messages = [
        with_fields(message(region, headers={"region": region}), message_id=None)
        for region in ("eu", "us")
    ]

    routed, returned = await publish(await connect(route), route, *messages)

    assert routed is None
    assert returned.no_subscribers


async def test_a_named_queue_is_awaited_and_read_without_rules(connect, plain, exchange):
    route = Route(queue=exchange)
    broker = await connect(route)
    broker.set_source("billing", Source(queue=exchange), broker_retries=False)
    sent = message("1041", key="7", version=3, expires_at=datetime(2999, 1, 1, tzinfo=UTC))

    [missing] = await publish(broker, route, sent)
    plain.queue_declare(exchange, durable=True)
    results = await publish(broker, route, with_fields(sent, routing_key="other"), sent)

    with pytest.raises(RefusedForGood, match="routing_key"):
        broker.check_fields(with_fields(sent, routing_key="other"), route.destination)
    assert (missing.count_attempt, missing.no_subscribers) == (False, False)
    assert kinds(results) == [RefusedForGood, None]
    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as deliveries:
        assert (await receive(deliveries)).message.with_headers({}) == sent


@pytest.mark.parametrize(("name", "is_direct"), [("amq.default", False), ("", True)])
async def test_a_reply_reaches_the_requester(connect, plain, exchange, name, is_direct):
    route = Route(exchange=name)
    replies = []
    queue = (
        "amq.rabbitmq.reply-to"
        if is_direct
        else plain.queue_declare("", exclusive=True).method.queue
    )
    plain.basic_consume(queue, lambda *reply: replies.append(reply[2]), auto_ack=True)
    plain.queue_declare(exchange, durable=True)
    plain.basic_publish("", exchange, b"", pika.BasicProperties(reply_to=queue))
    reply = with_fields(message("a", topic=take(plain, exchange)[1].reply_to), correlation_id="c-1")

    assert await publish(await connect(route), route, reply) == [None]

    await until(lambda: plain.connection.process_data_events() or replies)
    assert [properties.correlation_id for properties in replies] == ["c-1"]


async def test_inspection_reports_state_permissions_and_risks(connect, plain, rabbit, exchange):
    by_type, to_queue = Route(exchange=exchange + "{type}"), Route(queue=exchange)
    declare(plain, f"{exchange}good")
    declare(plain, f"{exchange}forbidden")
    managed = await connect(
        to_queue, management=rabbit.server.partition("management=")[2] or "15672"
    )

    with restricted(rabbit, read=".*", write="(good|missing)$", configure=".*") as url:
        broker = await connect(by_type, url=url)
        topics = dict.fromkeys(("good", "missing", "forbidden"), TOPIC)
        parts = await broker.inspect_route(by_type.destination, topics)
    [missing] = await managed.inspect_route(to_queue.destination, {})
    plain.queue_declare(exchange, durable=True, arguments={"x-max-length": 9})
    [limited] = await managed.inspect_route(to_queue.destination, {})

    assert [part.state for part in parts] == ["found", "missing", "found"]
    assert ["may not publish" in part.warning for part in parts] == [False, False, True]
    assert (missing.state, limited.state) == ("missing", "found")
    assert "max-length=9" in limited.warning
    assert take_ids(plain, f"{exchange}good") == []


@pytest.mark.parametrize(
    ("option", "reason"), [("stream", "does not apply"), ("queue", "unusable")]
)
def test_an_unusable_destination_is_refused(option, reason):
    with pytest.raises(SettingsError, match=reason):
        introduce_route(Route(**{option: "x" * 256}), RabbitmqBroker())
