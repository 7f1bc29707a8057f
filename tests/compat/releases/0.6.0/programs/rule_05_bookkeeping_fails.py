"""While a failed message cannot be stored, the next message of its key does not overtake it.

A faulty trigger makes each insert into Postroom's table fail.

docs/explain/guarantees.md: "When Postroom's own bookkeeping fails, the key waits."
docs/guides/consumers.md: "The database is down, locked or read-only, or one of Postroom's
statements times out or is refused | The message is requeued, and the consumer pauses until the
database works again."

Expected output:

    while the trigger fails: []
    afterwards: ['placed', 'paid']
"""

import asyncio
from datetime import timedelta

from shell import eventually, sql

from postroom import Backoff, Message, Postroom, RetryPolicy, Settings, events
from postroom.connections import sqlite3_transactions

observed, handled = [], []
failing_ids = {"placed"}
app = Postroom(Settings(store="sqlite:///shop.db", broker="memory:"), observers=[observed.append])
retry = RetryPolicy(max_attempts=1000, backoff=Backoff(initial="10ms"))
billing = app.consumer("billing", begin=sqlite3_transactions("shop.db"), retry=retry)
TRIGGER = """
    create trigger copy_rows before insert on postroom_outbox
    begin insert into copies values (new.id); end
"""


@billing.on("order")
def bill(order):
    if order.id in failing_ids:
        raise ValueError("not yet")
    handled.append(order.id)


def pauses():
    return sum(isinstance(event, events.ConsumerPaused) for event in observed)


async def main():
    orders = [
        Message(id=step, type="order", topic="order", key="42", payload=b"{}")
        for step in ["placed", "paid"]
    ]
    async with app:
        await app.store.migrate()
        async with app.running_consumer(billing):
            await asyncio.to_thread(sql, "shop.db", TRIGGER)
            await app.broker.publish(orders, timeout=timedelta(minutes=1))
            await eventually(lambda: handled or pauses())
            print("while the trigger fails:", handled)
            failing_ids.clear()
            await asyncio.to_thread(sql, "shop.db", "drop trigger copy_rows")
            await eventually(lambda: len(handled) == 2)
    print("afterwards:", handled)


asyncio.run(main())
