"""Share a slow reading among requests, and answer with the previous result while it runs."""

import asyncio
import time
from collections.abc import Awaitable, Callable

STALE = 60.0
"""Seconds after which a result is not reported any more."""


class SharedReading[T]:
    """A busy database is slow but not down, so a timeout does not cancel the reading."""

    def __init__(self, read: Callable[[], Awaitable[T]], stale: float | None = None) -> None:
        """`read` must return its errors as a result, and `stale` replaces `STALE`."""
        self._stale = stale
        self._read = read
        self._task: asyncio.Task[None] | None = None
        self._last: tuple[float, T] | None = None

    @property
    def running(self) -> bool:
        """Whether a reading has begun and not ended."""
        return self._task is not None and not self._task.done()

    async def get(self, timeout: float | None, *, reuse: float = 0) -> T | None:
        """Return the newest result after at most `timeout` seconds; None if none is recent.

        A result younger than `reuse` seconds is returned at once.
        """
        if (result := self._younger_than(reuse)) is not None:
            return result
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="monitor")
        await asyncio.wait((self._task,), timeout=timeout)
        return self._younger_than(self._stale or STALE)

    async def close(self) -> None:
        """Cancel the reading, and forget the last result."""
        task, self._task, self._last = self._task, None, None
        if task is not None:
            task.cancel()
            await asyncio.wait((task,))

    def _younger_than(self, seconds: float) -> T | None:
        last = self._last
        return last[1] if last is not None and time.monotonic() - last[0] < seconds else None

    async def _run(self) -> None:
        result = await self._read()
        self._last = time.monotonic(), result
