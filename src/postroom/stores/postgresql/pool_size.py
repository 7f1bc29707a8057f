"""Keep a pool as small as its work allows, because hosted plans have few connections."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

SPARE_SECONDS = 3.0
"""How long a connection stays open unused, unless it is the last."""
_GROW_AFTER = 0.03
"""Seconds to wait for a busy connection before another is opened, which takes about as long."""


class PoolSize:
    """Delays the growth of an asyncpg pool, and closes all its idle connections but one."""

    def __init__(self, close: Callable[[Any], None]) -> None:
        self.pool: Any = None
        self._close = close
        self._released = asyncio.Event()
        self._users = 0
        self._timers: dict[int, asyncio.TimerHandle] = {}
        """By the `id` of a connection's settings, which its proxy has too."""

    async def enter(self) -> None:
        """Wait briefly if the pool would have to grow; call `exit` after the release."""
        if self._would_grow():
            with suppress(TimeoutError):
                async with asyncio.timeout(_GROW_AFTER):
                    while self._would_grow():
                        self._released.clear()
                        await self._released.wait()
        self._users += 1

    def exit(self) -> None:
        """Let a waiting task have the connection."""
        self._users -= 1
        self._released.set()

    def _would_grow(self) -> bool:
        return bool(0 < self.pool.get_size() <= self._users < self.pool.get_max_size())

    async def on_acquire(self, connection: Any) -> None:
        """The pool's `setup`."""
        if timer := self._timers.pop(id(connection.get_settings()), None):
            timer.cancel()

    async def on_release(self, connection: Any) -> None:
        """The pool's `reset`; the store leaves no session state that it would have to undo."""
        key = id(connection.get_settings())

        def close_if_spare() -> None:
            del self._timers[key]
            if self.pool.get_size() > 1:
                self._close(connection)

        loop = asyncio.get_running_loop()
        self._timers[key] = loop.call_later(SPARE_SECONDS, close_if_spare)
