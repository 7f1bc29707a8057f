"""The inbox row of a delivery that is stored during its attempt, ahead of its key's later ones.

A ready row would start again as soon as the attempt fails, without its delay. So the row waits as
one that was handed over (see `stored/handovers.py`), until the attempt's outcome is recorded in it.

After a kill, the message runs again within about half a minute.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Any

from postroom.consumer.attempts.shared import SharedParts
from postroom.errors import StoreError
from postroom.message import State
from postroom.store import Kept, Query, inbox_route
from postroom.store.outcome import Dead, Retry, Settled
from postroom.store.workers import INTERRUPTED, HandOver, handed_over

_RELEASE_TIMEOUT = 1.0


class RunningRows:
    """Makes those rows wait for this worker; after an error, they become due a lease later."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._lease = parts.options.lease
        self._store = parts.options.store

    def waiting_for(self, task: asyncio.Task[Any], row: Kept) -> Kept:
        """Return the row to store; it waits until `task` ends, if the worker has heartbeats."""
        active, message_id = self._parts.active, row.message.id
        if not self._parts.running.are_recorded or row.outcome is not None:
            return row
        if message_id not in active.stored:
            active.start(self._extend_until_end(task, message_id))
        return replace(row, outcome=handed_over(self._parts.name, self._lease))

    async def settle(self, message_id: str, outcome: Retry | Dead) -> bool:
        """Record the outcome; return False if that fails, or no row waits for this worker."""
        with suppress(StoreError):
            if row := await self._find(message_id):
                settled = Settled(row.entry, outcome)
                return await self._store.settle_handed_over(row, settled, keep=False)
        return False

    async def _extend_until_end(self, task: asyncio.Task[Any], message_id: str) -> None:
        try:
            while not (await asyncio.wait((task,), timeout=self._lease.total_seconds() / 3))[0]:
                with suppress(StoreError):
                    if row := await self._find(message_id):
                        await self._store.hand_over([row], lease=self._lease)
        finally:
            # After a success, the inbox worker finds a duplicate, and frees the key.
            with suppress(TimeoutError):
                async with asyncio.timeout(_RELEASE_TIMEOUT):
                    await self.settle(message_id, INTERRUPTED)

    async def _find(self, message_id: str) -> HandOver | None:
        if not self._parts.running.are_recorded:
            return None
        route = inbox_route(self._parts.options.name)
        query = Query(route=route, ids=[message_id], states=[State.WAITING])
        entries = await self._store.find(query, limit=1)
        return HandOver(entries[0], self._parts.name) if entries else None
