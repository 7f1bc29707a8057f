"""`errors` decides about a message for which the id function raises.

docs/guides/existing-system.md: "If a rule raises, the message becomes a dead letter, unless
`errors` lists the exception's class or a base class"

Expected output:

    billed: ['valid']
    dead letters: 0
"""

import asyncio
import json

from shell import drain

from postroom import Postroom, Query, Settings, State
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
billed = []


def event_id(delivery):
    return json.loads(delivery.message.payload)["event_id"]


@app.consumer("billing", begin=begin, ids=event_id, errors={KeyError: "ignore"}).on("order")
def bill(order):
    billed.append(order.id)


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, {"eventId": "misspelled"}, {"event_id": "valid"}, type="order")
        await drain(app)
        return await app.store.find(Query(states=[State.DEAD]), limit=10)


dead_letters = asyncio.run(main())
print("billed:", billed)
print("dead letters:", len(dead_letters))
