"""A relay crashes after it has published. The next one resends the message.

docs/explain/guarantees.md: "A crash after the publish, before the settle | Published, but still
ready | It is resent with the same id, and the inbox drops the duplicate"
docs/explain/guarantees.md: "A crash after the commit, before the publish | A ready row | The next
relay publishes it"

Expected output:

    after the crash: exit code 9, states ['ready']
    handled: ['o-1', 'o-2']
    dropped as duplicates: ['o-1']
"""

import asyncio
import os
import sys

from shell import eventually, run_program, sql

from postroom import Postroom, RelayOptions, Settings, events
from postroom.connections import sqlite3_transactions

crashes = sys.argv[1:] == ["crash"]
handled, duplicates = [], set()


def observe(event):
    if crashes and isinstance(event, events.Published):
        os._exit(9)
    if isinstance(event, events.Duplicate):
        duplicates.add(event.message.id)


options = RelayOptions(lease="2s", renewal="200ms", share="200ms", publish_timeout="1800ms")
settings = Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db", relay=options)
app = Postroom(settings, observers=[observe])
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin)


@billing.on("order.placed")
def bill(order):
    handled.append(order.id)


def put(message_id):
    with begin() as connection:
        app.put(connection, {}, type="order.placed", key="42", id=message_id)


async def main():
    async with app:
        if crashes:
            await app.run_relay()
        await app.store.migrate()
        put("o-1")
        exit_code = run_program("crash")
        states = sql("shop.db", "select state from postroom_outbox")
        print(f"after the crash: exit code {exit_code}, states {states}")
        put("o-2")
        async with app.running_relay(), app.running_consumer(billing):
            await eventually(lambda: "o-2" in handled)
    print("handled:", handled)
    print("dropped as duplicates:", sorted(duplicates - {"o-2"}))


asyncio.run(main())
