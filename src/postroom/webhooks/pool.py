"""Keep idle connections for the next request to the same origin."""

import asyncio
import time
from collections import deque
from collections.abc import Hashable
from typing import NamedTuple

from postroom.webhooks.connection import Connection

_IDLE_SECONDS = 4.0
"""Many servers close an idle connection after five seconds."""
_MAX_AGE_SECONDS = 60.0
"""A busy endpoint must notice a change of its DNS record too."""
_MAX_IDLE = 200


class _Idle(NamedTuple):
    origin: Hashable
    connection: Connection
    expires_at: float


class Pool:
    """The idle connections of one event loop; they close when they expire or the loop ends."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._idle: deque[_Idle] = deque()
        self._expiry: asyncio.Task[None] | None = None

    def take(self, origin: Hashable) -> Connection | None:
        """Remove and return the origin's most recently used connection."""
        for idle in reversed(self._idle):
            if idle.origin == origin and idle.connection.is_reusable:
                self._idle.remove(idle)
                return idle.connection
        return None

    def release(self, origin: Hashable, connection: Connection) -> None:
        """Keep the connection if it can carry another request, or else close it."""
        now = time.monotonic()
        if not connection.is_reusable or now - connection.opened_at >= _MAX_AGE_SECONDS:
            connection.close()
            return
        self._idle.append(_Idle(origin, connection, now + _IDLE_SECONDS))
        if len(self._idle) > _MAX_IDLE:
            self._idle.popleft().connection.close()
        if self._expiry is None or self._expiry.done():
            self._expiry = asyncio.create_task(self._expire(), name="postroom-webhook-pool")

    async def _expire(self) -> None:
        try:
            while self._idle:
                if (remaining := self._idle[0].expires_at - time.monotonic()) > 0:
                    await asyncio.sleep(remaining)
                else:
                    self._idle.popleft().connection.close()
        finally:
            while self._idle:
                self._idle.popleft().connection.close()
