"""Notice that the store's server was replaced, and report it."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from functools import partial

from postroom._internal.clock import aligned
from postroom.errors import StoreError
from postroom.events import Warned
from postroom.events.observers import Observers
from postroom.store import Store
from postroom.store.failover import REPAIR, OtherServerError, describe_change
from postroom.store.reserved_ids import RELAYS


class ServerWatch:
    """Follows the identity of the server, if the store has one."""

    def __init__(
        self,
        store: Store,
        observers: Observers,
        *,
        lease: timedelta,
        consumer: str = RELAYS,
    ) -> None:
        self.server: str | None = None
        self._store = store
        self._observers = observers
        self._lease = lease.total_seconds()
        self._consumer = consumer
        self._is_in_doubt = False
        self._has_lost_commits = False

    async def run(self) -> None:
        """Check until cancelled: an old primary that stays up causes no error."""
        task = asyncio.current_task()
        while task is not None and not task.cancelling():
            with suppress(StoreError):  # the other loops report outages
                await self.check(max_age=self._lease)
            await asyncio.sleep(aligned(self._lease / 3))

    async def check(self, *, max_age: float) -> None:
        """Ask the store for its server; record and report a change."""
        server = await self._store.server(max_age=0 if self._is_in_doubt else max_age)
        self._is_in_doubt = False
        if server == self.server and not self._has_lost_commits:
            return
        previous = None
        if server is not None:
            pause = await self._must_pause(server)
            record = partial(self._store.record_server, self._consumer, server, pause=pause)
            try:
                previous = await record(previous=self.server)
                if previous is None and self.server is not None and self._has_lost_commits:
                    previous = await record(previous=server)  # it has restarted under a new name
            except OtherServerError:
                self._is_in_doubt = True
                raise
        if previous is not None or self._has_lost_commits:
            about = "relay" if self._consumer == RELAYS else f"consumer {self._consumer}"
            problem = describe_change(previous or "", server or "")
            self._observers.emit(Warned(about=about, problem=problem, cure=REPAIR))
        await self._switch_to(server)
        self._has_lost_commits = False

    async def _must_pause(self, server: str) -> bool:  # noqa: ARG002 - for consumers
        """Return whether a change to this server pauses the consumer."""
        return False

    async def _switch_to(self, server: str | None) -> None:
        self.server = server
