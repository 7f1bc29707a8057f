"""Keep connections during a backlog: a commit also begins the next message's transaction.

That transaction has no snapshot and no lock until its first statement, but its `now()` is fixed. So
it serves only a message that was already free to start: `now()` never precedes the message's put,
its due time, or the commit of the previous message of its key.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from dataclasses import dataclass
from typing import Any, NamedTuple

_MAX_HOLD = 0.1
"""Seconds after which a connection goes back to its pool, and to the other clients of a pooler."""
_MAX_AGE = 0.1
"""Seconds by which a chained transaction's `now()` may precede its use."""
_IDLE = 0.01
"""An unused transaction is rolled back after one to two times this many seconds."""


class Backlog(NamedTuple):
    """The place of one message among those that wait."""

    ready_at: float
    """When this message became free to start, by `time.monotonic`."""
    waiting: Callable[[], int]
    """Returns how many other messages are free to start."""
    free_slot: Callable[[], None] = lambda: None
    """Lets one of them start, once this message's transaction has ended."""


NO_BACKLOG = Backlog(math.inf, lambda: 0)


@dataclass(slots=True)
class Checkout:
    """A connection that is taken from its pool."""

    source: object
    """Identifies the `begin` that took it."""
    pool: Any
    connection: Any
    transaction: Any
    acquired_at: float
    begun_at: float = -math.inf
    """When its chained BEGIN was sent."""
    is_idle: bool = False

    def has_valid_start(self, backlog: Backlog) -> bool:
        """Return whether the message may run with the chained transaction's `now()`."""
        return self.begun_at > max(backlog.ready_at, time.monotonic() - _MAX_AGE)


class KeptConnections:
    """The connections of one consumer between two messages."""

    def __init__(self, release: Callable[[Checkout], Coroutine[Any, Any, None]]) -> None:
        """`release` rolls back an unused transaction, and returns its connection to the pool."""
        self._release = release
        self.committing = 0
        """The running commits that begin another transaction."""
        self._kept: deque[Checkout] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._releases: set[asyncio.Task[None]] = set()

    def wants(self, checkout: Checkout, backlog: Backlog) -> bool:
        """Return whether a waiting message would use the connection right after this commit."""
        is_needed = backlog.waiting() > self.committing + len(self._kept)
        return is_needed and time.monotonic() < checkout.acquired_at + _MAX_HOLD

    def add(self, checkout: Checkout) -> None:
        """Keep a connection whose next transaction has begun."""
        checkout.is_idle = False
        self._kept.append(checkout)
        if self._timer is None:
            self._start_timer()

    def take(self) -> Checkout | None:
        """Return the connection that has waited longest."""
        return self._kept.popleft() if self._kept else None

    async def release_all(self) -> None:
        """Return all connections to their pool."""
        while self._kept:
            self._release_first()
        if self._releases:
            await asyncio.wait(self._releases)

    def _start_timer(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(_IDLE, self._release_idle, context=Context())

    def _release_idle(self) -> None:
        self._timer = None
        while self._kept and self._kept[0].is_idle:
            self._release_first()
        for checkout in self._kept:
            checkout.is_idle = True
        if self._kept:
            self._start_timer()

    def _release_first(self) -> None:
        release = asyncio.create_task(self._release(self._kept.popleft()))
        self._releases.add(release)
        release.add_done_callback(self._releases.discard)
