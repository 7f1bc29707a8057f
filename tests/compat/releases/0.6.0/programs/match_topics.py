"""A topic comes from the put, the class, the route or the type, and a handler subscribes to it.

docs/reference/api.md: "the destination; defaults to the class's topic, then the route's, then the
type name"
docs/guides/existing-system.md: "You set it in `put(topic=...)`, `@message(topic=...)` or the route;
the default is the type's name."
docs/explain/ordering.md: "Send all types of an aggregate to one topic, in the settings of both
producer and consumer"
docs/guides/consumers.md: "The consumer binds the topics of new handlers whenever it subscribes."

Expected output:

    billing subscribes to ['orders', 'refunds', 'urgent', 'user.created']
    order.placed came from orders
    order.paid came from orders
    order.refunded came from refunds
    order.refunded came from urgent
    order.disputed came from urgent
    user.created came from user.created
"""

import asyncio
from dataclasses import dataclass

from shell import eventually

from postroom import Postroom, Route, Settings, message
from postroom.connections import sqlite3_transactions

routes = (Route(name="orders", types=["order.*"], topic="orders"),)
app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db", routes=routes))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin)
lines = {}


@message("order.refunded", topic="refunds")
@dataclass
class OrderRefunded:
    pass


@billing.on("order.placed", "order.paid", "user.created")
@billing.on("order.disputed", topic="urgent")
@billing.on(OrderRefunded)
def handle(_event, context):
    received = context.message
    lines[received.id] = f"{received.type} came from {received.topic}"


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, {}, type="order.placed", id="1")
            app.put(connection, {}, type="order.paid", id="2")
            app.put(connection, OrderRefunded(), id="3")
            app.put(connection, OrderRefunded(), topic="urgent", id="4")
            app.put(connection, {}, type="order.disputed", topic="urgent", id="5")
            app.put(connection, {}, type="user.created", id="6")
        print("billing subscribes to", sorted(billing.topics))
        async with app.running_consumer(billing), app.running_relay():
            await eventually(lambda: len(lines) == 6)
    print(*(lines[message_id] for message_id in sorted(lines)), sep="\n")


asyncio.run(main())
