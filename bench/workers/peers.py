"""The workers that Postroom is compared with: how each is filled and run.

None keeps order per key, and only the hand-written one commits the effect with its job.
"""

# ruff: noqa: PLC0415 - the queues are optional packages

import asyncio
from concurrent.futures import ThreadPoolExecutor
from inspect import iscoroutinefunction
from types import ModuleType
from typing import Any

import asyncpg
import uvloop

from bench.workers import workload
from bench.workers.workload import CONCURRENCY, PADDING, TYPE, number_in, payload, setting


async def fill_hand_written(connection: Any, count: int) -> None:
    """Create a plain table of jobs."""
    await connection.execute("create table job (id bigserial primary key, payload bytea)")
    rows = [(payload(number),) for number in range(count)]
    await connection.executemany("insert into job (payload) values ($1)", rows)


async def fill_pgqueuer(connection: Any, count: int) -> None:
    """Create PgQueuer's tables and jobs."""
    from pgqueuer import AsyncpgDriver, Queries

    queries = Queries(AsyncpgDriver(connection))
    await queries.install()
    payloads = [payload(number) for number in range(count)]
    await queries.enqueue([TYPE] * count, payloads, priority=[0] * count)


async def fill_procrastinate(url: str, count: int) -> None:
    """Create Procrastinate's tables and jobs."""
    app = _procrastinate(url)
    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        jobs = [{"n": number, "pad": PADDING} for number in range(count)]
        await app.configure_task(TYPE).batch_defer_async(*jobs)


def _procrastinate(url: str) -> Any:
    from procrastinate import App, PsycopgConnector

    return App(connector=PsycopgConnector(conninfo=url, min_size=4, max_size=CONCURRENCY))


async def _run_hand_written(client: ModuleType) -> None:
    claim = client.claim_jobs
    is_async = iscoroutinefunction(claim)
    await asyncio.gather(
        *(claim() if is_async else asyncio.to_thread(claim) for _ in range(CONCURRENCY))
    )


async def _run_pgqueuer(client: ModuleType) -> None:
    from pgqueuer import PgQueuer

    queue = PgQueuer.from_asyncpg_connection(await asyncpg.connect(setting("URL")))
    slots = asyncio.Semaphore(CONCURRENCY)

    @queue.entrypoint(TYPE)
    async def handle(job: Any) -> None:
        async with slots:
            await client.handle_job(number_in(job.payload))

    await queue.run(batch_size=100, max_concurrent_tasks=400)


async def _run_procrastinate(client: ModuleType) -> None:
    async def handle_async(n: int, **_: str) -> None:
        await client.handle_job(n)

    def handle(n: int, **_: str) -> None:
        client.handle_job(n)

    app = _procrastinate(setting("URL"))
    app.task(name=TYPE)(handle_async if iscoroutinefunction(client.handle_job) else handle)
    async with app.open_async():
        await app.run_worker_async(concurrency=CONCURRENCY)


async def _run(client: ModuleType) -> None:
    # The default executor has only six threads on two cores.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(CONCURRENCY))
    workers = {
        "hand-written": _run_hand_written,
        "pgqueuer": _run_pgqueuer,
        "procrastinate": _run_procrastinate,
    }
    await workers[setting("WORKER")](client)


if __name__ == "__main__":
    uvloop.run(_run(workload.client()))
