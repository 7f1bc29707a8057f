"""PgQueuer: creates the tables and the backlog, or with the argument `work` drains it."""

import asyncio
import sys

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, Job, PgQueuer, Queries

from bench.apps.task_bodies import work_async, workload


async def _enqueue() -> None:
    queries = Queries(AsyncpgDriver(await asyncpg.connect(workload.database)))
    await queries.install()
    count = workload.messages
    payloads = [b"%d" % number for number in range(count)]
    await queries.enqueue(["work"] * count, payloads, priority=[0] * count)


async def _work() -> None:
    queue = PgQueuer.from_asyncpg_connection(await asyncpg.connect(workload.database))
    slots = asyncio.Semaphore(workload.concurrency)

    @queue.entrypoint("work")
    async def handle(job: Job) -> None:
        async with slots:
            await work_async(int(job.payload))

    await queue.run(batch_size=100, max_concurrent_tasks=400)


if __name__ == "__main__":
    uvloop.run(_work() if "work" in sys.argv else _enqueue())
