"""Decide whether a handler may start: a slot and a token first, and a last check just before it.

A message may wait for a turn, a connection or a lock in between. So what allowed it to start is
checked again after all waits, and a refusal counts no attempt.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple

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


class Slot:
    """One task's share of the consumer's concurrency; it can be freed before its block ends."""

    __slots__ = ("_is_held", "_slots")

    def __init__(self, slots: asyncio.Semaphore) -> None:
        self._slots = slots
        self._is_held = False

    async def __aenter__(self) -> None:
        """Wait for a free slot."""
        await self._slots.acquire()
        self._is_held = True

    async def __aexit__(self, *_: object) -> None:
        """Free the slot."""
        self.free()

    def free(self) -> None:
        """Free the slot, if it is still held."""
        if self._is_held:
            self._is_held = False
            self._slots.release()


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
