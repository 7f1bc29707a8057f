"""Count sent, handled and failed messages over time, from the rows of all databases.

With `keep_sent = false` there are no sent rows, so the rate of sent messages stays at zero.
"""

import asyncio
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta

from postroom.operations.members import CONCURRENCY
from postroom.operations.status.reader import StatusReader
from postroom.store import Activity, Store

STEP = timedelta(seconds=5)
_BACKFILL = timedelta(minutes=5)
_RECOUNTED = 2 * STEP
"""A transaction commits some time after the timestamp of its rows."""
_TIMEOUT = 20.0
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Throughput:
    """Each update reads only the intervals since the previous one."""

    def __init__(self, reader: StatusReader, window: timedelta) -> None:
        """Keep the counts of the reader's databases for `window`."""
        self._reader = reader
        self._window = window
        self._counts: dict[object, dict[datetime, Activity]] = {}
        """By database."""

    @property
    def rates(self) -> Mapping[datetime, Mapping[str, float]]:
        """Messages per second that were `sent`, `handled` and `failed`, by the interval's end."""
        sums: dict[datetime, dict[str, float]] = {}
        for counts in self._counts.values():
            for one in counts.values():
                rates = sums.setdefault(one.at + STEP, {"sent": 0, "handled": 0, "failed": 0})
                for name in rates:
                    rates[name] += getattr(one, name) / STEP.total_seconds()
        return dict(sorted(sums.items()))

    async def update(self) -> bool:
        """Read the new intervals; return whether every database answered."""
        stores = {
            (outbox, database.owner): database.store
            for outbox, sources in self._reader.sources().items()
            for database in sources.databases
        }
        slots = asyncio.Semaphore(CONCURRENCY)
        self._counts = {name: self._counts.get(name, {}) for name in stores}

        async def update_one(name: object, store: Store) -> None:
            async with slots, asyncio.timeout(_TIMEOUT):
                await self._update(store, self._counts[name])

        # The status reports the errors, and opens the stores.
        updates = (update_one(name, store) for name, store in stores.items())
        return not any(await asyncio.gather(*updates, return_exceptions=True))

    async def _update(self, store: Store, counts: dict[datetime, Activity]) -> None:
        now = await store.now()
        until = now - (now - _EPOCH) % STEP
        since = max([until - _BACKFILL, *(at + STEP - _RECOUNTED for at in counts)])
        if since < until:
            found = await store.activity(since=since, until=until, step=STEP)
            counts.update((one.at, one) for one in found)
        for at in [at for at in counts if at < until - self._window]:
            del counts[at]
