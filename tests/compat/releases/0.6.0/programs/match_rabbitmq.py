"""On RabbitMQ, the type is that of a rule, else the `type` property, else the routing key.

docs/guides/existing-system.md: "`type_from` | selecting the handler | the topic or routing key"
docs/guides/existing-system.md: "A message without a type gets its topic's name as its type"
docs/guides/existing-system.md: "With `@billing.on(OrderPlaced, topic="legacy.orders")`, such a
message gets the handler's type, if the consumer has no other handler on that topic."
docs/guides/existing-system.md: "a handler that is named after a topic also gets that topic's typed
messages, unless their type has its own handler."
Servers: rabbitmq

Expected output:

    plain, default exchange: orders
    plain, routing key: order.created
    plain, routing key of a pattern: loan.*
    plain, topic of a class: OrderPlaced()
    plain, type property: order.paid
    plain, type property without a handler: order.created
    rule, header: order.shipped
    rule, no header: order.paid
    rule, no header or property: order.created
"""

import asyncio
import os
from dataclasses import dataclass

import pika
from shell import eventually

from postroom import Postroom, Settings, Source, ids, message
from postroom.connections import sqlite3_transactions

URL = os.environ["RABBITMQ_URL"]
app = Postroom(Settings(store="sqlite:///shop.db", broker=URL))
begin = sqlite3_transactions("shop.db")
plain = app.consumer("plain", begin=begin, source=Source(queue="orders"))
type_id = ids.header("__TypeId__")
rule = app.consumer("rule", begin=begin, source=Source(queue="typed"), type_from=type_id)
lines = []


@message("shop.order-placed")
@dataclass
class OrderPlaced:
    pass


@plain.on(OrderPlaced, topic="legacy.orders")
def by_class(order, context):
    lines.append(f"plain, {context.message.id}: {order}")


def register(consumer, name):
    @consumer.on(name)
    def by_name(received):
        lines.append(f"{consumer.name}, {received.id}: {name}")


def publish(channel):
    def send(case, exchange, routing_key, **properties):
        properties = pika.BasicProperties(message_id=case, **properties)
        channel.basic_publish(exchange, routing_key, b"{}", properties)

    for queue in ["orders", "typed"]:
        channel.queue_declare(queue, durable=True, arguments={"x-single-active-consumer": True})
        channel.exchange_declare(f"to-{queue}", "fanout")
        channel.queue_bind(queue, f"to-{queue}")
    send("default exchange", "", "orders")
    send("routing key", "to-orders", "order.created")
    send("routing key of a pattern", "to-orders", "loan.opened")
    send("topic of a class", "to-orders", "legacy.orders")
    send("type property", "to-orders", "order.created", type="order.paid")
    send("type property without a handler", "to-orders", "order.created", type="order.noted")
    headers = {"__TypeId__": "order.shipped"}
    send("header", "to-typed", "order.created", type="order.paid", headers=headers)
    send("no header", "to-typed", "order.created", type="order.paid")
    send("no header or property", "to-typed", "order.created")


async def main():
    for name in ["orders", "order.created", "order.paid", "order.shipped", "loan.*"]:
        register(plain, name)
        register(rule, name)
    with pika.BlockingConnection(pika.URLParameters(URL.partition("?")[0])) as connection:
        publish(connection.channel())
    async with app:
        await app.store.migrate()
        async with app.running_consumer(plain), app.running_consumer(rule):
            await eventually(lambda: len(lines) == 9)
    print(*sorted(lines, key=lambda line: line.split(":")), sep="\n")


asyncio.run(main())
