"""An operator's pause and a rate limit count no attempt and keep the order; the process is ready.

Each consumer allows one attempt, so any attempt that is counted makes a dead letter.

docs/explain/guarantees.md: "Waiting for a rate limit or an operator's pause counts no attempt, and
keeps each key's order."
docs/guides/incident.md: "The pause also applies to processes that start later."
docs/guides/incident.md: "A paused process stays live and ready, while `status` is `degraded` and
says who paused what."

Expected output:

    limited: [(1, 1), (2, 1), (3, 1), (4, 1)]
    paused: []
    ready and live, status degraded, paused by ['ada']
    resumed: [(1, 1), (2, 1), (3, 1), (4, 1)]
"""

import asyncio

from shell import eventually

from postroom import Postroom, RetryPolicy, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
once = RetryPolicy(max_attempts=1)
limited = app.consumer("limited", begin=begin, retry=once, rate_limit="5/s")
paused = app.consumer("paused", begin=begin, retry=once)
handled = {"limited": [], "paused": []}


@limited.on("order", into=int)
@paused.on("order", into=int)
def handle(number, context):
    handled[context.consumer].append((number, context.attempt))


async def main():
    async with app:
        await app.store.migrate()
        operations = Operations(app)
        await operations.pause("paused", actor="ada", consumers=[paused])
        with begin() as connection:
            app.put(connection, 1, 2, 3, 4, type="order", key="42")
        async with app.running_relay(), app.running_consumer(limited), app.running_consumer(paused):
            await eventually(lambda: len(handled["limited"]) == 4)
            print("limited:", handled["limited"])
            print("paused:", handled["paused"])
            await eventually(lambda: app.health.report().ready and app.health.report().live)
            status = await operations.status()
            actors = [each.operator_pause.actor for each in status.consumers if each.operator_pause]
            print(f"ready and live, status {status.health}, paused by {actors}")
            await operations.resume("paused", actor="ada", consumers=[paused])
            await eventually(lambda: len(handled["paused"]) == 4)
    print("resumed:", handled["paused"])


asyncio.run(main())
