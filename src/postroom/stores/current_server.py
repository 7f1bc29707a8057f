"""Track which server a store's new connections reach."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable

_RETRY_SECONDS = (0, 0, 10, 30, 60, 300)


class CurrentServer:
    """The newest connection decides: a name moves to the new primary, and open connections stay."""

    def __init__(self) -> None:
        self.identity: str | None = None
        self.failures = 0
        """How often in a row the server has refused to identify itself."""
        self._retry_at = -math.inf
        self.seen_at = -math.inf
        self._checked_at = -math.inf
        self._checking = asyncio.Lock()

    @property
    def is_suspended(self) -> bool:
        """Whether it is too early to ask a server again that has refused."""
        return time.monotonic() < self._retry_at

    def suspend(self) -> None:
        """Go on without an identity. Each further try is an error in the server's log."""
        delay = _RETRY_SECONDS[min(self.failures, len(_RETRY_SECONDS) - 1)]
        self.failures += 1
        self._checked_at = time.monotonic()
        self._retry_at = self._checked_at + delay

    def update(self, identity: str | None) -> bool:
        """Take a new connection's identity, or None for a replica; return whether it changed."""
        self._checked_at = time.monotonic()
        if identity is None:
            return False
        self.failures = 0
        self._retry_at = -math.inf
        has_changed = self.identity not in {None, identity}
        self.identity = identity
        self.seen_at = self._checked_at
        return has_changed

    async def get(self, max_age: float, connect: Callable[[], Awaitable[None]]) -> str | None:
        """Return the identity; `connect` opens and closes a connection, which calls `update`."""
        oldest = time.monotonic() - max_age
        if not self.is_suspended and self._checked_at <= oldest:
            async with self._checking:
                # The outboxes of a shared pool need only one connection for all.
                if self._checked_at <= oldest:
                    await connect()
        return None if self.failures else self.identity
