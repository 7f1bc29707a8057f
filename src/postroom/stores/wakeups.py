"""Report each commit to every task that waits on a store, as a relay and its consumers do.

Each task has its own flag. With a shared one, the first task to wake would clear it, and a task
that was between two waits would miss the commit.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from weakref import WeakKeyDictionary

from postroom._internal.tasks import discard_error


@dataclass(slots=True, eq=False)
class Waiter:
    """One task's wait, which ends at a wake-up or at its timeout."""

    ended: asyncio.Future[None]
    was_woken: bool = False
    """Set after the wait, if it has consumed a wake-up."""

    @property
    def is_done(self) -> bool:
        """Whether the wait has ended."""
        return self.ended.done()

    def end(self, _cause: object = None) -> None:
        """End the wait; idempotent."""
        if not self.ended.done():
            self.ended.set_result(None)

    async def wait(self, timeout: float | None = None) -> None:
        """Return when the wait has ended, or after `timeout` seconds."""
        if not self.is_done:
            await asyncio.wait((self.ended,), timeout=timeout)


class Wakeups:
    """The pending wake-up of each task that has waited."""

    def __init__(self) -> None:
        self._is_woken: WeakKeyDictionary[object, bool] = WeakKeyDictionary()
        self._waiters: set[Waiter] = set()
        self._is_unreported = False
        """Whether no wait has ended since the last wake-up; a task's first wait then gets it."""

    def wake_all(self) -> None:
        """End each task's current wait, or else its next one."""
        self._is_unreported = True
        for task in list(self._is_woken):
            self._is_woken[task] = True
        for waiter in self._waiters:
            waiter.end()

    @contextmanager
    def waiting(self, sleep: Callable[[], Awaitable[None]]) -> Iterator[Waiter]:
        """Yield the current task's wait; the block consumes its wake-up, unless it raises."""
        task = asyncio.current_task()
        self._is_woken[task] = self._is_unreported or self._is_woken.get(task, False)
        waiter = Waiter(asyncio.get_running_loop().create_future())
        sleeping = None
        if self._is_woken[task]:
            waiter.end()
        else:
            sleeping = asyncio.ensure_future(sleep())
            sleeping.add_done_callback(waiter.end)
        self._waiters.add(waiter)
        try:
            yield waiter
        finally:
            self._waiters.remove(waiter)
            if sleeping is not None and not sleeping.cancel():
                discard_error(sleeping)
        if self._is_woken[task]:
            waiter.was_woken = True
            self._is_woken[task] = self._is_unreported = False
