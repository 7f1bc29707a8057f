"""A `timeout` or `time_limit` fails the attempt, and a time limit makes the retry wait longer.

docs/guides/running-work.md: "There is no limit by default. Set `timeout` or `time_limit` on a task,
on a handler, or on a consumer for all of its handlers. Exceeding either is a failed attempt with
`HandlerTimeout`, so the message is retried."
docs/guides/running-work.md: "Its transaction is rolled back"
docs/guides/running-work.md: "After an attempt exceeds its `time_limit`, the retry delay is 60 times
the usual one"
docs/guides/running-work.md: "The increase stops at five minutes"
docs/guides/running-work.md: "If a `def` handler with `transaction=False` returns before step 2, the
attempt counts as a success, unless `raise_if_cancelled()` has raised in it."

Expected output:

    defaults: timeout None, time_limit None
    async-time-limit: HandlerTimeout in attempt 1, retry after 120 s
    async-timeout: HandlerTimeout in attempt 1, retry after 200 s
    capped: HandlerTimeout in attempt 1, retry after 300 s
    sync-timeout: HandlerTimeout in attempt 1, retry after 200 s
    handled: ['returns-late']
    bills: []
"""

import asyncio
import time

from shell import eventually, sql, until

from postroom import Backoff, Postroom, RetryPolicy, Settings, events
from postroom.connections import sqlite3_transactions
from postroom.errors import HandlerTimeout

failures = {}


def observe(event):
    if isinstance(event, events.HandlerFailed):
        failures.setdefault(event.consumer, event)


app = Postroom(
    Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"), observers=[observe]
)
begin = sqlite3_transactions("shop.db")


def consumer(name, usual_delay="200s", **options):
    retry = RetryPolicy(backoff=Backoff(initial=usual_delay, maximum="1h", jitter=0))
    return app.consumer(name, begin=begin, retry=retry, **options)


@consumer("async-timeout").on("order", transaction=False, timeout="100ms")
@consumer("async-time-limit", "2s").on("order", transaction=False, time_limit="100ms")
@consumer("capped", time_limit="100ms").on("order", transaction=False)
async def hang(_order):
    await asyncio.Event().wait()


@consumer("sync-timeout", timeout="300ms").on("order")
def bill(order, context):
    context.connection.execute("insert into bills values (?)", [order.id])
    until(context.raise_if_cancelled)


@consumer("returns-late").on("order", transaction=False, timeout="1s")
def return_late(_order):
    time.sleep(1.5)


async def main():
    plain = Postroom(app.settings).consumer("plain", begin=begin)
    print(f"defaults: timeout {plain.timeout}, time_limit {plain.time_limit}")
    handled = "select consumer from postroom_inbox"
    async with app:
        await app.store.migrate()
        with begin() as connection:
            connection.execute("create table bills (id)")
            app.put(connection, {}, type="order")
        stop = asyncio.Event()
        async with app.running_relay():
            workers = asyncio.gather(*(app.run_consumer(each, stop) for each in app.consumers))
            await eventually(lambda: len({*failures, *sql("shop.db", handled)}) == 5)
            stop.set()
            await workers
    for name, failure in sorted(failures.items()):
        error = "HandlerTimeout" if isinstance(failure.exception, HandlerTimeout) else failure.error
        delay = failure.delay.total_seconds()
        print(f"{name}: {error} in attempt {failure.attempt}, retry after {delay:.0f} s")
    print("handled:", sql("shop.db", handled))
    print("bills:", sql("shop.db", "select id from bills"))


asyncio.run(main())
