"""On RabbitMQ, handlers get what an ordinary route sends, and what one sends to an exchange.

docs/guides/consumers.md: "The consumer binds the topics of new handlers whenever it subscribes."
docs/guides/existing-system.md: "`Source(queue="orders")`, or `Source(exchanges=["shop"],
topics=["order.*"])` for a queue of its own"
docs/guides/existing-system.md: "So `@billing.on("legacy.orders")` keeps working when the producer
moves to Postroom, which adds a type."
docs/drivers/rabbitmq.md: "that exchange, of any type; the topic is the routing key"
Servers: rabbitmq

Expected output:

    billing: order.created runs order.*
    billing: order.paid runs order.paid
    billing: refund.made runs order.legacy
    mail: user.created runs user.created
    mail: user.renamed runs user.renamed
"""

import asyncio
import os

import pika
from shell import eventually

from postroom import Postroom, Route, Settings, Source
from postroom.connections import sqlite3_transactions

URL = os.environ["RABBITMQ_URL"].partition("?")[0]
routes = (
    Route(name="orders", types=["order.*"], exchange="shop"),
    Route(name="refunds", types=["refund.*"], exchange="shop", topic="order.legacy"),
    Route(name="users", types=["user.renamed"], topic="users"),
)
app = Postroom(Settings(store="sqlite:///shop.db", broker=f"{URL}?declare=true", routes=routes))
begin = sqlite3_transactions("shop.db")
billing = app.consumer(
    "billing", begin=begin, source=Source(exchanges=["shop"], topics=["order.*"])
)
mail = app.consumer("mail", begin=begin)
lines = []


def register(consumer, name):
    @consumer.on(name)
    def record(received):
        lines.append(f"{consumer.name}: {received.id} runs {name}")


async def main():
    for name in ["order.*", "order.paid", "order.legacy"]:
        register(billing, name)
    for name in ["user.created", "user.renamed"]:
        register(mail, name)
    with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
        connection.channel().exchange_declare("shop", "topic", durable=True)
    async with app:
        await app.store.migrate()
        with begin() as connection:
            for name in [
                "order.created",
                "order.paid",
                "refund.made",
                "user.created",
                "user.renamed",
            ]:
                app.put(connection, {}, type=name, id=name)
        async with app.running_consumer(billing), app.running_consumer(mail), app.running_relay():
            await eventually(lambda: len(lines) == 5)
    print(*sorted(lines), sep="\n")


asyncio.run(main())
