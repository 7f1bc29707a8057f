"""A handler that outlasts `grace` is stopped, and runs again without a counted attempt.

docs/guides/running-work.md: "If the consumer runs inside your own program, its handlers are told to
stop, but not interrupted."
docs/guides/running-work.md: "A message that a shutdown has cut short runs again. The interrupted
run counts neither as an attempt nor as a crash."
docs/reference/settings.md: "There is no limit by default"

Expected output:

    default grace: None
    run 1: attempt 1
    run 2: attempt 1
    run 3: attempt 1
    run 4: attempt 1
    run 5: attempt 1
    exports: [5]
"""

import asyncio

from shell import eventually, sql, until

from postroom import Postroom, RetryPolicy, Settings
from postroom.connections import sqlite3_transactions

app = Postroom(Settings.from_mapping({"store": "sqlite:///shop.db", "grace": "100ms"}))
begin = sqlite3_transactions("shop.db")
tasks = app.consumer("tasks", begin=begin, broker=None, retry=RetryPolicy(max_attempts=1))
attempts = []


@app.task
def export(context):
    context.connection.execute("insert into exports values (?)", [len(attempts) + 1])
    attempts.append(context.attempt)
    if len(attempts) < 5:
        until(context.raise_if_cancelled)


async def main():
    print("default grace:", Settings().grace)
    async with app:
        await app.store.migrate()
        with begin() as connection:
            connection.execute("create table exports (run)")
            export.defer(connection)
        for run in range(1, 6):
            async with app.running_consumer(tasks):
                await eventually(lambda run=run: len(attempts) >= run)
                print(f"run {run}: attempt {attempts[-1]}")
                if run == 5:
                    await eventually(lambda: sql("shop.db", "select run from exports"))
    print("exports:", sql("shop.db", "select run from exports"))


asyncio.run(main())
