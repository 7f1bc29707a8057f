"""A process is not ready while an attempt is too long: after its limit, or `longest_handler`.

docs/guides/running-work.md: "An attempt is too long once it has passed its `timeout` or its
`time_limit`, whichever is lower."
docs/guides/running-work.md: "`/ready` uses the attribute `app.health.longest_handler` in place of
`max_queue_age`. The two settings have the same default"
docs/guides/running-work.md: "A call with `time_limit="1h"` raises no alarm for an hour"
docs/reference/settings.md: "`max_queue_age` | `"15m"`"
docs/explain/guarantees.md: "`/ready` gives the reason and names hung handlers."

Expected output:

    longest_handler 0:15:00, max_queue_age 0:15:00
    long attempts: ready True, live True, warnings name ['unlimited', 'within_limit']
    longest_handler passed: ready False, live True, reasons name ['unlimited']
    finished: ready True, live True, reasons name []
    timeout passed: ready False, live True, reasons name ['past_timeout']
"""

import asyncio
import threading
from datetime import timedelta

from shell import DEADLINE, eventually

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db"))
begin = sqlite3_transactions("shop.db")
# A consumer for each task, so that each is reported by itself.
consumers = [app.consumer(name, begin=begin, broker=None) for name in ["a", "b"]]
may_finish = {name: threading.Event() for name in ["past_timeout", "unlimited", "within_limit"]}


@app.task(consumer=consumers[0], transaction=False)
def unlimited():
    may_finish["unlimited"].wait(DEADLINE)


@app.task(consumer=consumers[1], transaction=False, time_limit="1h")
def within_limit():
    may_finish["within_limit"].wait(DEADLINE)


@app.task(consumer=consumers[0], transaction=False, timeout="100ms")
def past_timeout():
    may_finish["past_timeout"].wait(DEADLINE)


def defer(*tasks):
    with begin() as connection:
        for task in tasks:
            task.defer(connection)


def named(texts):
    return [name for name in may_finish if name in " ".join(texts)]


async def report_when(moment, field, condition):
    report = await eventually(lambda: condition(report := app.health.report()) and report)
    names = named(getattr(report, field))
    print(f"{moment}: ready {report.ready}, live {report.live}, {field} name {names}")


async def main():
    limits = app.health.longest_handler, app.settings.health.max_queue_age
    print("longest_handler {}, max_queue_age {}".format(*limits))
    async with app:
        await app.store.migrate()
        defer(unlimited, within_limit)
        async with app.running_consumer(consumers[0]), app.running_consumer(consumers[1]):
            await report_when("long attempts", "warnings", lambda r: len(named(r.warnings)) == 2)
            app.health.longest_handler = timedelta(seconds=1)
            await report_when("longest_handler passed", "reasons", lambda r: named(r.reasons))
            may_finish["unlimited"].set()
            await report_when("finished", "reasons", lambda r: r.ready)
            app.health.longest_handler = timedelta(hours=1)
            await asyncio.to_thread(defer, past_timeout)
            await report_when("timeout passed", "reasons", lambda r: named(r.reasons))
            for event in may_finish.values():
                event.set()


asyncio.run(main())
