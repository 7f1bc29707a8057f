"""Follow an operator's pause of a consumer."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

from postroom._internal.tasks import task_group
from postroom._observers import Observers
from postroom.consumer.failures import warning
from postroom.consumer.options import ConsumerOptions
from postroom.errors import StoreError, StoreUnavailable
from postroom.relay.pauses import PauseState
from postroom.store import Pause, inbox_route

_FIX = "open its store, and let that role select from postroom_lane and postroom_schema"


class ConsumerPause(PauseState):
    """Updated by the inbox worker's lease renewals, or by polling while there is no such worker."""

    def __init__(self, options: ConsumerOptions, observers: Observers) -> None:
        super().__init__(inbox_route(options.name), observers)
        self._options = options
        self._unreadable = False
        self._reading = asyncio.Lock()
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
        return changed

    async def read(self) -> str | None:
        """Read the pause now; return the reason if the store is unavailable."""
        store = self._options.store
        try:
            async with self._reading:  # a slow, older result must not replace a newer one
                self.update(await store.pauses())
            self._unreadable = False
        except StoreUnavailable as error:
            return error.reason
        except StoreError as error:
            if self._options.mode != "broker":  # only that mode works without a readable store
                return error.reason
            self._warn(error.reason, _FIX)
        return None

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
        if not self._unreadable:
            self._unreadable = True
            problem = f"it cannot see an operator's pause or resume: {reason}"
            self._observers.emit(warning(self._options.name, problem, fix))
