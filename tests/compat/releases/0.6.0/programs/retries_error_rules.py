"""The rule of an exception's nearest base class says whether to retry, give up, ignore or pause.

docs/guides/consumers.md: "`errors` maps exception classes to actions, and the nearest base class
wins. `"retry"` is the default, `"dead"` gives up at once, and `"ignore"` records the message as
handled, with no effect. `"pause"` pauses the whole consumer without counting an attempt"

Expected output:

    ValueError: waiting after 1 attempt
    IndexError: dead after 1 attempt
    KeyError: waiting after 1 attempt
    in the inbox: ['ConnectionResetError', 'FileNotFoundError']
    bills: ['ConnectionResetError']
    attempts around two pauses: [1, 1, 1]
"""

import asyncio
import builtins

from shell import eventually, sql

from postroom import Backoff, Postroom, Query, RetryPolicy, Settings
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
errors = {LookupError: "dead", KeyError: "retry", OSError: "ignore", ConnectionError: "pause"}
retry = RetryPolicy(backoff=Backoff(initial="1h", maximum="1h"))
billing = app.consumer("billing", begin=begin, errors=errors, retry=retry)
attempts = []


@billing.on("order")
def bill(order, context):
    context.connection.execute("insert into bills values (?)", [order.id])
    if order.id == "ConnectionResetError":
        attempts.append(context.attempt)
        if len(attempts) == 3:
            return
    raise getattr(builtins, order.id)


async def main():
    names = ["ValueError", "IndexError", "KeyError", "FileNotFoundError", "ConnectionResetError"]
    inbox = "select message_id from postroom_inbox where message_id like '%Error' order by 1"
    stored = "select id from postroom_outbox where route = 'inbox:billing' and attempts > 0"
    async with app:
        await app.store.migrate()
        with begin() as connection:
            connection.execute("create table bills (id)")
            for name in names:
                app.put(connection, {}, type="order", id=name)
        async with app.running_consumer(billing), app.running_relay():
            await eventually(lambda: len({*sql("shop.db", inbox), *sql("shop.db", stored)}) == 5)
        for name in names:
            for row in await app.store.find(Query(route="inbox:billing", ids=[name]), limit=1):
                print(f"{name}: {row.state.value} after {row.attempts} attempt")
    print("in the inbox:", sql("shop.db", inbox))
    print("bills:", sql("shop.db", "select id from bills"))
    print("attempts around two pauses:", attempts)


asyncio.run(main())
