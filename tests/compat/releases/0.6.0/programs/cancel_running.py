"""A cancellation stops a running async or sync task, makes a dead letter and runs the hook.

docs/guides/running-work.md: "The message becomes a dead letter with the reason `cancelled by NAME`,
and a task's failure hook runs."
docs/guides/running-work.md: "An `async def` handler's task is cancelled. In a `def` handler,
`context.raise_if_cancelled()` raises."
docs/guides/external-calls.md: "Messages from `put` commit after the handler returns, and are
dropped if it raises."

Expected output:

    outcomes: ['cancelled', 'cancelled']
    steps: export started, export stopped, hook of export, upload started, upload stopped
    rows: ['postroom:tasks:export dead', 'postroom:tasks:upload dead']
    reasons name the operator: [1, 1]
"""

import asyncio
from datetime import timedelta

from shell import DEADLINE, eventually, sql, until

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations

app = Postroom(Settings(store="sqlite:///shop.db"))
begin = sqlite3_transactions("shop.db")
tasks = app.consumer("tasks", begin=begin, broker=None)
steps = []


@app.task(transaction=False)
def export(context):
    context.put({}, type="export.done")
    steps.append("export started")
    try:
        until(context.raise_if_cancelled)
    finally:
        steps.append("export stopped")


@export.on_failure
def report_failure(_error: str):
    steps.append("hook of export")


@app.task(transaction=False)
async def upload():
    steps.append("upload started")
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        steps.append("upload stopped")
        raise


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            calls = [*export.defer(connection), *upload.defer(connection)]
        async with app.running_consumer(tasks):
            await eventually(lambda: len(steps) == 2)
            options = {"actor": "ada", "timeout": timedelta(seconds=DEADLINE)}
            cancels = [Operations(app).cancel(call.id, **options) for call in calls]
            print("outcomes:", [result.outcome for result in await asyncio.gather(*cancels)])
            await eventually(lambda: len(steps) >= 5)
    print("steps:", ", ".join(sorted(steps)))
    print("rows:", sql("shop.db", "select type || ' ' || state from postroom_outbox order by type"))
    names_operator = "select error like '%cancelled by ada%' from postroom_outbox"
    print("reasons name the operator:", sql("shop.db", names_operator))


asyncio.run(main())
