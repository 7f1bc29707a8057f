"""A broker that hands out messages and takes no time, so that the consumer alone is measured."""

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from datetime import timedelta

from postroom.broker import Delivery
from postroom.message import Message


class PreloadedBroker:
    """Hands out these messages, and knows how long it took until all were acknowledged."""

    def __init__(self, messages: Sequence[Message]) -> None:
        """Hand them out once, in this order."""
        self._messages = messages
        self._left = len(messages)
        self._began = self._ended = 0.0
        self.done = asyncio.Event()
        """Whether all are acknowledged."""

    @property
    def rate(self) -> float:
        """Messages a second, from the first delivery to the last acknowledgement."""
        return len(self._messages) / (self._ended - self._began)

    @asynccontextmanager
    async def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        """Hand them out, so many ahead of the acknowledgements."""
        del topics, group
        yield self._deliveries(asyncio.Semaphore(prefetch))

    async def _deliveries(self, room: asyncio.Semaphore) -> AsyncIterator[Delivery]:
        self._began = time.perf_counter()
        for message in self._messages:
            await room.acquire()
            yield _Delivery(message, self, room)
        await self.done.wait()

    def acknowledged(self) -> None:
        """Count one more."""
        self._left -= 1
        if not self._left:
            self._ended = time.perf_counter()
            self.done.set()


class _Delivery:
    attempt = 1
    redelivered = False
    native_id = None

    def __init__(self, message: Message, broker: PreloadedBroker, room: asyncio.Semaphore) -> None:
        self.message = message
        self._broker = broker
        self._room = room

    async def ack(self) -> None:
        self._room.release()
        self._broker.acknowledged()

    async def retry(self, delay: timedelta, reason: str) -> None:
        raise AssertionError(f"a handler of the measurement failed: {reason}, again in {delay}")

    async def release(self) -> None:
        raise AssertionError("the database of the measurement is away")

    async def reject(self, reason: str) -> None:
        raise AssertionError(f"a message of the measurement was given up: {reason}")
