"""A process that waits for wake-ups like a relay, but reads no messages."""

import asyncio
from datetime import timedelta

from bench.database import opened
from bench.postgresql.database import PostgresqlDatabase
from bench.processes import stop_on_sigterm

LOOK = 0.0025
"""Seconds that a relay needs at least for a look; it takes two from a wake-up until it sleeps."""
_NEWEST = "select pg_sequence_last_value('postroom_place')"


async def sleep(database: PostgresqlDatabase) -> int:
    """Sleep as a relay does, over and over, until SIGTERM; return how often that ended early.

    No message is read: what a relay costs its machine is no part of what a put costs. But when a
    relay asks to be woken depends on whether its last look found something, so that is found out.
    """
    stop, woken, seen = stop_on_sigterm(), 0, None
    async with opened(database.store()) as store, database.connected() as connection:
        listener = store._listener  # noqa: SLF001 - which a read would tell
        assert listener is not None
        while not stop.is_set():
            began = asyncio.get_running_loop().time()
            await store.wait(timedelta(seconds=1))
            woken += asyncio.get_running_loop().time() - began < 1
            before, seen = seen, await connection.fetchval(_NEWEST)
            listener.record_read(found=seen != before)
            await asyncio.sleep(LOOK)
    return woken
