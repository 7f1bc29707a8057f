"""The async handler."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cache
from typing import Any

import asyncpg

from bench.workers.workload import CLAIM, CONCURRENCY, number_in, setting
from postroom.connections import asyncpg_transactions

_WAITS = bool(setting("WAITS"))


def _new_pool() -> asyncpg.Pool:
    return asyncpg.create_pool(setting("URL"), min_size=CONCURRENCY, max_size=CONCURRENCY)


begin = asyncpg_transactions(_new_pool)


@cache
def _pool() -> asyncio.Future[asyncpg.Pool]:
    return asyncio.ensure_future(_new_pool())


@asynccontextmanager
async def own_begin() -> AsyncIterator[Any]:
    """Yield a connection in a transaction."""
    pool = await _pool()
    async with pool.acquire() as connection, connection.transaction():
        yield connection


async def handle(connection: Any, number: int) -> None:
    """Insert one row."""
    if _WAITS:
        await asyncio.sleep(0.005 if number % 100 else 0.3)
    await connection.execute("insert into effect values ($1)", number)


async def handle_job(number: int) -> None:
    """Handle a queue's job, in autocommit mode."""
    await handle(await _pool(), number)


async def claim_jobs() -> None:
    """Run one task of the hand-written worker."""
    pool = await _pool()
    while True:
        async with pool.acquire() as connection, connection.transaction():
            body = await connection.fetchval(CLAIM)
            if body is not None:
                await handle(connection, number_in(body))
