"""Run tasks one at a time; start the next anyway after one second."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

_PATIENCE = 1.0
"""Seconds after which the next task starts even if the current one is still running."""


class Turns:
    """A lock that passes to the next waiter if its holder is slow."""

    def __init__(self) -> None:
        """Start unlocked."""
        self._turn = asyncio.Lock()
        self._long = set[object]()
        """The tasks that exceeded their turn and are still running."""
        self._none_long = asyncio.Event()
        self._none_long.set()

    @asynccontextmanager
    async def next(self, *, alone: bool) -> AsyncIterator[None]:
        """Wait for a turn; with `alone`, also wait until all slow tasks have finished."""
        await self._acquire(alone)
        me = object()
        passing = asyncio.get_running_loop().call_later(_PATIENCE, self._pass_on, me)
        try:
            yield
        finally:
            if me in self._long:
                self._long.remove(me)
                if not self._long:
                    self._none_long.set()
            else:
                passing.cancel()
                self._turn.release()

    async def _acquire(self, alone: bool) -> None:
        await self._turn.acquire()
        while alone and self._long:
            self._turn.release()
            await self._none_long.wait()
            await self._turn.acquire()

    def _pass_on(self, who: object) -> None:
        self._long.add(who)
        self._none_long.clear()
        self._turn.release()
