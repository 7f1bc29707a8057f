"""A call that kills three processes becomes a dead letter, and its key continues.

docs/guides/consumers.md: "After three crashes it is a dead letter."
docs/explain/consumer.md: "finds that `starts` (default 3) is used up | becomes a dead letter with
`HandlerNeverEnded`"
docs/guides/tasks.md: "The hook also runs if the call becomes a dead letter through timeouts, expiry
or crashes."

Expected output:

    exit codes of the workers: [9, 9, 9]
    runs: ['hook of huge', 'small']
    dead with HandlerNeverEnded: [True]
"""

import asyncio
import os
import sys

from shell import eventually, run_program, sql

from postroom import Postroom, Settings, events
from postroom.connections import sqlite3_transactions
from postroom.errors import HandlerNeverEnded

observed = []
app = Postroom(Settings(store="sqlite:///shop.db"), observers=[observed.append])
begin = sqlite3_transactions("shop.db")
tasks = app.consumer("tasks", begin=begin, broker=None, lease="1s")


@app.task
def resize(context, image: str):
    if image == "huge":
        os._exit(9)
    context.connection.execute("insert into runs values (?)", [image])


@resize.on_failure
def report_failure(context, _error: str, image: str):
    context.connection.execute("insert into runs values (?)", [f"hook of {image}"])


async def work():
    unfinished = "select id from postroom_outbox where state != 'dead'"
    async with app, app.running_consumer(tasks):
        await eventually(lambda: not sql("shop.db", unfinished))


async def prepare():
    async with Postroom(app.settings) as setup:
        await setup.store.migrate()
    with begin() as connection:
        connection.execute("create table runs (name)")
        for image in ["huge", "small"]:
            resize.using(key="album").defer(connection, image)


if sys.argv[1:] == ["work"]:
    asyncio.run(work())
else:
    asyncio.run(prepare())
    print("exit codes of the workers:", [run_program("work") for _ in range(3)])
    asyncio.run(work())
    print("runs:", sql("shop.db", "select name from runs order by name"))
    dead = [event for event in observed if isinstance(event, events.DeadLettered)]
    never_ended = [isinstance(event.exception, HandlerNeverEnded) for event in dead]
    print("dead with HandlerNeverEnded:", never_ended)
