"""A worker finds a task by its name, and by its module too if several tasks have that name.

docs/guides/tasks.md: "A task's name is its `name=`, or else its function's name. A worker finds the
task for a call by this name, whichever module declares it. If the worker or the caller has several
tasks with the name, the module must match too, and the call waits until a worker has a task that
matches."
docs/guides/tasks.md: "Rename it | Set `name=` to the old name"

Expected output:

    moved: ran in billing_tasks
    worker has two, one matches: ran in mail_tasks
    worker has two, none matches: waits, attempts 0
    caller has two, worker has its module: ran in mail_tasks
    caller has two, worker has the other: waits, attempts 0
    renamed: ran tidy_up
    name= beside a function of that name: ran in billing_tasks
"""

import asyncio

import billing_tasks
import mail_tasks
import web_jobs
from shell import eventually

from postroom import Postroom, Query, Settings, State
from postroom.connections import sqlite3_transactions

begin = sqlite3_transactions("shop.db")
WEB, BILLING, MAIL = ((module.cleanup, {}) for module in [web_jobs, billing_tasks, mail_tasks])
# The tasks of the caller, which defers the first, and those of the worker.
CASES = {
    "moved": ([WEB], [BILLING]),
    "worker has two, one matches": ([MAIL], [BILLING, MAIL]),
    "worker has two, none matches": ([WEB], [BILLING, MAIL]),
    "caller has two, worker has its module": ([MAIL, BILLING], [MAIL]),
    "caller has two, worker has the other": ([MAIL, BILLING], [BILLING]),
    "renamed": ([MAIL], [(mail_tasks.tidy_up, {"name": "cleanup"})]),
    "name= beside a function of that name": (
        [WEB],
        [(mail_tasks.cleanup, {"name": "mail-cleanup"}), BILLING],
    ),
}


def application(consumer_name, declarations):
    app = Postroom(Settings(store="sqlite:///shop.db"))
    consumer = app.consumer(consumer_name, begin=begin, broker=None)
    tasks = [app.task(consumer=consumer, **options)(function) for function, options in declarations]
    return app, tasks


async def run(consumer_name, case, callers_tasks, workers_tasks):
    _, tasks = application(consumer_name, callers_tasks)
    worker, _ = application(consumer_name, workers_tasks)

    async def rows():
        return await worker.store.find(Query(route=f"inbox:{consumer_name}"), limit=1)

    async def is_settled():
        return all(row.state is not State.READY for row in await rows())

    async with worker:
        await worker.store.migrate()
        with begin() as connection:
            tasks[0].defer(connection, case)
        async with worker.running_consumer(*worker.consumers):
            await eventually(is_settled)
        for row in await rows():
            outcome = "waits" if row.state is State.WAITING else row.state.value
            print(f"{case}: {outcome}, attempts {row.attempts}")


async def main():
    for number, (case, declarations) in enumerate(CASES.items()):
        await run(f"tasks-{number}", case, *declarations)


asyncio.run(main())
