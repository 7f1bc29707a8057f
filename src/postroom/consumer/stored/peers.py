"""Give the lanes to the workers that have a handler or a revision which this one lacks."""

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

_Readable = dict[tuple[str, str], int]
"""What a worker handles: the revision of each type, by the type and its task's module."""


class Peers:
    """The message types that the consumer's other workers handle."""

    def __init__(self, parts: SharedParts) -> None:
        self._lease = parts.options.lease.total_seconds()
        self._heartbeats = parts.peers
        handlers = parts.options.handlers
        self._own: _Readable = {
            (kind, handlers.module_of(kind) or ""): handlers.revision_of(kind)
            for kind in handlers.names()
        }
        self._others: list[_Readable] = []
        """One entry for all workers with the same handlers."""
        self._gives_way_until = -math.inf

    async def have_handler(self, message: Message, revision: int = 1) -> bool:
        """Return whether another worker takes a message that is unknown here."""
        await self._read()
        if not any(
            known >= revision and is_declared_by(module, kind, message)
            for other in self._others
            for (kind, module), known in other.items()
        ):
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
        groups = [*self._others, self._own]
        largest = [one for one in groups if not any(_reads_more(other, one) for other in groups)]
        largest.sort(key=lambda group: sorted(group.items()))
        turn = int(now().timestamp() / (_TURN_LEASES * self._lease))
        return largest[turn % len(largest)] != self._own

    async def _read(self) -> None:
        groups = {
            frozenset(((one.type, one.module or ""), one.revision) for one in worker.handlers)
            for worker in await self._heartbeats.read()
            if worker.state == "running"
        }
        self._others = [group for group in map(dict, groups) if group != self._own]


def _reads_more(worker: _Readable, other: _Readable) -> bool:
    return worker != other and all(worker.get(kind, 0) >= known for kind, known in other.items())
