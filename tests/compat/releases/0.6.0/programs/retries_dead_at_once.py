"""A poison message, and a failure after the handler's own commit, are dead letters at once.

docs/explain/guarantees.md: "A poison message | A dead letter with a reason, wherever its consumer
keeps them | Other keys are not delayed"
docs/guides/evolving-messages.md: "If the worker knows a message's revision but the payload does not
fit the class, the message becomes a dead letter at once."
docs/guides/evolving-messages.md: "an unknown field is ignored, but a missing one is `Undecodable`"
docs/guides/consumers.md: "A failure after your commit makes a dead letter"
docs/guides/consumers.md: "The handler raises, rolls back or times out | Its writes are undone. The
message is stored with the reason and retried"

Expected output:

    invalid JSON: dead, with its payload and a reason: True
    missing field: dead, with its payload and a reason: True
    commits and raises: dead, with its payload and a reason: True
    raises: waiting, with its payload and a reason: True
    rolls back: waiting, with its payload and a reason: True
    bills: ['commits and raises', 'unknown field']
"""

import asyncio
from dataclasses import dataclass

from shell import sql

from postroom import Message, Postroom, Query, Settings, message
from postroom.connections import sqlite3_transactions
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="memory:"))
billing = app.consumer("billing", begin=sqlite3_transactions("shop.db"))
PAYLOADS = {
    "invalid JSON": b"{\xff",
    "missing field": b"{}",
    "commits and raises": b'{"cents": 1}',
    "raises": b'{"cents": 2}',
    "rolls back": b'{"cents": 3}',
    "unknown field": b'{"cents": 4, "coupon": "x"}',
}


@message("order.placed")
@dataclass
class OrderPlaced:
    cents: int


@billing.on(OrderPlaced)
def bill(_order, context):
    case = context.message.id
    context.connection.execute("insert into bills values (?)", [case])
    if "commits" in case:
        context.connection.commit()
    if "rolls back" in case:
        context.connection.rollback()
    if "raises" in case:
        raise ValueError("no price")


async def main():
    async with app:
        await app.store.migrate()
        sql("shop.db", "create table bills (id)")
        for case, payload in PAYLOADS.items():
            await deliver(billing, Message(id=case, type="order.placed", key=case, payload=payload))
        for row in await app.store.find(Query(), limit=10):
            is_whole = row.message.payload == PAYLOADS[row.message.id] and bool(row.error)
            print(f"{row.message.id}: {row.state.value}, with its payload and a reason: {is_whole}")
    print("bills:", sql("shop.db", "select id from bills"))


asyncio.run(main())
