"""Make the handler of a stored message wait for the rate limit."""

import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

from postroom.consumer.attempts.admission import NOT_ADMITTED, Admission, NotAdmittedError, Slot
from postroom.consumer.rate_limit import RateLimiter


@dataclass(slots=True, kw_only=True)
class StoredAdmission(Admission):
    """The permission of one runner of stored messages, which may also need a token."""

    slot: Slot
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
