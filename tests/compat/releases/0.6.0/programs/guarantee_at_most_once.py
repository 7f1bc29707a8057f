"""An at-most-once route deletes a row before it publishes, and retries nothing.

docs/explain/guarantees.md: "On a route with `at_most_once = true`, the relay deletes the row and
commits before it publishes."
docs/explain/guarantees.md: "Unconfirmed messages are reported by the `Dropped` event"
docs/explain/guarantees.md: "Nothing is retried or held, and only messages that expired before they
were read become dead letters."

Expected output:

    published while its row existed: []
    arrived: ['first', 'last']
    dropped: ['refused']
    rows: ['expired dead']
"""

import asyncio
from datetime import UTC, datetime

from shell import eventually, sql

from postroom import Postroom, Route, Settings, events
from postroom.connections import sqlite3_transactions
from postroom.testing.scripted import ScriptedBroker

observed, still_in_outbox = [], []
broker = ScriptedBroker()
settings = Settings(store="sqlite:///shop.db", routes=(Route(at_most_once=True),))
app = Postroom(settings, broker=broker, observers=[observed.append])


def is_refused(reading):
    if reading.id in sql("shop.db", "select id from postroom_outbox"):
        still_in_outbox.append(reading.id)
    return reading.id == "refused"


async def main():
    broker.refuse(is_refused)
    async with app:
        await app.store.migrate()
        with sqlite3_transactions("shop.db")() as connection:
            past = datetime(2020, 1, 1, tzinfo=UTC)
            app.put(connection, {}, type="reading", key="sensor", id="expired", expires_at=past)
            for message_id in ["first", "refused", "last"]:
                app.put(connection, {}, type="reading", key="sensor", id=message_id)
        async with app.running_relay():
            await eventually(lambda: len(broker.arrived) >= 2)
    dropped = [event.entry.message.id for event in observed if isinstance(event, events.Dropped)]
    print("published while its row existed:", still_in_outbox)
    print("arrived:", [reading.id for reading in broker.arrived])
    print("dropped:", dropped)
    print("rows:", sql("shop.db", "select id || ' ' || state from postroom_outbox"))


asyncio.run(main())
