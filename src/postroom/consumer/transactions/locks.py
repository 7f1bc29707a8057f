"""Limit and report the waits of a consumer's own statements for other transactions' locks."""

import asyncio
import threading
import time
from collections.abc import Awaitable
from datetime import timedelta
from typing import TypeVar

from postroom import events
from postroom._internal.cache import BoundedCache
from postroom._internal.observers import Observers
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.transactions.threads import Timeout
from postroom.errors import HandlerTimeout
from postroom.message import Message
from postroom.store import driver_of

T = TypeVar("T")

_LOCK_TIMEOUT = 2.0
_MIN_DELAY, _MAX_DELAY = 1.0, 10.0
_STALLED = 5.0
"""Seconds after which a running statement makes the process not ready."""
_FIX = "look for a frozen process or a transaction that stays open"
LOCKED = f"another transaction has locked its inbox row: {_FIX}"


class LockTimeoutError(HandlerTimeout):
    """The write of an inbox row was interrupted; the handler has not run."""


class _LockTimeout(Timeout):
    def error(self) -> HandlerTimeout:
        return LockTimeoutError(f"a message waits, because {LOCKED}")


class LockWaits:
    """A frozen process keeps its inbox rows locked while the broker redelivers their messages."""

    def __init__(self, options: ConsumerOptions, observers: Observers) -> None:
        self._consumer = options.name
        self._observers = observers
        # With a single write lock, a wait for a slow handler is normal, and no key can go on.
        self.has_row_locks = driver_of(options.store) not in ("sqlite", "memory")
        self._since = BoundedCache[str, float]()
        """By message id: when its row was first found locked."""
        self.contested = BoundedCache[str, None]()
        """The ids of stored messages that another process may still handle."""
        self._running: dict[object, float] = {}
        """The start times of the consumer's own statements; handler threads change it too."""
        self.unlimited_waits = threading.Semaphore(options.concurrency // 2)
        """A first delivery's row can be locked too, so only half the slots may skip the limit."""

    def is_likely_locked(self, message: Message, *, suspect: bool) -> bool:
        """Return whether its write always needs the limit, which costs a timer."""
        return suspect or message.id in self._since or message.id in self.contested

    def limit(self) -> Timeout:
        """Return how long the write of an inbox row may wait for a lock."""
        return _LockTimeout("", _LOCK_TIMEOUT)

    def postpone(self, message: Message) -> timedelta:
        """Report that the message's row is locked; return the delay before its next try."""
        now = time.monotonic()
        since = self._since[message.id] = self._since.get(message.id, now)
        delay = min(max(now - since, _MIN_DELAY), _MAX_DELAY)
        self._report(
            f"message {message.id} waits, because {LOCKED}", delay + _MAX_DELAY, stalled=False
        )
        return timedelta(seconds=delay)

    async def track(self, write: Awaitable[T]) -> T:
        """Await the write; `watch` reports it if it takes too long."""
        self._running[write] = time.monotonic()
        try:
            return await write
        finally:
            del self._running[write]

    async def watch(self) -> None:
        """Report statements that do not return, until cancelled."""
        while self.has_row_locks:
            await asyncio.sleep(_STALLED / 2)
            now = time.monotonic()
            waited = now - min(self._running.copy().values(), default=now)
            if waited > _STALLED:
                reason = f"has waited {waited:.0f} s for a lock to write to its inbox: {_FIX}"
                self._report(reason, _STALLED, stalled=True)

    def _report(self, reason: str, seconds: float, *, stalled: bool) -> None:
        within = timedelta(seconds=seconds)
        self._observers.emit(
            events.LockWait(consumer=self._consumer, reason=reason, stalled=stalled, within=within)
        )
