"""A call that is cancelled during a pause never starts, and parks its key until it is replayed.

docs/guides/running-work.md: "After the resume, a worker makes it a dead letter without running the
task. From then on you can replay it."
docs/guides/running-work.md: "With `on_dead="park"`, later messages of its key wait until you replay
it or release the key, as after any other dead letter."
docs/reference/cli.md: "`cancelled` | the message is a dead letter, or becomes one without running |
0"
docs/reference/cli.md: "a failed check, lab or controlled replay, a `cancel` that cancelled nothing"

Expected output:

    cancel: cancelled, exit code 0
    after the resume: runs ['first'], dead 1
    after the replay: runs ['first', 'cancelled', 'last'], dead 0
    cancel of a finished call: exit code 1
"""

import asyncio
import json

from shell import eventually, postroom, sql

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection

app = Postroom(Settings(store="sqlite:///shop.db"))
begin = sqlite3_transactions("shop.db")
tasks = app.consumer("tasks", begin=begin, broker=None, on_dead="park")
runs = []


@app.task
def export(name: str):
    runs.append(name)


def count(*states):
    return sum(state in states for state in sql("shop.db", "select state from postroom_outbox"))


def cancel(call):
    return postroom("--app", "program:app", "cancel", call.id, "--json", check=False)


async def work(moment):
    async with app.running_consumer(tasks):
        await eventually(lambda: not count("ready", "waiting"))
    print(f"after the {moment}: runs {runs}, dead {count('dead')}")


async def main():
    async with app:
        await app.store.migrate()
        operations = Operations(app)
        await operations.pause("tasks", actor="ada", consumers=[tasks])
        with begin() as connection:
            in_order = export.using(key="report")
            calls = [in_order.defer(connection, name)[0] for name in ["first", "cancelled", "last"]]
        result = cancel(calls[1])
        print(f"cancel: {json.loads(result.stdout)['outcome']}, exit code {result.returncode}")

        await operations.resume("tasks", actor="ada", consumers=[tasks])
        await work("resume")
        await operations.replay_dead(Selection(ids=[calls[1].id])).apply(actor="ada")
        await work("replay")
    print("cancel of a finished call: exit code", cancel(calls[0]).returncode)


if __name__ == "__main__":
    asyncio.run(main())
