"""Report each commit to every task that waits on a store, as a relay and its consumers do.

Each task has its own event. With a shared one, the first task to wake would clear it, and a task
that was between two waits would miss the commit.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any
from weakref import WeakKeyDictionary


@dataclass(slots=True)
class Waiter:
    """One task's wait, which ends at a wake-up or at its timeout."""

    woken: asyncio.Event
    futures: tuple[asyncio.Future[Any], ...]
    was_woken: bool = False
    """Set after the wait, if it has consumed a wake-up."""

    @property
    def is_done(self) -> bool:
        """Whether the wait has ended."""
        return self.woken.is_set() or any(future.done() for future in self.futures)

    async def wait(self, timeout: float | None = None) -> None:
        """Return when the wait has ended, or after `timeout` seconds."""
        if not self.is_done:
            await asyncio.wait(self.futures, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)


class Wakeups:
    """The pending wake-up of each task that has waited."""

    def __init__(self) -> None:
        self._events: WeakKeyDictionary[object, asyncio.Event] = WeakKeyDictionary()
        self._is_unreported = False
        """Whether no wait has ended since the last wake-up; a task's first wait then gets it."""

    def wake_all(self) -> None:
        """End each task's current wait, or else its next one."""
        self._is_unreported = True
        for event in self._events.values():
            event.set()

    @asynccontextmanager
    async def waiting(self, sleep: Callable[[], Awaitable[None]]) -> AsyncIterator[Waiter]:
        """Yield the current task's wait; the block consumes its wake-up, unless it raises."""
        woken = self._events.setdefault(asyncio.current_task(), asyncio.Event())
        if self._is_unreported:
            woken.set()
        futures = (asyncio.ensure_future(woken.wait()), asyncio.ensure_future(sleep()))
        waiter = Waiter(woken, futures)
        try:
            yield waiter
        finally:
            for future in futures:
                future.cancel()
            await asyncio.gather(*futures, return_exceptions=True)
        if woken.is_set():
            waiter.was_woken = True
            woken.clear()
            self._is_unreported = False
