"""A message for which the id function raises is reported, although `errors` ignores that class.

A dead letter or a warning both count, because the next release lets `errors` decide.

docs/guides/foreign-messages.md: "dead letter, also if the function raises"

Expected output:

    billed: ['valid']
    reported: True
"""

import asyncio
import json

from shell import drain

from postroom import Postroom, Query, Settings, State, events
from postroom.connections import sqlite3_transactions

seen = []
settings = Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db")
app = Postroom(settings, observers=[seen.append])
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
problems = [event.problem for event in seen if isinstance(event, events.Warned)]
print("reported:", bool(dead_letters) or any("KeyError" in problem for problem in problems))
