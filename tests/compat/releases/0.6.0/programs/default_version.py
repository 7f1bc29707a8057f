"""A dict gets the key and the version of its handler's class, and a stale one is skipped.

docs/explain/ordering.md: "A message that has no key or version gets those that its handler's class
declares, even from a field's default."

Expected output:

    a: omitted, as version 0
    a: newest, as version 5
    b: in the body, as version 0
    c: in the put, as version 0
"""

import asyncio
from dataclasses import dataclass

from shell import drain

from postroom import IgnoreStale, Postroom, Settings, message
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
stock = app.consumer("stock", begin=begin, versions=IgnoreStale())
lines = []


@message("stock-changed", key="sku", version="version")
@dataclass
class StockChanged:
    sku: str
    note: str
    version: int = 0


@stock.on(StockChanged)
def update(change, context):
    lines.append(f"{context.message.key}: {change.note}, as version {context.message.version}")


def put(body, **options):
    with begin() as connection:
        app.put(connection, body, type="stock-changed", key=body["sku"], **options)


async def main():
    async with app:
        await app.store.migrate()
        put({"sku": "a", "note": "omitted"})
        put({"sku": "a", "note": "newest", "version": 5})
        put({"sku": "a", "note": "older", "version": 4})
        put({"sku": "a", "note": "omitted after the newest"})
        for _ in range(2):
            put({"sku": "b", "note": "in the body", "version": 0})
            put({"sku": "c", "note": "in the put"}, version=0)
        await drain(app)


asyncio.run(main())
print(*sorted(lines, key=lambda line: line[0]), sep="\n")
