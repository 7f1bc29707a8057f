"""A message without an id is dead until a rule finds one; .NET senders' ids are found by default.

docs/guides/existing-system.md: "`ids` | detecting duplicates | the message is dead"
docs/reference/formats.md: "With the default `ids`, on SQS and wherever a message has no id of its
own, the id is MassTransit's `messageId` (for raw JSON, the header `MessageId`) or the header
`NServiceBus.MessageId`."
docs/guides/existing-system.md: "A message without an id is stored under a placeholder, which its
real id replaces in step 2."
docs/guides/existing-system.md: "If two are copies of one message, only one takes effect."

Expected output:

    handled at once: ['from-nservicebus', 'from-masstransit', 'own']
    dead, with their bytes: [b'{"eventId": "e-1"}', b'{"eventId": "e-2"}', b'{"eventId": "e-1"}']
    handled after the replay: ['e-1', 'e-2']
"""

import asyncio
import json

from shell import eventually, sql

from postroom import Consumer, Message, Postroom, Settings, ids
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
handled = []


def billing_with(**options):
    billing = Consumer("billing", begin=begin, store=app.store, **options)
    billing.on("orders")(lambda order: handled.append(order.id))
    return billing


def foreign(body, message_id="", **fields):
    return Message(id=message_id, type="orders", payload=json.dumps(body).encode(), **fields)


async def main():
    async with app:
        await app.store.migrate()
        envelope = {"messageId": "from-masstransit", "messageType": ["orders"], "message": {}}
        await deliver(
            billing_with(),
            foreign({}, headers={"NServiceBus.MessageId": "from-nservicebus"}),
            foreign(envelope, content_type="application/vnd.masstransit+json"),
            foreign({}, "own", headers={"NServiceBus.MessageId": "not used"}),
            foreign({"eventId": "e-1"}),
            foreign({"eventId": "e-2"}),
            foreign({"eventId": "e-1"}, headers={"sent": "again"}),
        )
        print("handled at once:", handled)
        dead = "select payload from postroom_outbox where state = 'dead' order by seq"
        print("dead, with their bytes:", sql("shop.db", dead))

        handled.clear()
        async with app.running_consumer(billing_with(ids=ids.body("eventId"))):
            await eventually(lambda: "e-2" in sql("shop.db", "select id from postroom_outbox"))
            await Operations(app).replay_dead(Selection(consumer="billing")).apply(actor="ops")
            unfinished = "select id from postroom_outbox where state != 'dead'"
            await eventually(lambda: len(handled) >= 2 and not sql("shop.db", unfinished))
    print("handled after the replay:", sorted(handled))


asyncio.run(main())
