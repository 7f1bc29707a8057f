"""Three relays share the lanes, and send each message once, in its key's order.

docs/explain/guarantees.md: "Two or ten relays run at once | Shared lanes | No message is sent twice
while all are healthy"

Expected output:

    relays that have taken lanes: 3
    sent: 200, different: 200
    keys in order: 50
"""

import asyncio
from collections import defaultdict

from shell import eventually

from postroom import Postroom, RelayOptions, Settings, events
from postroom.connections import sqlite3_transactions
from postroom.testing.scripted import ScriptedBroker

owners = set()


def observe(event):
    if isinstance(event, events.LanesTaken):
        owners.add(event.relay)


broker = ScriptedBroker()
options = RelayOptions(batch=10, share="100ms", lease="1m", renewal="500ms")
settings = Settings(store="sqlite:///shop.db", relay=options)
app = Postroom(settings, broker=broker, observers=[observe])
begin = sqlite3_transactions("shop.db")


def put(*steps):
    with begin() as connection:
        for key in range(50):
            app.put(connection, *steps, type="order", key=str(key))


async def main():
    async with app:
        await app.store.migrate()
        put(1, 2)
        async with app.running_relay(), app.running_relay(), app.running_relay():
            await eventually(lambda: len(owners) == 3)
            print("relays that have taken lanes:", len(owners))
            await asyncio.to_thread(put, 3, 4)
            await eventually(lambda: len({message.id for message in broker.arrived}) == 200)
    steps = defaultdict(list)
    for message in broker.arrived:
        steps[message.key].append(int(message.payload))
    different = {message.id for message in broker.arrived}
    print(f"sent: {len(broker.arrived)}, different: {len(different)}")
    print("keys in order:", list(steps.values()).count([1, 2, 3, 4]))


asyncio.run(main())
