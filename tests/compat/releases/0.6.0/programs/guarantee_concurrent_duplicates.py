"""Two workers that get one message at the same time give it one effect; another consumer its own.

docs/explain/guarantees.md: "A message arrives twice, even concurrently | One inbox row | The second
is dropped"
docs/guides/consumers.md: "The message is a duplicate | It is acknowledged without calling the
handler."

Expected output:

    results: ['done', 'duplicate']
    another consumer: done
    effects: ['billing', 'shipping']
    inbox rows: ['billing', 'shipping']
"""

import asyncio

from shell import sql

from postroom import Consumer, Message, Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="memory:"))


def worker_of(name):
    consumer = Consumer(name, begin=sqlite3_transactions("shop.db"), store=app.store)

    @consumer.on("order.placed")
    def handle(_order, context):
        context.connection.execute("insert into effects values (?)", [context.consumer])

    return consumer


async def main():
    async with app:
        await app.store.migrate()
        sql("shop.db", "create table effects (consumer)")
        order = Message(type="order.placed", payload=b"{}")
        results = await asyncio.gather(*(deliver(worker_of("billing"), order) for _ in range(2)))
        print("results:", sorted(result.value for [result] in results))
        print("another consumer:", *await deliver(worker_of("shipping"), order))
    print("effects:", sql("shop.db", "select consumer from effects"))
    print("inbox rows:", sql("shop.db", "select consumer from postroom_inbox order by 1"))


asyncio.run(main())
