"""A put gets a new UUIDv7 or the given id, and a handler's puts name their cause.

docs/reference/api.md: "A message's `id`, by default a new UUIDv7, is what the inbox deduplicates
on."
docs/guides/existing-system.md: "`put(..., id="1041")` sends an id of your own, as does the property
`message_id`."
docs/reference/api.md: "an id of your own, of up to 255 bytes and unique across senders; the outbox
refuses one that it still has"
docs/reference/api.md: "`correlation-id` is that message's correlation id, or else its id."
docs/explain/guarantees.md: "The inbox, and a broker that detects duplicates, drop the second"

Expected output:

    equal events: 2 ids of version {7}
    own ids: 1041 1042 00000000-0000-0000-0000-000000000007
    the same id again: refused
    an id of 256 bytes: refused
    deliveries: done duplicate done
    caused by first, correlation first
    caused by second, correlation request-7
"""

import asyncio
import sqlite3
from uuid import UUID

from postroom import Message, Postroom, PostroomError, Query, Settings
from postroom.connections import sqlite3_transactions
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin)


@billing.on("order.placed", "order.paid")
def bill(_order, context):
    context.put({}, type="invoice.made")


def id_of_put(**options):
    try:
        with begin() as connection:
            return app.put(connection, {}, type="order.placed", **options)[0].id
    except (PostroomError, sqlite3.IntegrityError):
        return "refused"


async def main():
    async with app:
        await app.store.migrate()
        generated = {id_of_put(), id_of_put()}
        versions = {UUID(message_id).version for message_id in generated}
        print(f"equal events: {len(generated)} ids of version {versions}")
        by_property = id_of_put(properties={"message_id": "1042"})
        print("own ids:", id_of_put(id="1041"), by_property, id_of_put(id=UUID(int=7)))
        print("the same id again:", id_of_put(id="1041"))
        print("an id of 256 bytes:", id_of_put(id="x" * 256))

        correlated = {"correlation-id": "request-7"}
        results = await deliver(
            billing,
            Message(id="first", type="order.placed", payload=b"1"),
            Message(id="first", type="order.paid", payload=b"2"),
            Message(id="second", type="order.placed", payload=b"1", headers=correlated),
        )
        print("deliveries:", *results)
        for row in await app.store.find(Query(type="invoice.made"), limit=10):
            headers = row.message.headers
            print(f"caused by {headers['causation-id']}, correlation {headers['correlation-id']}")


asyncio.run(main())
