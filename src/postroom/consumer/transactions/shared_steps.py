"""Let concurrent messages share a database round trip."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from postroom._internal.tasks import wait_at_most

_MAX_WAIT = 0.05
"""Seconds that a group waits for the previous one, which may be stuck on a lock."""


@dataclass(slots=True)
class _Group[T]:
    items: list[T]
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    hurried: asyncio.Event = field(default_factory=asyncio.Event)
    succeeded: bool = False


class SharedStep[T]:
    """Runs a step once for all the items that arrive while its previous run lasts."""

    def __init__(self, step: Callable[[Sequence[T]], Awaitable[bool]]) -> None:
        self._step = step
        self._waiting: _Group[T] | None = None
        self._running: _Group[T] | None = None

    async def run[R](
        self, item: T, *, success: R, alone: Callable[[], Awaitable[R]], linger: float = 0
    ) -> R:
        """Return `success` if the step succeeded for a whole group, or else call `alone`.

        A new group first waits `linger` seconds for more items, until one comes that must not wait.
        """
        group = self._waiting
        if group is not None:
            group.items.append(item)
            if not linger:
                group.hurried.set()
            await group.ended.wait()
            return success if group.succeeded else await alone()
        group = self._waiting = _Group([item])
        try:
            await self._await_turn(group, linger)
            self._running = group
            if len(group.items) == 1:
                return await alone()
            group.succeeded = await self._step(group.items)
        finally:
            group.ended.set()
        return success if group.succeeded else await alone()

    async def _await_turn(self, group: _Group[T], linger: float) -> None:
        try:
            if linger:
                await wait_at_most(group.hurried.wait(), linger)
            await asyncio.sleep(0)  # calls that were woken together stay together
            if self._running is not None and not self._running.ended.is_set():
                await wait_at_most(self._running.ended.wait(), _MAX_WAIT)
        finally:
            self._waiting = None
