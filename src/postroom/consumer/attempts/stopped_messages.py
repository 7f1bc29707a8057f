"""Know the dead letters whose handlers committed by themselves, so that no copy runs again.

Such a message has no inbox row, or its replay would be skipped. Looking for its dead letter in
each transaction would slow down every delivery, so a worker keeps the ids, and reads them again
only if the dead letters have changed.

A worker learns of another worker's dead letter within about a second, and runs a copy that it gets
before then. It looks only at the newest 10,000 dead letters, and reads less often if there are
many. In the mode `broker`, a copy looks like a replay, so it runs and becomes a dead letter too.
"""

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress

from postroom._internal.cache import BoundedCache
from postroom.consumer.options import ConsumerOptions
from postroom.errors import StoreError
from postroom.store import Store, inbox_route
from postroom.store.browsing import BLOCK, Checksum

_MAX_ROWS = 10_000
"""How many of the newest dead letters are looked at."""
_PAGE = 100
_TIMEOUT = 3.0
_PAUSE_FACTOR = 200
"""The time between two reads, as a multiple of the duration of a read."""
_MAX_PAUSE = 60.0


class StoppedMessages:
    """Only the mode `direct` needs them: `store-first` finds the row, and `broker` has none."""

    def __init__(self, options: ConsumerOptions, interval: float, *, stepping: bool) -> None:
        """`interval` is the shortest time between two reads, in seconds."""
        self._applies = options.mode == "direct"
        self._is_read = self._applies and not stepping
        self._store = options.store
        self._route = inbox_route(options.name)
        self._interval = interval
        self.ids = BoundedCache[str, None]()
        """An outdated id only makes its message be stored first; an evicted one runs again."""
        self._seqs = BoundedCache[int, None]()
        self._checksums: Mapping[int, Checksum] = {}
        self._due_at = 0.0
        self._last_seconds = 0.0
        self._reading = asyncio.Lock()

    def add(self, message_id: str) -> None:
        """Note a dead letter that this process has stored."""
        if self._applies:
            self.ids[message_id] = None

    async def refresh(self) -> None:
        """Read those of other processes, unless that was just done."""
        if not self._is_read or time.monotonic() < self._due_at:
            return
        async with self._reading:
            started = time.monotonic()
            if started < self._due_at:
                return
            # The attempt reports an outage, and a role need not be allowed to read the outbox.
            with suppress(StoreError, TimeoutError):
                async with asyncio.timeout(_TIMEOUT):
                    await self._read(self._store)
            seconds = time.monotonic() - started
            # The lower of two, because a busy event loop can make any read look slow.
            pause = min(_PAUSE_FACTOR * min(seconds, self._last_seconds), _MAX_PAUSE)
            self._last_seconds = seconds
            self._due_at = time.monotonic() + max(self._interval, pause)

    async def _read(self, store: Store) -> None:
        checksums = await store.dead_checksums(times=False)
        changed = []
        rows = 0
        for block in sorted(checksums, reverse=True):
            if rows < _MAX_ROWS and checksums[block] != self._checksums.get(block):
                changed.append(block)
            rows += checksums[block].rows
        if changed:
            dead = await store.dead_rows(changed[-1] * BLOCK, (changed[0] + 1) * BLOCK - 1)
            seqs = [
                seq
                for seq, route, reason in zip(
                    dead.seqs, dead.routes, dead.wait_reasons, strict=True
                )
                if route == self._route and reason == "committed" and seq not in self._seqs
            ]
            for start in range(0, len(seqs), _PAGE):
                for entry in await store.entries_at(seqs[start : start + _PAGE]):
                    self.ids[entry.message.id] = self._seqs[entry.seq] = None
        self._checksums = checksums
