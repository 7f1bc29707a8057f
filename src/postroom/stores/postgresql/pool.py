"""A pool that stays as small as its work allows, because hosted plans have few connections.

asyncpg's own pool may try to connect while it has an idle connection, which fails at a limit.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from postroom.connections.failures.outages import too_many_connections
from postroom.stores.connecting import AT_LIMIT, Slots

SPARE_SECONDS = 3.0
"""How long a connection stays open unused, unless it is the last."""
_LAST_SECONDS = 300.0
"""The same for the last one: a firewall may drop an idle connection without telling either end."""
_GROW_AFTER = 0.03
"""Seconds of waiting for busy connections, within a second, after which another one is opened."""


class Pool:
    """Reuses asyncpg connections; the store leaves no session state that would need a reset."""

    def __init__(
        self, size: int, connect: Callable[[], Awaitable[Any]], close_spare: Callable[[Any], None]
    ) -> None:
        self._slots = Slots(size)
        self._connect = connect
        self._close_spare = close_spare
        self._idle: dict[Any, asyncio.TimerHandle] = {}
        self._busy: dict[Any, bool] = {}
        """Whether each may be reused."""
        self._released = asyncio.Event()
        self._is_closed = False
        self._waited = 0.0
        self._counting_until = 0.0

    @property
    def size(self) -> int:
        """The number of connections."""
        return len(self._idle) + len(self._busy)

    async def acquire(self, timeout: float) -> Any:
        """Return a connection; if the server allows no more, wait for one of the pool's."""
        try:
            async with asyncio.timeout(timeout):
                connection = await self._acquire()
        except TimeoutError:
            if self._slots.is_reduced:
                raise ConnectionError(AT_LIMIT) from None
            raise
        self._busy[connection] = not self._is_closed
        return connection

    def release(self, connection: Any) -> None:
        """Take back a connection that is closed, or outside a transaction."""
        if self._busy.pop(connection) and not connection.is_closed():
            loop = asyncio.get_running_loop()
            self._idle[connection] = loop.call_later(SPARE_SECONDS, self._shrink, connection)
        else:
            connection.terminate()
        self._released.set()
        self._slots.release()

    def expire(self) -> None:
        """Close the idle connections now, and the busy ones at their release."""
        self._busy = dict.fromkeys(self._busy, False)
        while (connection := self._take_idle()) is not None:
            connection.terminate()

    async def close(self) -> None:
        """Wait for running work, and disconnect; a cancellation disconnects at once."""
        try:
            await self._slots.wait_until_unused()
            while (connection := self._take_idle()) is not None:
                await connection.close()
        finally:
            self._is_closed = True
            self.expire()
            for connection in self._busy:
                connection.terminate()

    async def _acquire(self) -> Any:
        while True:
            await self._slots.acquire()
            try:
                return self._take_idle() or await self._wait_briefly() or await self._connect()
            except BaseException as error:
                is_refused = too_many_connections(error)
                if not (is_refused and self._slots.withhold(has_idle_connection=bool(self._idle))):
                    self._slots.release()
                    raise

    async def _wait_briefly(self) -> Any:
        began = time.monotonic()
        if began > self._counting_until:
            self._waited = 0.0
            self._counting_until = began + 1
        with suppress(TimeoutError):
            async with asyncio.timeout(_GROW_AFTER - self._waited):
                while self._busy and not self._idle:
                    self._released.clear()
                    await self._released.wait()
        self._waited += time.monotonic() - began
        return self._take_idle()

    def _take_idle(self) -> Any:
        """Return the most recently used connection that is still open, or None."""
        while self._idle:
            connection, timer = self._idle.popitem()
            timer.cancel()
            if not connection.is_closed():
                return connection
        return None

    def _shrink(self, connection: Any) -> None:
        if self.size > 1:
            del self._idle[connection]
            self._close_spare(connection)
        else:
            loop = asyncio.get_running_loop()
            self._idle[connection] = loop.call_later(_LAST_SECONDS, connection.terminate)
