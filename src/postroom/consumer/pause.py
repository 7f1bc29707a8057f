"""Follow an operator's pause of a consumer."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

from postroom._internal.tasks import task_group
from postroom.consumer.derived import deliveries_pass_stored
from postroom.consumer.failures import warning
from postroom.consumer.options import ConsumerOptions
from postroom.errors import StoreError, StoreUnavailable
from postroom.events.observers import Observers
from postroom.message import State
from postroom.relay.pauses import PauseState
from postroom.store import Pause, Query, inbox_route

_FIX = "open its store, and let that role select from postroom_pause and postroom_schema"


class ConsumerPause(PauseState):
    """Updated by the inbox worker's lease renewals, or by polling while there is no such worker."""

    def __init__(self, options: ConsumerOptions, observers: Observers) -> None:
        super().__init__(inbox_route(options.name), observers)
        self._options = options
        self.is_unreadable = False
        self._reading = asyncio.Lock()
        self._awaits_repair = False
        self.paused = asyncio.Event()
        self.resumed = asyncio.Event()
        self.resumed.set()

    def update(self, pauses: Iterable[Pause]) -> bool:
        """Also set one of `paused` and `resumed`."""
        changed = super().update(pauses)
        if self.current is None:
            self.resumed.set()
            self.paused.clear()
        else:
            self.paused.set()
            self.resumed.clear()
            self._awaits_repair |= self.current.cause == "failover"
        return changed

    async def read(self) -> str | None:
        """Read the pause now; return the reason if the store is unavailable."""
        store = self._options.store
        try:
            async with self._reading:  # a slow, older result must not replace a newer one
                self.update(await store.pauses())
            self.is_unreadable = False
        except StoreUnavailable as error:
            return error.reason
        except StoreError as error:
            if self._options.mode != "broker":  # only that mode works without a readable store
                return error.reason
            self._warn(error.reason, _FIX)
        return None

    async def until_repaired(self) -> None:
        """After a failover's pause, keep deliveries from overtaking the repaired messages."""
        options = self._options
        query = Query(route=inbox_route(options.name), states=[State.READY])
        while self._awaits_repair and deliveries_pass_stored(options):
            try:
                self._awaits_repair = bool(await options.store.find(query, limit=1))
            except StoreError as error:
                self._awaits_repair = isinstance(error, StoreUnavailable)
            if self._awaits_repair:
                await asyncio.sleep(options.poll.total_seconds())

    @asynccontextmanager
    async def polling(self) -> AsyncIterator[None]:
        """Read the pause periodically during the block."""
        async with task_group() as group:
            polling = group.create_task(self._poll())
            yield
            polling.cancel()

    async def _poll(self) -> None:
        task = asyncio.current_task()
        while task and not task.cancelling():  # a driver may swallow a cancellation
            await asyncio.sleep(self._options.lease.total_seconds() / 5)
            reason = await self.read()
            if reason is not None:
                self._warn(reason, "it tries again by itself")

    def _warn(self, reason: str, fix: str) -> None:
        if not self.is_unreadable:
            self.is_unreadable = True
            problem = f"it cannot see an operator's pause or resume: {reason}"
            self._observers.emit(warning(self._options.name, problem, fix))
