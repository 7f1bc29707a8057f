"""A message that was cancelled in the broker commits only after a replay, despite its duplicates.

docs/explain/guarantees.md: "A message that was reported as cancelled does not commit until it is
replayed."
docs/guides/running-work.md: "That holds through redeliveries, pauses, deploys and kills."
docs/guides/running-work.md: "The message becomes a dead letter with the reason `cancelled by NAME`"

Expected output:

    cancel: cancelled
    first worker handled: ['later-1']
    dead: unwanted, cancelled by ada: True
    second worker handled: ['later-1', 'later-2']
    after the replay: ['later-1', 'later-2', 'unwanted']
"""

import asyncio

from shell import eventually

from postroom import Postroom, Query, Settings, State
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin)
handled = []


@billing.on("order")
def bill(order):
    handled.append(order.id)


async def send(message_id):
    with begin() as connection:
        app.put(connection, {}, type="order", key="42", id=message_id)
    relay = app.relay()
    while not (await relay.step()).idle:
        pass
    await relay.leave()


async def consume_until(message_id):
    async with app.running_consumer(billing):
        await eventually(lambda: message_id in handled)


async def main():
    async with app:
        await app.store.migrate()
        operations = Operations(app)
        async with app.broker.subscribe(["order"], group="billing", prefetch=1):
            pass  # creates the group
        await send("unwanted")
        print("cancel:", (await operations.cancel("unwanted", actor="ada")).outcome)

        await send("later-1")
        await consume_until("later-1")
        print("first worker handled:", handled)
        [dead] = await app.store.find(Query(states=[State.DEAD]), limit=10)
        print(f"dead: {dead.message.id}, cancelled by ada:", "cancelled by ada" in dead.error)

        await operations.replay_sent(Selection(ids=["unwanted"])).apply(actor="ada")  # a duplicate
        await send("later-2")
        await consume_until("later-2")
        print("second worker handled:", handled)

        await operations.replay_dead(Selection(consumer="billing")).apply(actor="ada")
        await consume_until("unwanted")
        print("after the replay:", handled)


asyncio.run(main())
