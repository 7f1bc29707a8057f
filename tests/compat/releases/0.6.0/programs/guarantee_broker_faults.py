"""An outage and a lost confirm count no attempt, and one message cannot stop the others.

The route allows one attempt, so any attempt that is counted makes a dead letter.

docs/explain/guarantees.md: "The broker is down, slow, hung or blocked | Ready rows, no attempt
counted | The backlog drains automatically, in order per key"
docs/reference/errors.md: "It is resent with the same id and without counting an attempt, and the
inbox drops any duplicate."
docs/explain/guarantees.md: "The relay sends those one at a time to find it, and the rest continue"

Expected output:

    during the outage: [('ready', 0), ('ready', 0), ('ready', 0)]
    arrived: ['a-1', 'a-2', 'a-2', 'a-3']
    afterwards: ['sent', 'sent', 'sent']
    beside a message that closes the connection: ['b-1', 'c-1']
"""

import asyncio

from shell import eventually

from postroom import Backoff, Postroom, Query, RelayOptions, RetryPolicy, Route, Settings, events
from postroom.connections import sqlite3_transactions
from postroom.testing.scripted import ScriptedBroker

observed = []
broker = ScriptedBroker()
settings = Settings(
    store="sqlite:///shop.db",
    routes=(Route(retry=RetryPolicy(max_attempts=1)),),
    relay=RelayOptions(probe=Backoff(initial="20ms", maximum="100ms")),
)
app = Postroom(settings, broker=broker, observers=[observed.append])
begin = sqlite3_transactions("shop.db")


def put(*message_ids):
    with begin() as connection:
        for message_id in message_ids:
            app.put(connection, {}, type="order", key=message_id[0], id=message_id)


def count(event_class):
    return sum(isinstance(event, event_class) for event in observed)


async def main():
    async with app:
        await app.store.migrate()
        put("a-1", "a-2", "a-3")
        broker.down()
        broker.lose_connection_after("a-2")
        async with app.running_relay():
            await eventually(lambda: count(events.Paused) and broker.pings >= 3)
            rows = await app.store.find(Query(), limit=10)
            print("during the outage:", [(row.state.value, row.attempts) for row in rows])
            broker.up()
            await eventually(lambda: count(events.Sent) + count(events.Dead) == 3)
        print("arrived:", [message.id for message in broker.arrived])
        print("afterwards:", [row.state.value for row in await app.store.find(Query(), limit=10)])

        broker.arrived.clear()
        broker.lose_connection_after("x-1", delivered=False, times=None, unanswered_before=True)
        put("b-1", "x-1", "c-1")
        async with app.running_relay():
            await eventually(lambda: count(events.Sent) == 5)
    arrived = sorted({message.id for message in broker.arrived})
    print("beside a message that closes the connection:", arrived)


asyncio.run(main())
