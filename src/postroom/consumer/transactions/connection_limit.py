"""Share the connections that `begin` has, if the database refuses it more.

Pausing instead would stop the transactions that have one, and after each pause the consumer would
meet the limit again.
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable

_RETRY_SECONDS = 2.0
"""How long after a refusal transactions queue, before they try for more connections."""
_MAX_WAIT_SECONDS = 30.0


class RefusedBeforeHandlerError(Exception):
    """A connection limit has failed a transaction that has done nothing yet."""

    def __init__(self, error: Exception) -> None:
        super().__init__()
        self.error = error


class ConnectionQueue:
    """The transactions of one consumer that wait for another to end."""

    def __init__(self, on_first_wait: Callable[[Exception], None]) -> None:
        self._on_first_wait = on_first_wait
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._running = 0
        self._ended = 0
        self._queue_until = 0.0

    async def run[T](self, transaction: Callable[[], Awaitable[T]]) -> T:
        """Run the transaction; raise its refusal if there is no connection to wait for."""
        began = time.monotonic()
        if self._waiting and began < self._queue_until:
            await self._wait()
        while True:
            ended = self._ended
            refusal = None
            self._running += 1
            try:
                return await transaction()
            except RefusedBeforeHandlerError as refused:
                refusal = refused.error
            finally:
                self._running -= 1
                if refusal is None:
                    self._ended += 1
                    self._wake_next()
            has_connections = self._running or self._ended != ended
            if not has_connections or time.monotonic() - began > _MAX_WAIT_SECONDS:
                self._wake_next()
                raise refusal
            if not self._queue_until:
                self._on_first_wait(refusal)
            self._queue_until = time.monotonic() + _RETRY_SECONDS
            if self._running:
                await self._wait()

    async def _wait(self) -> None:
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        try:
            await asyncio.wait([turn], timeout=_RETRY_SECONDS)
        finally:
            if not turn.done():
                self._waiting.remove(turn)

    def _wake_next(self) -> None:
        if self._waiting:
            self._waiting.popleft().set_result(None)
