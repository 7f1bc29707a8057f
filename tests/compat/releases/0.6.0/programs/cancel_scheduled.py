"""`cancel` and `move` change only scheduled messages; an operator's cancel runs a call's hook.

docs/reference/api.md: "`cancel` deletes scheduled messages and `move` reschedules them, in your
transaction. Both take the connection and message ids, affect only messages that are not yet due,
and return the number affected."
docs/reference/api.md: "`move` skips a message that would expire at or before its new `deliver_at`."
docs/guides/tasks.md: "`app.cancel(session, messages[0].id)` cancels a delayed call."
docs/guides/running-work.md: "If you cancel a delayed call, it becomes a dead letter without waiting
for its due time, and its hook runs at once."
docs/guides/unique.md: "after `cancel`, a new put of the value is still a duplicate."

Expected output:

    cancelled: 2 of scheduled, deleted call, due and unknown
    put of the cancelled unique value: ()
    moved past its expiry: 0
    moved to now: 1
    the operator's cancel: cancelled
    runs: ['due', 'hook of stopped', 'moved']
    left: ['expiring scheduled', 'stopped dead']
"""

import asyncio
from datetime import UTC, datetime, timedelta

from shell import eventually, sql

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations

app = Postroom(Settings(store="sqlite:///shop.db"))
begin = sqlite3_transactions("shop.db")
tasks = app.consumer("tasks", begin=begin, broker=None)
runs = []


@app.task(key="name")
def remind(name: str):
    runs.append(name)


@remind.on_failure
def report_failure(_error: str, name: str):
    runs.append(f"hook of {name}")


def call(connection, name, **options):
    return remind.using(**options).defer(connection, name)[0].id


async def main():
    now = datetime.now(UTC)
    tomorrow, next_week = now + timedelta(days=1), now + timedelta(days=7)
    async with app:
        await app.store.migrate()
        with begin() as connection:
            [scheduled] = app.put(connection, {}, type="order", deliver_at=tomorrow, unique="42")
            deleted, due = call(connection, "deleted", delay="1h"), call(connection, "due")
            moved = call(connection, "moved", delay="1h")
            stopped = call(connection, "stopped", delay="1h")
            expiring = call(connection, "expiring", delay="1h", expires_at=tomorrow)
        with begin() as connection:
            count = app.cancel(connection, scheduled.id, deleted, due, "unknown")
            print(f"cancelled: {count} of scheduled, deleted call, due and unknown")
            again = app.put(connection, {}, type="order", unique="42")
            print("put of the cancelled unique value:", again)
            print("moved past its expiry:", app.move(connection, expiring, deliver_at=next_week))
            print("moved to now:", app.move(connection, moved, deliver_at=now))
        print(
            "the operator's cancel:", (await Operations(app).cancel(stopped, actor="ada")).outcome
        )
        async with app.running_consumer(tasks):
            await eventually(lambda: len(runs) >= 3)
    print("runs:", sorted(runs))
    print("left:", sql("shop.db", "select key || ' ' || state from postroom_outbox order by key"))


asyncio.run(main())
