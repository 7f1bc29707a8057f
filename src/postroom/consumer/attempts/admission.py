"""Decide whether a handler may start: a slot and a token first, and a last check just before it.

Invariant: no handler starts after a pause, a stop or the loss of its lane is known. A message may
wait for a turn, a connection or a lock after it was taken, so `Admission.start` checks again after
all waits. A refusal counts no attempt.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from postroom.consumer.rate_limit import RateLimiter
from postroom.consumer.result import Unavailable

NOT_ADMITTED = Unavailable("its handler may not start now")


class NotAdmittedError(Exception):
    """The handler has not run; the message goes back to where it waited."""

    def __init__(self) -> None:
        super().__init__(NOT_ADMITTED.reason)


@dataclass(slots=True)
class Slot:
    """One task's share of the consumer's concurrency; it can be freed early."""

    _slots: asyncio.Semaphore
    _is_held: bool = False

    async def acquire(self) -> None:
        """Wait for a free slot."""
        await self._slots.acquire()
        self._is_held = True

    def free(self) -> None:
        """Free the slot, if it is still held."""
        if self._is_held:
            self._is_held = False
            self._slots.release()


@dataclass(slots=True)
class RateToken:
    """One task's token of the rate limit, from its wait to the start of a handler."""

    _limiter: RateLimiter
    _acquire: Callable[[RateLimiter, bool], Awaitable[bool]]
    """Waits for a token; the flag is true if the task has already taken its message."""
    _is_held: bool = False
    _acquired_at: float = 0

    async def take(self, *, has_message: bool = False) -> bool:
        """Wait for the rate limit; return False if no handler can start any more."""
        self._is_held = await self._acquire(self._limiter, has_message)
        self._acquired_at = time.monotonic()
        return self._is_held

    async def require(self) -> None:
        """Take a token unless one is held; raise NotAdmittedError after a pause or a stop."""
        if not (self._is_held or await self.take(has_message=True)):
            raise NotAdmittedError

    def spend(self) -> bool:
        """Return whether a handler may start with the token now."""
        self._is_held = False
        return self._limiter.count_start(self._acquired_at)

    def give_back(self) -> None:
        """Pass the token on if its message did not run, as an expired one or a duplicate."""
        if self._is_held:
            self._is_held = False
            self._limiter.give_back()


@dataclass(slots=True)
class Admission:
    """The permission of a task to run a handler."""

    is_open: Callable[[], bool]
    """`InboxWorker._may_still_start` or `Runtime._may_start`; handler threads call it too."""
    slots: asyncio.Semaphore | None = None
    """The consumer's concurrency limit, of which the task holds one slot."""
    token: RateToken | None = None
    """Only stored messages have a rate limit."""
    stand_in: Callable[[], AbstractContextManager[None]] = nullcontext
    """Starts another task in place of this one, for the duration of the block."""

    def start(self) -> None:
        """Raise NotAdmittedError, unless the handler may start at this moment."""
        if not self.is_open():
            raise NotAdmittedError
        if self.token is not None and not self.token.spend():
            raise NotAdmittedError

    async def wait_without_slot(self, wait: Callable[[], Awaitable[None]]) -> None:
        """Let other messages use the slot and the token during the wait."""
        if self.token is not None:
            self.token.give_back()
        with self.stand_in():
            if self.slots is not None:
                self.slots.release()
            await wait()  # only a shutdown cancels it
            if self.slots is not None:
                await self.slots.acquire()
        if self.token is not None:
            await self.token.require()
