"""Decide whether a handler may start: a slot and a token first, and a last check just before it.

A message may wait for a turn, a connection or a lock in between. So what allowed it to start is
checked again after all waits, and a refusal counts no attempt.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import NamedTuple

from postroom.consumer.rate_limit import RateLimiter
from postroom.consumer.result import Unavailable
from postroom.lane import Lane

NOT_ADMITTED = Unavailable("its handler may not start now")


class NotAdmittedError(Exception):
    """The handler has not run; the message goes back to where it waited."""


class Claim(NamedTuple):
    """This process's right to call the handler of a stored message."""

    seq: int
    lane: Lane
    remaining: Callable[[], float]
    """Returns the seconds until another process may take the lane over."""
    is_forgotten: Callable[[], bool]
    """Returns whether the server from which the message was read has been replaced."""


@dataclass(slots=True)
class Admission:
    """The permission of a task to run a handler."""

    is_open: Callable[[], bool] = lambda: True
    """Whether the handler may still start; handler threads call it too."""
    slots: asyncio.Semaphore | None = None
    """The consumer's concurrency limit, of which the task holds one slot."""

    def require_open(self) -> None:
        """Raise NotAdmittedError after a pause or a stop."""
        if not self.is_open():
            raise NotAdmittedError(NOT_ADMITTED.reason)

    async def require_token(self) -> None:
        """Wait for the rate limit unless the task has an unused token; deliveries have no limit."""

    def start(self) -> None:
        """Raise NotAdmittedError, unless the handler may start at this moment."""
        self.require_open()

    async def wait_without_slot(self, wait: Callable[[], Awaitable[None]]) -> None:
        """Let other messages use the slot during the wait, which only a shutdown cancels."""
        if self.slots is None:
            await wait()
            return
        self.slots.release()
        await wait()
        await self.slots.acquire()


@dataclass(slots=True, kw_only=True)
class StoredAdmission(Admission):
    """The permission of one runner of stored messages, which may also need a token."""

    limiter: RateLimiter | None
    acquire_token: Callable[[RateLimiter, bool], Awaitable[bool]]
    """Waits for a token; the flag is true if the runner has already taken its message."""
    extra_runner: Callable[[], AbstractContextManager[None]]
    """Starts another runner for the duration of the block."""
    _has_token: bool = False
    _acquired_at: float = 0

    async def take_token(self, *, has_message: bool = False) -> bool:
        """Wait for the rate limit; return False if no handler can start any more."""
        if self.limiter is None:
            return True
        self._has_token = await self.acquire_token(self.limiter, has_message)
        self._acquired_at = time.monotonic()
        return self._has_token

    async def require_token(self) -> None:
        """Raise NotAdmittedError after a pause or a stop during the wait."""
        if not (self._has_token or await self.take_token(has_message=True)):
            raise NotAdmittedError(NOT_ADMITTED.reason)

    def return_token(self) -> None:
        """Pass the token on if its message did not run, as an expired one or a duplicate."""
        if self.limiter is not None and self._has_token:
            self._has_token = False
            self.limiter.give_back()

    def start(self) -> None:
        """Also spend the token."""
        self.require_open()
        self._has_token = False
        if self.limiter is not None and not self.limiter.count_start(self._acquired_at):
            raise NotAdmittedError(NOT_ADMITTED.reason)

    async def wait_without_slot(self, wait: Callable[[], Awaitable[None]]) -> None:
        """Also pass the token on, and take a new one afterwards."""
        self.return_token()
        with self.extra_runner():
            await Admission.wait_without_slot(self, wait)
        await self.require_token()
