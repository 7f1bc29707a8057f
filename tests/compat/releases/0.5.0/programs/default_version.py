"""Messages that omit their version are all handled, although their class has a default.

docs/explain/ordering.md: "Messages without a key or a version are not checked."

Expected output:

    direct: [10, 20, 30]
    store-first: [10, 20, 30]
"""

import asyncio
from dataclasses import dataclass

from shell import drain

from postroom import IgnoreStale, Postroom, Settings, message
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
handled = {"direct": [], "store-first": []}


@message("stock-changed", key="sku", version="version")
@dataclass
class StockChanged:
    sku: str
    count: int
    version: int = 0


for mode in handled:

    @app.consumer(mode, begin=begin, mode=mode, versions=IgnoreStale()).on(StockChanged)
    def update(stock, context):
        handled[context.consumer].append(stock.count)


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            for count in (10, 20, 30):
                app.put(connection, {"sku": "a", "count": count}, type="stock-changed", key="a")
        await drain(app)


asyncio.run(main())
for mode, counts in handled.items():
    print(f"{mode}: {counts}")
