"""Detect new rows with one cheap query, however many tasks are waiting."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable

from postroom._internal.tasks import wait_at_most
from postroom.errors import StoreError
from postroom.store.finding_work import WaitResult
from postroom.stores.wakeups import Wakeups

_AFTER_ERROR = 1.0
"""Seconds between polls during an outage, which the relay's own reads report."""
_LONGEST_PAUSE = 5.0


class Poller:
    """Polls while a task is waiting, and ends the waits when the result has a new row."""

    def __init__(self, poll: Callable[[], Awaitable[Iterable[object]]], interval: float) -> None:
        self._poll = poll
        self._interval = interval
        self._known: set[object] = set()
        self._wakeups = Wakeups()
        self._closing = asyncio.Event()
        self._waiting = 0
        self._task: asyncio.Task[None] | None = None

    async def wait(self, timeout: Callable[[], Awaitable[None]]) -> WaitResult:
        """Wait for a change since this task's previous wait, or for the timeout."""
        self._waiting += 1
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="postroom-poller")
        try:
            with self._wakeups.waiting(timeout) as waiter:
                await waiter.wait()
        finally:
            self._waiting -= 1
        return WaitResult.COMMIT if waiter.was_woken else WaitResult.TIMEOUT

    async def close(self) -> None:
        """Stop polling. A running query may finish, so that its connection closes cleanly."""
        self._closing.set()
        if self._task is not None:
            try:
                await asyncio.wait((self._task,), timeout=self._interval)
            finally:
                self._task.cancel()
            await asyncio.wait((self._task,))

    async def _run(self) -> None:
        while self._waiting and not self._closing.is_set():
            pause, started = self._interval, time.monotonic()
            try:
                found = set(await self._poll())
            except StoreError:
                pause = max(pause, _AFTER_ERROR)
            else:
                if found - self._known:
                    self._wakeups.wake_all()
                self._known = found
                # A slow poll must not keep the server busy.
                pause = max(pause, min(2 * (time.monotonic() - started), _LONGEST_PAUSE))
            await wait_at_most(self._closing.wait(), pause)
