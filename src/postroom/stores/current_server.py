"""Track which server a store's new connections reach."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable


class CurrentServer:
    """The newest connection decides: a name moves to the new primary, and open connections stay."""

    def __init__(self) -> None:
        self.identity: str | None = None
        self.is_supported = True
        """False once the server has refused to identify itself."""
        self.seen_at = -math.inf
        self._checked_at = -math.inf
        self._checking = asyncio.Lock()

    def update(self, identity: str | None) -> bool:
        """Take a new connection's identity, or None for a replica; return whether it changed."""
        self._checked_at = time.monotonic()
        if identity is None:
            return False
        has_changed = self.identity not in {None, identity}
        self.identity = identity
        self.seen_at = self._checked_at
        return has_changed

    async def get(self, max_age: float, connect: Callable[[], Awaitable[None]]) -> str | None:
        """Return the identity; `connect` opens and closes a connection, which calls `update`."""
        oldest = time.monotonic() - max_age
        if self.is_supported and self._checked_at <= oldest:
            async with self._checking:
                # The outboxes of a shared pool need only one connection for all.
                if self._checked_at <= oldest:
                    await connect()
        return self.identity
