"""Tell a database's time without a query, so that a wrong local clock decides nothing."""

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime, timedelta

from postroom._internal.clock import Clock, SystemClock

REFRESH_SECONDS = 60.0
"""How long a reading of the database's clock is used."""

_SYSTEM = SystemClock()
_current: ContextVar[StoreClock | None] = ContextVar("postroom_store_clock", default=None)


class StoreClock:
    """The last reading of a store's clock plus the time elapsed since; at first, the local time."""

    def __init__(self, local: Clock = _SYSTEM) -> None:
        """Measure elapsed time with `local`."""
        self._local = local
        self._reading: tuple[datetime, float] | None = None

    @property
    def age(self) -> float:
        """Seconds since the last reading; infinite before the first."""
        return math.inf if self._reading is None else self._local.elapsed() - self._reading[1]

    async def synchronize(self, read: Callable[[], Awaitable[datetime]]) -> None:
        """Take a reading. A slow reply makes the result late, so nothing expires early."""
        self.set(await read())

    def set(self, store_time: datetime) -> None:
        """Take a reading that has just arrived."""
        self._reading = store_time, self._local.elapsed()

    def now(self) -> datetime:
        """Return the store's time."""
        if self._reading is None:
            return self._local.now()
        store_time, read_at = self._reading
        return store_time + timedelta(seconds=self._local.elapsed() - read_at)

    @contextmanager
    def as_current(self) -> Iterator[None]:
        """Be the clock of `store_now` in the block, and in the tasks that it starts."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)


def store_now(local: Clock = _SYSTEM) -> datetime:
    """Return the time of the store for which this task works, or else the local time.

    For brokers and observers, which know no store and may serve several.
    A test's clock as `local` takes precedence.
    """
    clock = _current.get()
    if clock is None or not isinstance(local, SystemClock):
        return local.now()
    return clock.now()
