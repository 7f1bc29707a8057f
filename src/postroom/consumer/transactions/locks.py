"""Limit and report the waits of a consumer's own statements for other transactions' locks."""

import asyncio
import math
import time
from collections.abc import Awaitable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any

from postroom import events
from postroom._internal.cache import BoundedCache
from postroom.consumer.concurrency import slot_count
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import LOCK_ADVICE, LOCKED
from postroom.consumer.transactions.executor import Interruptible, Transaction
from postroom.errors import HandlerTimeout
from postroom.events.observers import Observers
from postroom.message import Message

_LOCK_TIMEOUT = 2.0
_MIN_DELAY, _MAX_DELAY = 1.0, 10.0
_STALLED = 5.0
"""Seconds after which a running statement makes the process not ready."""


class LockTimeoutError(HandlerTimeout):
    """The write of an inbox row was interrupted; the handler has not run."""


@dataclass(slots=True, eq=False)
class _LimitedWrite:
    """The block in which an inbox row is written."""

    block: Interruptible
    message_id: str
    may_be_locked: bool
    started: float
    running: dict[object, float]
    is_exempt: bool = False

    async def __aenter__(self) -> None:
        await self.block.__aenter__()
        self.running[self] = self.started

    def __aexit__(self, *_: object) -> Coroutine[Any, Any, None]:
        del self.running[self]
        return self.block.__aexit__()


class LockWaits:
    """A frozen process keeps its inbox rows locked while the broker redelivers their messages."""

    def __init__(self, options: ConsumerOptions, observers: Observers) -> None:
        self._consumer = options.name
        self._observers = observers
        # With a single write lock, a wait for a slow handler is normal, and no key can go on.
        self.has_row_locks = options.store.name not in ("sqlite", "memory")
        self._since = BoundedCache[str, float]()
        """By message id: when its row was first found locked; an eviction resets its backoff."""
        self._contested = BoundedCache[str, None]()
        """Stored messages that a peer may still handle; an evicted one may wait without a limit."""
        self._running: dict[object, float] = {}
        """The start times of the consumer's own statements; handler threads change it too."""
        self._max_exempt = slot_count(options) // 2
        """How many writes may outlast the limit, so that a slow database still makes progress."""
        self.conflict_at = -math.inf
        """When the last failed attempt failed, if a lock was the cause."""
        self._timer_covers = -math.inf
        """Writes that start before this time share the last timer."""

    def limited(
        self, transaction: Transaction, message: Message, may_be_locked: bool
    ) -> AbstractAsyncContextManager[None]:
        """Return a block for the write of an inbox row; it raises LockTimeoutError."""
        if not self.has_row_locks:
            return nullcontext()
        block = transaction.interruptible()
        now = time.monotonic()
        if now >= self._timer_covers:
            window = _LOCK_TIMEOUT / 10
            self._timer_covers = now + window
            block.call_later(_LOCK_TIMEOUT + window, partial(self._interrupt, now + window))
        return _LimitedWrite(block, message.id, may_be_locked, now, self._running)

    def _interrupt(self, started_before: float) -> None:
        writes = [write for write in self._running.copy() if isinstance(write, _LimitedWrite)]
        exempt = sum(write.is_exempt for write in writes)
        for write in writes:
            if write.is_exempt or write.started >= started_before:
                continue
            is_likely_locked = write.may_be_locked or self.may_have_peer([write.message_id])
            if exempt < self._max_exempt and not is_likely_locked:
                write.is_exempt = True
                exempt += 1
            else:
                write.block.interrupt(LockTimeoutError(f"a message waits, because {LOCKED}"))

    def may_have_peer(self, message_ids: Iterable[str]) -> bool:
        """Return whether another process may be handling one of these stored messages."""
        return any(
            message_id in self._since or message_id in self._contested for message_id in message_ids
        )

    def note_contested(self, message_id: str) -> None:
        """Record that another process may still handle the stored message."""
        self._contested[message_id] = None

    def note_locked(self, message_id: str) -> timedelta:
        """Record that the message's row is locked; return the delay before its next try."""
        now = time.monotonic()
        since = self._since[message_id] = self._since.get(message_id, now)
        return timedelta(seconds=min(max(now - since, _MIN_DELAY), _MAX_DELAY))

    def was_locked(self, message_id: str) -> bool:
        """Return whether an earlier try found the message's row locked."""
        return message_id in self._since

    def postpone(self, message: Message) -> timedelta:
        """Like `note_locked`, but also report the lock, because no running attempt explains it."""
        delay = self.note_locked(message.id)
        seconds = delay.total_seconds() + _MAX_DELAY
        self._report(f"message {message.id} waits, because {LOCKED}", seconds, stalled=False)
        return delay

    async def track[T](self, write: Awaitable[T]) -> T:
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
                reason = (
                    f"has waited {waited:.0f} s for a lock to write to its inbox: {LOCK_ADVICE}"
                )
                reason += ", or an exhausted connection pool"
                self._report(reason, _STALLED, stalled=True)

    def _report(self, reason: str, seconds: float, *, stalled: bool) -> None:
        within = timedelta(seconds=seconds)
        self._observers.emit(
            events.LockWait(consumer=self._consumer, reason=reason, stalled=stalled, within=within)
        )
