"""A message takes the first route whose pattern matches; a local route reaches its consumers.

docs/reference/settings.md: "A message takes the first route whose `types` match. A catch-all
`default` route comes last, unless you define one with that name."
docs/reference/settings.md: "`types` | `["*"]` | message type names or patterns"
docs/guides/one-database.md: "A put writes one row to each consumer's inbox, in your transaction"
docs/guides/one-database.md: "The route's messages reach no broker, unless you add `publish`."

Expected output:

    shop.order-placed: ['orders']
    shop.order-cancelled: ['orders']
    shop.user-created: ['inbox:billing', 'inbox:mail']
    shop.user.renamed: ['inbox:billing', 'inbox:mail']
    stock.counted: ['inbox:mail', 'stock']
    stock.counted-again: ['default']
    shopping.started: ['default']
    handled without a relay: ['billing shop.user-created', 'billing shop.user.renamed']
"""

import asyncio

from shell import eventually

from postroom import Postroom, Query, Route, Settings
from postroom.connections import sqlite3_transactions

routes = (
    Route(name="orders", types=["shop.order-*"]),
    Route(name="shop", types=["shop.*", "shop.order-cancelled"], consumers=["billing", "mail"]),
    Route(name="stock", types=["stock.counted"], consumers=["mail"], publish=True),
)
app = Postroom(Settings(store="sqlite:///shop.db", broker="memory:", routes=routes))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin, broker=None)
handled = []
TYPES = [
    "shop.order-placed",
    "shop.order-cancelled",
    "shop.user-created",
    "shop.user.renamed",
    "stock.counted",
    "stock.counted-again",
    "shopping.started",
]


@billing.on("shop.user-created", "shop.user.renamed")
def handle(received, context):
    handled.append(f"{context.consumer} {received.type}")


async def main():
    async with app:
        await app.store.migrate()
        for type_name in TYPES:
            with begin() as connection:
                app.put(connection, {}, type=type_name)
            rows = await app.store.find(Query(type=type_name), limit=10)
            print(f"{type_name}:", sorted(row.route for row in rows))
        async with app.running_consumer(billing):
            await eventually(lambda: len(handled) == 2)
    print("handled without a relay:", sorted(handled))


asyncio.run(main())
