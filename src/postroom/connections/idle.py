"""Close the application's pooled connections while a worker process has nothing to do.

This covers the application's engine and the engine of each consumer's `begin`. Connections stay
open on other engines, and on SQLite.
"""

import math
import time
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from postroom._internal.logs import get_logger

IDLE_SECONDS = 3.0
_log = get_logger("postroom.connections")


class PoolKind(NamedTuple):
    """Functions that take a pool."""

    count_idle: Callable[[Any], int]
    close_idle: Callable[[Any], Awaitable[object]]


class HandlerPools:
    """The pools from which the handlers of this process take their connections."""

    def __init__(self) -> None:
        self.kinds = WeakKeyDictionary[Any, PoolKind]()
        """By pool; any thread may add one."""
        self.used_at = math.inf
        """When an attempt or a transaction last ended; infinite if none has since a release."""

    async def release(self) -> None:
        """Close the idle connections after `IDLE_SECONDS`, unless there is only one.

        That one stays, so that occasional messages need not connect.
        """
        if time.monotonic() - self.used_at < IDLE_SECONDS:
            return
        self.used_at = math.inf
        pools = filter(None, [reference() for reference in self.kinds.keyrefs()])
        counts = {pool: self.kinds[pool].count_idle(pool) for pool in pools}
        if sum(counts.values()) <= 1:
            return
        for pool in filter(counts.get, counts):
            try:
                await self.kinds[pool].close_idle(pool)
            except Exception as error:  # noqa: BLE001 - a listener of the application may raise
                _log.warning("could not close idle connections: %s", type(error).__name__)


handler_pools = HandlerPools()
thread_connections: dict[int | None, int] = {}
"""By thread id: how many connections stay open until that thread ends, as Django's do."""
after_backlog: dict[int, Callable[[], None]] = {}
"""By thread id: closes the connections that the thread keeps only while it has more work."""
