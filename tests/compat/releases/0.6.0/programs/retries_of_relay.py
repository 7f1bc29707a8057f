"""A relay retries a refused message ten times, and gives up at once on a permanent refusal.

docs/reference/settings.md: "`retry.max_attempts` | `10` | attempts before a message is dead;
outages do not count"
docs/reference/settings.md: "`retry.initial` | `"1s"` | backoff delay after the first refusal"
docs/reference/errors.md: "That counts as an attempt, and the message is retried with backoff while
its key is held."
docs/reference/errors.md: "The message is dead immediately"
docs/reference/settings.md: "`on_dead` | `"continue"` | `"park"` holds the later messages of a dead
message's key until an operator acts"

Expected output:

    delays, less at most a fifth: [1, 2, 4, 8, 16, 32, 64, 128, 256]
    refused-1: dead, attempts 10
    refused-2: sent, attempts 0
    oversized-1: dead, attempts 1
    oversized-2: sent, attempts 0
    parked-1: dead, attempts 1
    parked-2: held, attempts 0
"""

import asyncio
from datetime import timedelta

from postroom import Postroom, Query, Relay, Route, Settings, events
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.scripted import ScriptedBroker

clock, observed = ManualClock(), []
store, broker = MemoryStore(clock=clock), ScriptedBroker(clock=clock)
routes = (Route(name="parking", types=["parked"], on_dead="park"), Route())
app = Postroom(Settings(routes=routes), store=store, broker=broker)


def without_jitter(delay):
    return next(
        (2**power for power in range(12) if 0.8 <= delay.total_seconds() / 2**power <= 1), 0
    )


async def main():
    broker.refuse("refused-1", times=None)
    broker.refuse_for_good("oversized-1")
    broker.refuse_for_good("parked-1")
    message_ids = [
        f"{key}-{number}" for key in ["refused", "oversized", "parked"] for number in "12"
    ]
    async with app:
        with store.begin() as transaction:
            for message_id in message_ids:
                key = message_id[:-2]
                app.put(transaction, {}, type=key, key=key, id=message_id)
        relay = Relay(store, broker, routes=routes, clock=clock, observers=[observed.append])
        for _ in range(15):
            while not (await relay.step()).idle:
                pass
            clock.advance(timedelta(minutes=5))

        retries = [event for event in observed if isinstance(event, events.Retried)]
        print("delays, less at most a fifth:", [without_jitter(event.delay) for event in retries])
        for message_id in message_ids:
            [row] = await store.find(Query(ids=[message_id]), limit=2)
            print(f"{message_id}: {row.state.value}, attempts {row.attempts}")


asyncio.run(main())
