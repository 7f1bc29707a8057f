"""`UnknownType: "ignore"` skips a type without a handler; in `broker` mode such a type dies.

docs/guides/evolving-messages.md: "Skip them with `app.consumer(..., errors={UnknownType:
"ignore"})`"
docs/guides/evolving-messages.md: "In `broker` mode the message is not stored. The broker redelivers
it until it has used up `max_attempts` and becomes a dead letter."

Expected output:

    ignoring handled: ['order.paid']
    broker-mode handled: ['order.paid']
    rows in inboxes: []
    dead in the broker: ['broker-mode order.refunded']
"""

import asyncio

from shell import eventually, sql

from postroom import Postroom, RetryPolicy, Route, Settings
from postroom.connections import sqlite3_transactions
from postroom.errors import UnknownType
from postroom.operations import Operations, Selection

routes = (Route(topic="orders"),)
app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db", routes=routes))
begin = sqlite3_transactions("shop.db")
ignoring = app.consumer("ignoring", begin=begin, errors={UnknownType: "ignore"})
once = RetryPolicy(max_attempts=1)
broker_mode = app.consumer("broker-mode", begin=begin, mode="broker", retry=once)
handled = {"ignoring": [], "broker-mode": []}


@ignoring.on("order.paid")
@broker_mode.on("order.paid")
def handle(order, context):
    handled[context.consumer].append(order.type)


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, {}, type="order.refunded", key="42")
            app.put(connection, {}, type="order.paid", key="42")
        async with (
            app.running_consumer(ignoring),
            app.running_consumer(broker_mode),
            app.running_relay(),
        ):
            await eventually(lambda: all(handled.values()))
        dead = []
        for consumer, types in handled.items():
            print(consumer, "handled:", types)
            letters = await Operations(app).dead_letters(Selection(consumer=consumer))
            dead += [f"{consumer} {letter.message.type}" for letter in letters.messages]
    stored = "select type from postroom_outbox where route like 'inbox:%'"
    print("rows in inboxes:", sql("shop.db", stored))
    print("dead in the broker:", dead)


asyncio.run(main())
