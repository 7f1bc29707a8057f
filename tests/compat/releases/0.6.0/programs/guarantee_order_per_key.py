"""A key keeps its order when the broker refuses a message and a handler fails; others continue.

docs/explain/guarantees.md: "Messages with the same key keep their order if they share a route"
docs/explain/ordering.md: "If a message is refused, later messages of its key are held and other
keys continue."
docs/explain/ordering.md: "If one fails, it is stored, and later messages of its key are stored
behind it while other keys continue."

Expected output:

    while refused-2 and failing-2 wait: ['failing-1', 'free-1', 'free-2', 'free-3', 'refused-1']
    refused: ['refused-1', 'refused-2', 'refused-3']
    failing: ['failing-1', 'failing-2', 'failing-3']
    free: ['free-1', 'free-2', 'free-3']
"""

import asyncio

from shell import eventually

from postroom import Backoff, Postroom, Query, RetryPolicy, Route, Settings
from postroom.connections import sqlite3_transactions
from postroom.testing.scripted import ScriptedBroker

KEYS = ["refused", "failing", "free"]
retry = RetryPolicy(max_attempts=10_000, backoff=Backoff(initial="100ms", factor=1))
broker = ScriptedBroker()
app = Postroom(Settings(store="sqlite:///shop.db", routes=(Route(retry=retry),)), broker=broker)
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin, retry=retry)
faulty_ids = {"refused-2", "failing-2"}
handled = []


@billing.on("order.placed", "order.paid", "order.shipped")
def bill(order):
    if order.id in faulty_ids:
        raise ValueError("not yet")
    handled.append(order.id)


async def main():
    broker.refuse(lambda order: order.key == "refused" and order.id in faulty_ids, times=None)
    async with app:
        await app.store.migrate()
        with begin() as connection:
            for number, step in enumerate(["placed", "paid", "shipped"], 1):
                for key in KEYS:
                    app.put(connection, {}, type=f"order.{step}", key=key, id=f"{key}-{number}")
        async with app.running_consumer(billing), app.running_relay():
            stored_behind = Query(route="inbox:billing", ids=["failing-3"])
            await eventually(lambda: app.store.find(stored_behind, limit=1))
            await eventually(lambda: len(handled) >= 5)
            print("while refused-2 and failing-2 wait:", sorted(handled))
            faulty_ids.clear()
            await eventually(lambda: len(handled) == 9)
    for key in KEYS:
        print(f"{key}:", [message_id for message_id in handled if message_id.startswith(key)])


asyncio.run(main())
