"""A handler without a transaction is repeated after a crash or failure; its puts commit once.

docs/explain/guarantees.md: "A handler with `transaction=False` is called at least once, in order
per key, by one process at a time. Afterwards one short transaction commits its inbox row and its
puts, once."
docs/explain/guarantees.md: "A crash before that commit repeats the call, always with the same
idempotency key."
docs/explain/guarantees.md: "A duplicate that arrives after that commit makes no call."
docs/guides/external-calls.md: "Messages from `put` commit after the handler returns, and are
dropped if it raises."

Expected output:

    crash: exit code 9
    calls: ['o-1 crashes', 'o-1 fails', 'o-1 succeeds', 'o-2 succeeds', 'o-3 succeeds']
    idempotency keys of o-1: 1
    receipts: ['o-1', 'o-2', 'o-3']
"""

import asyncio
import os
import sys
from datetime import timedelta

from shell import eventually, run_program, sql

from postroom import Backoff, Message, Postroom, RetryPolicy, Settings, events
from postroom.connections import sqlite3_transactions

crashes = sys.argv[1:] == ["crash"]
committed, outcomes = [], ["crashes"] if crashes else ["fails"]


def observe(event):
    if isinstance(event, events.Committed):
        committed.append(event.message.id)


settings = Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db?lease=1s")
app = Postroom(settings, observers=[observe])
retry = RetryPolicy(backoff=Backoff(initial="10ms"))
lease = "2s" if crashes else "6s"
payments = app.consumer("payments", begin=sqlite3_transactions("shop.db"), retry=retry, lease=lease)


@payments.on("order.placed", transaction=False)
def charge(order, context):
    outcome = outcomes.pop() if outcomes else "succeeds"
    key = context.idempotency_key("charge")
    with sqlite3_transactions("gateway.db")() as gateway:
        gateway.execute("insert into calls values (?, ?, ?)", [order.id, outcome, key])
    context.put({}, type="receipt", key=order.id)
    if outcome == "crashes":
        os._exit(9)
    if outcome == "fails":
        raise ValueError("declined")


async def send(message_id):
    order = Message(id=message_id, type="order.placed", topic="order.placed", key="7", payload=b"")
    await app.broker.publish([order], timeout=timedelta(minutes=1))


async def main():
    async with app:
        if crashes:
            await app.run_consumer(payments)
        await app.store.migrate()
        sql("gateway.db", "create table calls (id, outcome, key)")
        await send("o-1")
        print("crash: exit code", run_program("crash"))
        await send("o-2")
        async with app.running_consumer(payments):
            await eventually(lambda: "o-2" in committed)
            await send("o-1")  # a duplicate
            await send("o-3")
            await eventually(lambda: "o-3" in committed)
    print("calls:", sql("gateway.db", "select id || ' ' || outcome from calls"))
    keys = sql("gateway.db", "select distinct key from calls where id = 'o-1'")
    print("idempotency keys of o-1:", len(keys))
    receipts = "select key from postroom_outbox where type = 'receipt' order by seq"
    print("receipts:", sql("shop.db", receipts))


asyncio.run(main())
