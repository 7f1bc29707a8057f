"""Give the lanes to the workers that have a handler which this one lacks, as during a deploy."""

import math
import time
from collections.abc import Callable
from datetime import datetime

from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.task_lookup import is_declared_by
from postroom.message import Message

_REMEMBERED_LEASES = 4
"""For how many leases a worker gives way after it has read such a message."""
_TURN_LEASES = 2
"""For how many leases each group of workers has the lanes, if none has all handlers."""


class Peers:
    """The message types that the consumer's other workers handle."""

    def __init__(self, parts: SharedParts) -> None:
        self._lease = parts.options.lease.total_seconds()
        self._heartbeats = parts.peers
        handlers = parts.options.handlers
        self._own_types = frozenset(
            (kind, handlers.module_of(kind) or "") for kind in handlers.names()
        )
        self._groups: set[frozenset[tuple[str, str]]] = set()
        """The types of each worker, each with its task's module."""
        self._gives_way_until = -math.inf

    async def have_handler(self, message: Message) -> bool:
        """Return whether another worker takes a message that is unknown here."""
        await self._read()
        others = frozenset().union(*self._groups - {self._own_types})
        if not any(is_declared_by(module, kind, message) for kind, module in others):
            return False
        self._gives_way_until = time.monotonic() + _REMEMBERED_LEASES * self._lease
        return True

    async def refresh(self) -> None:
        """Read the workers again while this one gives way."""
        if time.monotonic() < self._gives_way_until:
            await self._read()

    def are_preferred(self, now: Callable[[], datetime]) -> bool:
        """Return whether other workers should have the lanes; `now` returns the store's time."""
        if time.monotonic() >= self._gives_way_until:
            return False
        groups = self._groups | {self._own_types}
        largest = [types for types in groups if not any(types < other for other in groups)]
        largest.sort(key=sorted)
        turn = int(now().timestamp() / (_TURN_LEASES * self._lease))
        return largest[turn % len(largest)] != self._own_types

    async def _read(self) -> None:
        self._groups = {
            frozenset((stats.type, stats.module or "") for stats in worker.handlers)
            for worker in await self._heartbeats.read()
            if worker.state == "running"
        }
