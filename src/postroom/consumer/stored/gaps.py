"""Schedule the stored messages that wait for an earlier version of their key."""

import asyncio
import math
from collections.abc import Awaitable
from contextlib import suppress
from datetime import datetime, timedelta

from postroom import events
from postroom._internal.tasks import cancel_until_done, task_group
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.receiving.catch_up import CatchUp
from postroom.consumer.versions import (
    FIRST_GAP_RETRY,
    GapWait,
    VersionGapError,
)
from postroom.message import Entry, Message, State
from postroom.store import Query, Store
from postroom.store.outcome import Retry

_IMMEDIATELY = timedelta(0)
_MAX_DELAY = timedelta(seconds=30)
_LAG_INTERVAL = timedelta(seconds=5)
"""The longest time for which the broker's backlog is not queried again."""
_PAGE = 200


class GapScheduler:
    """Schedules stored messages that arrived before the previous version.

    The transaction that applies a version makes the next one due, if it is already stored. That
    misses a row that is being stored concurrently, so each row is checked again once it is stored.
    Each row is also retried on a timer: soon at first, then after as long as it has already waited.
    """

    def __init__(self, parts: SharedParts, store: Store, catch_up: CatchUp) -> None:
        """Read from `store`, and write through the consumer's own transactions."""
        self._consumer = parts.options.name
        self._store = store
        self._versions = parts.versions
        self._catch_up = catch_up
        self._first_check: datetime | None = None
        self._database = parts.database
        self._observers = parts.observers
        self._stored: asyncio.Queue[Message] = asyncio.Queue()
        parts.versions.on_stored = self._stored.put_nowait

    async def run_beside(self, work: Awaitable[None]) -> None:
        """Await `work`, and meanwhile wake rows stored while their predecessor was committing."""
        async with task_group() as group:
            rechecking = group.create_task(self._recheck_stored())
            await work
            cancel_until_done(rechecking)

    async def _recheck_stored(self) -> None:
        while True:
            message = await self._stored.get()
            with suppress(Exception):  # the row has its own retry time
                await self._wake_if_due(message)

    async def _wake_if_due(self, message: Message) -> None:
        key = message.key
        version = message.version
        if key is None or version is None:
            return
        write = self._database.write
        # Blocks on any open transaction that is applying the previous version.
        if await write(self._store.passed(self._consumer, key, version - 1)):
            await write(self._store.hurry(self._consumer, key, up_to=version))
            self._versions.wake()

    async def wait(self, entry: Entry, gap: VersionGapError) -> Retry:
        """Return the message's next retry; skip the gap if it is too old or too large."""
        now = await self._store.now()
        if entry.wait_reason != "version":
            self._observers.emit(events.Stored(consumer=self._consumer, message=entry.message))
        since, used, counted_until = GapWait.of(entry) or GapWait(now, _IMMEDIATELY, now)
        patience = self._versions.max_wait
        interval = min(patience / 10, FIRST_GAP_RETRY if gap.too_large else _LAG_INTERVAL)
        period = await self._catch_up.period(entry.message, now, interval)
        if period is not None:
            used += max(period.end - max(period.start, counted_until), _IMMEDIATELY)
            counted_until = max(period.end, counted_until)
        self._first_check = self._first_check or now
        waited = now - max(since, self._first_check)
        delay = min(max(waited, FIRST_GAP_RETRY), _MAX_DELAY)
        if period is not None and (used >= patience or (gap.too_large and period.end >= since)):
            delay = min(delay, await self._skip_gap(entry))
        else:
            delay = min(delay, max(patience - used, interval, FIRST_GAP_RETRY))
        return gap.waiting(delay, GapWait(since, used, counted_until))

    async def _skip_gap(self, entry: Entry) -> timedelta:
        """Skip the versions missing before the lowest stored one; return the next retry delay."""
        first = await self._lowest(entry)
        key = first.message.key
        version = first.message.version
        if key is None or version is None:
            return _MAX_DELAY
        write = self._database.write
        if await write(self._store.advance(self._consumer, key, version - 1)):
            self._observers.emit(events.GapSkipped(consumer=self._consumer, message=first.message))
        if first.seq == entry.seq:
            return _IMMEDIATELY
        woken = await write(self._store.hurry(self._consumer, key, up_to=version))
        return FIRST_GAP_RETRY if woken else _MAX_DELAY

    async def _lowest(self, entry: Entry) -> Entry:
        """Return the key's stored entry with the lowest version, ignoring non-blocking dead ones.

        Continuing with any other entry would make the lower versions stale.
        """
        first = entry
        after = 0
        states = (State.READY, State.WAITING, State.HELD, State.DEAD)
        while True:
            query = Query(route=entry.route, key=entry.message.key, states=states, after_seq=after)
            page = await self._store.find(query, limit=_PAGE)
            candidates = (row for row in page if row.blocks or row.state is not State.DEAD)
            first = min((first, *candidates), key=_version)
            if len(page) < _PAGE:
                return first
            after = page[-1].seq


def _version(entry: Entry) -> float:
    version = entry.message.version
    if version is not None:
        return version
    # A dead letter whose version could not be read may be the missing one.
    return -math.inf if entry.state is State.DEAD else math.inf
