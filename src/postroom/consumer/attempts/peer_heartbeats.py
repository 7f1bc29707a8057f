"""Read the heartbeats of a consumer's workers. They can delay a message, but never fail one."""

import asyncio
import math
import time
from collections.abc import Sequence
from contextlib import suppress

from postroom.consumer.attempts.running import RunningAttempts
from postroom.consumer.options import ConsumerOptions
from postroom.errors import StoreError
from postroom.store.workers import Worker


class PeerHeartbeats:
    """One read serves all callers for a tick."""

    def __init__(self, options: ConsumerOptions, running: RunningAttempts) -> None:
        self._consumer = options.name
        self._store = options.store
        self._running = running
        self._workers: Sequence[Worker] = ()
        self._read_at = -math.inf
        self._reading = asyncio.Lock()

    async def read(self) -> Sequence[Worker]:
        """Return the workers, including this one and those that have ended; none after an error."""
        running = self._running
        async with self._reading:
            if running.are_recorded and time.monotonic() - self._read_at > running.tick:
                workers: Sequence[Worker] = ()
                with suppress(StoreError):  # the attempt reports an outage
                    workers = await self._store.workers()
                self._workers = [worker for worker in workers if worker.consumer == self._consumer]
                self._read_at = time.monotonic()
        return self._workers
