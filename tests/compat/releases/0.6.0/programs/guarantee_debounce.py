"""Debounced puts join a waiting call, and a put during its run gets a run of its own.

docs/explain/guarantees.md: "After each committed debounced put, a run of its value starts, unless
its call expires or someone deletes it."
docs/guides/unique.md: "The later puts *join* the waiting call: they return `()` and do not change
the arguments"
docs/guides/unique.md: "The put writes a new call. Unless you set a `key`, all calls of one value
get the same key, so their runs never overlap."

Expected output:

    calls written by a burst of three: [1, 0, 0]
    calls written during the run: 1
    runs: ['start 1', 'end 1', 'start 4', 'end 4']
    keys: 1
"""

import asyncio

from shell import eventually

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db"))
begin = sqlite3_transactions("shop.db")
tasks = app.consumer("tasks", begin=begin, broker=None)
runs, keys, proceed = [], set(), asyncio.Event()


@app.task(transaction=False)
async def index_page(context, edit: int):
    keys.add(context.message.key or context.message.id)
    runs.append(f"start {edit}")
    await proceed.wait()
    runs.append(f"end {edit}")


def edit_page(*edits):
    debounced = index_page.using(unique="page:7", unique_for="until_start")
    with begin() as connection:
        return [len(debounced.defer(connection, edit)) for edit in edits]


async def main():
    async with app:
        await app.store.migrate()
        print("calls written by a burst of three:", edit_page(1) + edit_page(2, 3))
        async with app.running_consumer(tasks):
            await eventually(lambda: runs)
            print("calls written during the run:", *await asyncio.to_thread(edit_page, 4))
            proceed.set()
            await eventually(lambda: len(runs) == 4)
    print("runs:", runs)
    print("keys:", len(keys))


asyncio.run(main())
