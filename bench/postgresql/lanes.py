"""Lease lanes, and wait for relays in other processes."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import TypeVar

from bench import fixtures
from bench.database import opened
from bench.postgresql.database import PostgresqlDatabase
from bench.processes import TIMEOUT
from postroom.lane import Lane
from postroom.stores.postgresql import PostgresqlStore

S = TypeVar("S", bound=PostgresqlStore)


@asynccontextmanager
async def owning(store: S, name: str = "bench") -> AsyncIterator[tuple[S, Sequence[Lane]]]:
    """Yield the store, open, and all lanes."""
    async with opened(store):
        lanes = await store.lease(
            name,
            routes={fixtures.ROUTE.name: True},
            lease=timedelta(hours=1),
            renewal=timedelta(minutes=1),
        )
        try:
            yield store, lanes
        finally:
            await store.leave(name)


async def until(database: PostgresqlDatabase, query: str, *values: object) -> None:
    """Return when the query says so: other processes do the work."""
    async with asyncio.timeout(3 * TIMEOUT), database.connected() as connection:
        while not await connection.fetchval(query, *values):  # noqa: ASYNC110 - no event tells
            await asyncio.sleep(0.01)


async def until_asleep(database: PostgresqlDatabase) -> None:
    """Return when some relay has said that it sleeps."""
    await until(database, "select coalesce(pg_sequence_last_value('postroom_asleep'), 0) > 0")


async def until_shared(database: PostgresqlDatabase, relays: int) -> None:
    """Return when each of so many relays owns its share of the lanes."""
    query = """
    select count(*) = $1 and max(lanes) - min(lanes) <= 1 and sum(lanes) = 64
    from (select count(*) as lanes from postroom_lane where owner is not null group by owner) as o
    """
    await until(database, query, relays)
