"""Producers for the layouts and formats of public systems, read with pika.

The events are our own, in each system's shape.
"""

import json
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import msgspec

from postroom import Codec, Route, message
from tests.brokers.rabbitmq.plain_client import declare, plain, send, take

__all__ = ["plain", "send"]


async def test_robot_shop(send, plain):
    declare(plain, "robot-shop", "direct", "orders")

    @message("orders", key="user")
    @dataclass
    class Order:
        orderid: str
        user: str

    await send(Route(exchange="robot-shop"), Order("o-1", "ann"), version=1)

    key, properties, body = take(plain, "robot-shop")
    assert (key, json.loads(body)) == ("orders", {"orderid": "o-1", "user": "ann"})
    assert {type(value) for value in properties.headers.values()} == {str}


async def test_a_spring_bookstore(send, plain):
    declare(plain, "orders-exchange", "direct", "new-orders")

    @message("order-created", key="order_number", topic="new-orders", codec=Codec())
    class Created(msgspec.Struct, rename="camel"):
        order_number: str
        created_at: datetime

    event = Created("7", datetime.fromisoformat("2026-05-01T10:00:00"))
    headers = {"__TypeId__": "com.example.OrderCreated"}
    await send(Route(exchange="orders-exchange"), event, headers=headers)

    _, properties, body = take(plain, "orders-exchange")
    assert json.loads(body) == {"orderNumber": "7", "createdAt": "2026-05-01T10:00:00"}
    assert properties.content_type == "application/json"
    assert properties.headers["__TypeId__"] == "com.example.OrderCreated"


async def test_eshop(send, plain):
    declare(plain, "event_bus", "direct", "PriceChanged")

    encoder = msgspec.json.Encoder(decimal_format="number")

    @message("PriceChanged", codec=Codec(encode=lambda event, _: encoder.encode(event)))
    class PriceChanged(msgspec.Struct, rename="pascal"):
        id: str
        new_price: Decimal

    await send(Route(exchange="event_bus"), PriceChanged("e-1", Decimal("19.90")))

    key, _, body = take(plain, "event_bus")
    assert (key, body) == ("PriceChanged", b'{"Id":"e-1","NewPrice":19.90}')


async def test_masstransit(send, plain):
    declare(plain, "Club:Joined")

    def wrap(event, sent):
        return {"messageId": sent.id, "messageType": [f"urn:message:{sent.type}"], "message": event}

    envelope = Codec(content_type="application/vnd.masstransit+json", encode=wrap)

    @message("Club:Joined", key="member_id", codec=envelope)
    class Joined(msgspec.Struct, rename="camel"):
        member_id: str

    await send(Route(exchange="{type}"), Joined("m"), properties={"routing_key": ""})

    key, properties, body = take(plain, "Club:Joined")
    assert (key, properties.content_type) == ("", "application/vnd.masstransit+json")
    assert json.loads(body) == {
        "messageId": properties.message_id,
        "messageType": ["urn:message:Club:Joined"],
        "message": {"memberId": "m"},
    }


async def test_nameko(send, plain):
    declare(plain, "orders.events", "topic", "order_created")

    await send(
        Route(exchange="orders.events"),
        {"order": {"id": 5}},
        type="order_created",
        headers={"nameko.call_id_stack": ["orders.create.1"]},
        properties={"content_encoding": "utf-8"},
    )

    _, properties, body = take(plain, "orders.events")
    assert json.loads(body.decode(properties.content_encoding)) == {"order": {"id": 5}}
    assert properties.headers["nameko.call_id_stack"] == ["orders.create.1"]


async def test_fedora_messaging(send, plain):
    plain.queue_declare("builds", durable=True)
    plain.queue_bind("builds", "amq.topic", "org.*.prod.build.#")

    await send(
        Route(exchange="amq.topic"),
        {"n": 1},
        type="org.example.prod.build.state.change",
        id="m-1",
        headers={"fedora_messaging_severity": 20, "fedora_messaging_schema": "base.message"},
        properties={"content_encoding": "utf-8"},
    )

    key, properties, body = take(plain, "builds")
    assert (key, json.loads(body)) == ("org.example.prod.build.state.change", {"n": 1})
    assert (properties.message_id, properties.content_encoding) == ("m-1", "utf-8")
    assert properties.headers["fedora_messaging_severity"] == 20


async def test_nestjs(send, plain):
    plain.queue_declare("users_queue", durable=True)

    envelope = Codec(encode=lambda event, sent: {"pattern": sent.type, "data": event})

    @message("user_created", key="id", codec=envelope)
    @dataclass
    class UserCreated:
        id: int

    await send(Route(queue="users_queue"), UserCreated(9))

    key, _, body = take(plain, "users_queue")
    assert key == "users_queue"
    assert json.loads(body) == {"pattern": "user_created", "data": {"id": 9}}
