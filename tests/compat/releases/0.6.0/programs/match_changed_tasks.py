"""What a worker does with the calls of another version of its tasks.

docs/guides/tasks.md: "Give it a default, because waiting calls would otherwise become dead letters.
An old worker leaves a call with the new argument for a new worker, and counts no attempt"
docs/guides/tasks.md: "Otherwise those calls wait until you undo the change or discard them"
docs/guides/tasks.md: "a call that does not fit becomes a dead letter"

Expected output:

    new parameter with a default: ran with days 30
    new parameter without one: dead
    argument that the worker lacks: waiting, attempts 0
    argument of another type: dead
    task that the worker lacks: waiting, attempts 0
"""

import asyncio

from shell import eventually, sql

from postroom import Postroom, Query, Settings, State
from postroom.connections import sqlite3_transactions

begin = sqlite3_transactions("shop.db")
worker = Postroom(Settings(store="sqlite:///shop.db"))
tasks = worker.consumer("tasks", begin=begin, broker=None)
# For each case: the task's name, and the caller's version of it with its arguments.
CALLS = {
    "new parameter with a default": ("lenient", lambda: None, []),
    "new parameter without one": ("strict", lambda: None, []),
    "argument that the worker lacks": ("strict", lambda days, limit: days + limit, [7, 100]),
    "argument of another type": ("strict", lambda days: days, [["Monday"]]),
    "task that the worker lacks": ("removed", lambda: None, []),
}


def defer(case, name, function, arguments):
    caller = Postroom(worker.settings)
    caller.consumer("tasks", begin=begin, broker=None)
    with begin() as connection:
        caller.task(name=name)(function).using(key=case).defer(connection, *arguments)


@worker.task
def lenient(context, days: int = 30):
    print(f"{context.message.key}: ran with days {days}")


@worker.task
def strict(context, days: int):
    print(f"{context.message.key}: ran with days {days}")


async def main():
    async with worker:
        await worker.store.migrate()
        for case, call in CALLS.items():
            defer(case, *call)
        async with worker.running_consumer(tasks):
            ready = "select id from postroom_outbox where state = 'ready'"
            await eventually(lambda: not sql("shop.db", ready))
        for case in CALLS:
            for row in await worker.store.find(Query(key=case), limit=1):
                attempts = "" if row.state is State.DEAD else f", attempts {row.attempts}"
                print(f"{case}: {row.state.value}{attempts}")


asyncio.run(main())
