"""A type or revision without a handler waits for a newer worker, and blocks only its key.

docs/guides/evolving-messages.md: "A later revision that does not fit, or a type without a handler,
waits in the inbox as `UnknownType`, and is rechecked every 30 seconds without counting attempts."
docs/guides/existing-system.md: "A message whose type has no handler waits until you deploy one, and
blocks its key."

Expected output:

    the old worker handled: ['43 paid']
    42 refunded: waiting, attempts 0, rechecked after 30 seconds: True
    44 placed: waiting, attempts 0, rechecked after 30 seconds: True
    the new worker handled: ['42 refunded', '42 paid']
"""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from shell import eventually

from postroom import Consumer, Postroom, Query, Route, Settings, State, message
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection

routes = (Route(topic="orders"),)
app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db", routes=routes))
begin = sqlite3_transactions("shop.db")
handled = []


@message("order.placed")
@dataclass
class OrderPlaced:
    cents: int


def worker_for(*types):
    billing = Consumer("billing", begin=begin, store=app.store)
    billing.on(*types)(lambda _event, context: handled.append(context.message.id))
    return billing


async def are_stored(count):
    return len(await app.store.find(Query(route="inbox:billing"), limit=10)) == count


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            for key, step in [("42", "refunded"), ("42", "paid"), ("43", "paid")]:
                app.put(connection, {}, type=f"order.{step}", key=key, id=f"{key} {step}")
            newer = {"key": "44", "id": "44 placed", "headers": {"postroom-revision": "2"}}
            app.put(connection, {"euros": 5}, type="order.placed", **newer)

        earliest = datetime.now(UTC) + timedelta(seconds=30)
        async with app.running_consumer(worker_for(OrderPlaced, "order.paid")), app.running_relay():
            await eventually(lambda: are_stored(3))
            await eventually(lambda: handled)
        latest = datetime.now(UTC) + timedelta(seconds=30)
        print("the old worker handled:", handled)
        waiting = await app.store.find(Query(states=[State.WAITING]), limit=10)
        for row in sorted(waiting, key=lambda row: row.message.id):
            print(
                f"{row.message.id}: {row.state.value}, attempts {row.attempts},",
                f"rechecked after 30 seconds: {earliest <= row.due_at <= latest}",
            )

        handled.clear()
        await Operations(app).retry_waiting(Selection(consumer="billing")).apply(actor="ops")
        async with app.running_consumer(worker_for(OrderPlaced, "order.paid", "order.refunded")):
            await eventually(lambda: len(handled) == 2)
    print("the new worker handled:", handled)


asyncio.run(main())
