"""With a `Source`, a handler that is named after a topic gets the types that have no handler.

docs/guides/existing-system.md: "If the consumer has a `Source` and no `type_from`, a handler that
is named after a topic also gets that topic's typed messages, unless their type has its own handler.
So `@billing.on("legacy.orders")` keeps working when the producer moves to Postroom, which adds a
type."
docs/guides/existing-system.md: "To handle both messages, give the consumer `type_from=ids.topic()`"

Expected output:

    billing: order.placed ran by_topic with Order(number=1)
    billing: order.paid ran by_type with Order(number=2)
    billing: user.created ran by_other_topic with Order(number=3)
    mail: order.placed ran by_topic with Order(number=1)
    mail: order.paid ran by_topic with Order(number=2)
    mail: user.created ran by_other_topic with Order(number=3)
"""

import asyncio
from dataclasses import dataclass

from shell import eventually

from postroom import Postroom, Settings, Source, ids
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
source = Source(topics=["legacy.orders", "legacy.users"])
billing = app.consumer("billing", begin=begin, source=source)
mail = app.consumer("mail", begin=begin, source=source, type_from=ids.topic())
runs = {"billing": [], "mail": []}


@dataclass
class Order:
    number: int


def record(handler, order, context):
    runs[context.consumer].append(f"{context.message.id} ran {handler} with {order}")


@billing.on("legacy.orders", into=Order)
@mail.on("legacy.orders", into=Order)
def by_topic(order, context):
    record("by_topic", order, context)


@billing.on("legacy.users", into=Order)
@mail.on("legacy.users", into=Order)
def by_other_topic(order, context):
    record("by_other_topic", order, context)


@billing.on("order.paid", into=Order)
@mail.on("order.paid", into=Order)
def by_type(order, context):
    record("by_type", order, context)


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            for number, name, topic in [
                (1, "order.placed", "legacy.orders"),
                (2, "order.paid", "legacy.orders"),
                (3, "user.created", "legacy.users"),
            ]:
                app.put(connection, {"number": number}, type=name, id=name, topic=topic, key="42")
        async with app.running_consumer(billing), app.running_consumer(mail), app.running_relay():
            await eventually(lambda: len(runs["billing"]) == len(runs["mail"]) == 3)
    for consumer, lines in runs.items():
        print(*(f"{consumer}: {line}" for line in lines), sep="\n")


asyncio.run(main())
