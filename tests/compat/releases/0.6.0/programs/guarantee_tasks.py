"""A task runs only if the transaction that deferred it commits, and its writes commit once.

docs/explain/guarantees.md: "A task runs only if the transaction that deferred it commits, with the
guarantees of a handler with or without a transaction."
docs/guides/tasks.md: "To defer a second task only if the running one succeeds, pass the context to
`defer` in place of a session"
docs/guides/tasks.md: "calls with the same value run one at a time, in order, also across the tasks
of a consumer"
docs/guides/tasks.md: "Each `defer` stores a *call*: a message for the consumer `tasks`, with the
type `postroom:tasks:NAME`."

Expected output:

    stored: ['inbox:tasks postroom:tasks:ship 42', 'inbox:tasks postroom:tasks:close 42']
    runs: ['ship 42 attempt 1', 'ship 42 attempt 2', 'close 42']
    shipments: [42]
    notified: [42]
"""

import asyncio

from shell import eventually, sql
from sqlalchemy import text

from postroom import Backoff, Postroom, RetryPolicy

app = Postroom.from_url("sqlite:///shop.db")
runs, notified = [], []


@app.task(key="order_id", retry=RetryPolicy(backoff=Backoff(initial="10ms")))
def ship(context, order_id: int):
    runs.append(f"ship {order_id} attempt {context.attempt}")
    context.connection.execute(text("insert into shipments values (:id)"), {"id": order_id})
    notify.defer(context, order_id)
    if context.attempt == 1:
        raise ValueError("no label")


@app.task(key="order_id")
def close(order_id: int):
    runs.append(f"close {order_id}")


@app.task(transaction=False)
def notify(order_id: int):
    notified.append(order_id)


async def main():
    async with app:
        await app.store.migrate()
        sql("shop.db", "create table shipments (order_id)")
        with app.begin() as session:
            ship.defer(session, 41)
            session.rollback()
        with app.begin() as session:
            ship.defer(session, 42)
            close.defer(session, order_id=42)
        calls = "select route || ' ' || type || ' ' || key from postroom_outbox order by seq"
        print("stored:", sql("shop.db", calls))
        async with app.running_consumer(*app.consumers):
            await eventually(lambda: not sql("shop.db", calls))
    print("runs:", runs)
    print("shipments:", sql("shop.db", "select order_id from shipments"))
    print("notified:", notified)


asyncio.run(main())
