"""The iterator of a subscription whose broker delivers into a local prefetch buffer."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Coroutine
from typing import Any, Self

from postroom.errors import BrokerUnavailable


class BufferedSubscription[D](ABC):
    """Iterates over deliveries until it is closed. Raises BrokerUnavailable after `fail`.

    A driver fills `_ready` and sets `_changed`. Flow control and redelivery are its own.
    """

    def __init__(self) -> None:
        self.closed = False
        self.is_counted = False
        """Whether its deliveries may count towards a limit, also those that are on their way."""
        self._ready: list[D] = []
        self._in_flight: set[D] = set()
        self._changed = asyncio.Event()
        self._failure: str | None = None
        self._moves: set[asyncio.Task[None]] = set()
        """Tasks that delay or dead-letter a message instead of delivering it."""

    @property
    def unacknowledged(self) -> int:
        """The number of deliveries that are in flight or prefetched."""
        return len(self._in_flight) + len(self._ready)

    def __aiter__(self) -> Self:
        """Return itself."""
        return self

    async def __anext__(self) -> D:
        """Wait for the next message."""
        while True:
            if self._failure is not None:
                raise BrokerUnavailable(self._failure)
            if self.closed:
                raise StopAsyncIteration
            if (delivery := self._next()) is not None:
                return delivery
            self._changed.clear()
            await self._changed.wait()

    def fail(self, reason: str) -> None:
        """Make iteration raise BrokerUnavailable from now on."""
        self._failure = self._failure or reason
        self._changed.set()

    def track(self, delivery: D) -> None:
        """Count a delivery as in flight."""
        self._in_flight.add(delivery)

    def untrack(self, delivery: D) -> None:
        """Stop counting a delivery as in flight."""
        self._in_flight.discard(delivery)

    @abstractmethod
    def _next(self) -> D | None:
        """Take the next delivery from `_ready`, or return None to wait for `_changed`."""

    def _spawn(self, tasks: set[asyncio.Task[None]], work: Coroutine[Any, Any, None]) -> None:
        """Run the work as a member of `tasks`; BrokerUnavailable fails the subscription."""
        task = asyncio.ensure_future(work)
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        task.add_done_callback(self._task_done)

    def _task_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and isinstance(error := task.exception(), BrokerUnavailable):
            self.fail(error.reason)

    async def _wait_for_moves(self, timeout: float) -> None:
        if self._moves:
            await asyncio.wait(self._moves, timeout=timeout)
