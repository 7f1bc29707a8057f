"""With `derive_ids`, and in a task by default, a handler's puts get the same ids in every run.

Receivers have stored these ids, so their exact values must stay too.

docs/guides/restore.md: "To prevent that, give the consumer `derive_ids=True` before you ever need a
restore; tasks derive ids by default. A handler that runs again for a message then gives its puts
the same ids"
docs/guides/restore.md: "for an event or task, its type, topic and key;"
docs/guides/restore.md: "If a handler makes several puts that agree in all of these, their ids
depend on their order"

Expected output:

    default: 0 ids are the same in both runs
    derived: 5 ids are the same in both runs
    tasks: 5 ids are the same in both runs
    first: 3530ad05-6b51-8000-83b8-4815c0c0feb1
    second: 20b0faeb-3f1a-8000-8829-c4a4ee1524b5
    another key: 9e9a7f36-63d7-8000-838d-4e7c747e980c
    another topic: 0ff81064-e3c2-8000-86c8-ee862fd4123a
    no key: a1e05831-5807-8000-8d49-584f9a1de4ab
"""

import asyncio
from collections import defaultdict

from shell import eventually

from postroom import Backoff, Postroom, RetryPolicy, Settings
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
retry = RetryPolicy(backoff=Backoff(initial="10ms"))
derived = app.consumer("derived", begin=begin, retry=retry, derive_ids=True)
default = app.consumer("default", begin=begin, retry=retry)
tasks = app.consumer("tasks", begin=begin, retry=retry, broker=None)
runs = defaultdict(list)
PUTS = {
    "first": {"type": "invoice.made", "key": "42"},
    "second": {"type": "invoice.made", "key": "42"},
    "another key": {"type": "invoice.made", "key": "43"},
    "another topic": {"type": "invoice.made", "key": "42", "topic": "invoices"},
    "no key": {"type": "invoice.sent"},
}


@app.task
def make_invoices(context):
    payload = {"attempt": context.attempt}
    put_ids = [context.put(payload, **options)[0].id for options in PUTS.values()]
    runs[context.consumer].append(put_ids)
    if context.attempt == 1:
        raise ValueError("runs again")


@derived.on("order.placed")
@default.on("order.placed")
def bill(_order, context):
    make_invoices(context)


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, {}, type="order.placed", id="o-1")
            make_invoices.defer(connection)
        async with (
            app.running_consumer(derived),
            app.running_consumer(default),
            app.running_consumer(tasks),
            app.running_relay(),
        ):
            await eventually(lambda: sum(map(len, runs.values())) == 6)
    for consumer, (first_run, second_run) in sorted(runs.items()):
        print(f"{consumer}: {len(set(first_run) & set(second_run))} ids are the same in both runs")
    for case, message_id in zip(PUTS, runs["derived"][1], strict=True):
        print(f"{case}: {message_id}")


asyncio.run(main())
