"""The database is away: one loop asks for it, and all the others wait for the answer."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from postroom.errors import StoreUnavailable
from postroom.events import StoreBack, StoreLost
from postroom.observers import Observers
from postroom.relay.outage import Outage

T = TypeVar("T")


class Absence:
    """Keeps the loops of a relay from a database that is away.

    The pause grows with each question that was in vain, however many loops there are.
    """

    def __init__(
        self, relay: str, ask: Callable[[], Awaitable[None]], outage: Outage, observers: Observers
    ) -> None:
        """Ask by `ask`, which raises StoreUnavailable; it has to write.

        A locked database can still be read.
        """
        self._relay = relay
        self._ask = ask
        self._observers = observers
        self._outage = outage
        self._asking = asyncio.Lock()
        self._questions = 0

    async def guard(self, work: Callable[[], Awaitable[T]], stop: asyncio.Event) -> T | None:
        """Do the work; None if the database is away, and while it is, after the next question.

        Once `stop` is set the work is tried all the same, for there will be no other time.
        """
        if self._outage.active and not stop.is_set():
            await self._answer(stop)
            return None
        questions = self._questions
        try:
            return await work()
        except StoreUnavailable as error:
            # Others may have met the same outage before, and even seen its end.
            if not self._outage.active and self._questions == questions:
                self._lose(error)
            return None

    def passed(self) -> None:
        """Note that messages could be worked on: the next outage begins with a short pause."""
        self._outage.confirmed()

    async def _answer(self, stop: asyncio.Event) -> None:
        """Wait for the next answer; whoever comes first asks, after the pause."""
        questions = self._questions
        async with self._asking:
            if self._questions != questions or not self._outage.active:
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(max(self._outage.next_in, 0)):
                    await stop.wait()
            if stop.is_set():
                return
            self._questions += 1
            try:
                await self._ask()
            except StoreUnavailable as error:
                self._lose(error)
            else:
                self._outage.answer()
                self._observers.emit(StoreBack(relay=self._relay))

    def _lose(self, error: StoreUnavailable) -> None:
        delay = self._outage.fail(at_once=False)
        self._observers.emit(StoreLost(relay=self._relay, error=error.reason, delay=delay))
