"""Detect the puts of all outboxes in one database with one query.

A put advances its outbox's sequence, and holds a lock on the table until its transaction ends. So
an outbox has something new to read when its sequence has moved, or when a writer that was open at
that time has ended. This needs no session state, and so it works behind a transaction pooler.

A lock on one of the sequences, as in `DROP SCHEMA`, delays the other outboxes for about two
seconds.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from datetime import timedelta

from postroom.errors import StoreError
from postroom.store.finding_work import WaitResult
from postroom.stores.passwords import Password
from postroom.stores.postgresql.database import Database, Patience
from postroom.stores.postgresql.names import Names, queries
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.wakeups import Wakeups

INTERVAL = 0.05
"""Seconds between two checks; twice that once no outbox has changed for `_QUIET` seconds."""
_QUIET = 2.0
_TIMEOUTS = Patience(statement=timedelta(seconds=1))
"""Short, because a lock on one outbox's sequence blocks the check for all of them."""
_PAUSE = 1.0
"""Seconds after a failed check in which the relays poll instead."""
_GONE = -1


class Watcher:
    """Checks the outboxes of one database, on its own connection, while any is registered."""

    def __init__(self, dsn: str, password: Password | None) -> None:
        sql = queries(Names(None, "postroom_"))
        self._database = Database(
            dsn, sql, size=1, timeouts=_TIMEOUTS, now=lambda: None, password=password
        )
        self._watches: set[Watch] = set()
        self._task: asyncio.Task[None] | None = None
        self._retry_at = self._changed_at = 0.0

    def add(self, watch: Watch) -> None:
        """Start checking this outbox, unless a check has just failed."""
        if time.monotonic() < self._retry_at:
            return
        self._watches.add(watch)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="watch outboxes")

    def __contains__(self, watch: Watch) -> bool:
        """Return whether this outbox is being checked."""
        return watch in self._watches

    async def remove(self, watch: Watch) -> None:
        """Stop checking this outbox; disconnect if it was the last."""
        self._watches.discard(watch)
        if not self._watches and self._task is not None:
            self._task.cancel()
            await asyncio.wait((self._task,))

    def restart(self) -> None:
        """Close the connection; each outbox then registers again."""
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        try:
            await self._database.open()
            while self._watches:
                await self._database.read(self._check)
                quiet = time.monotonic() - self._changed_at > _QUIET
                await asyncio.sleep(2 * INTERVAL if quiet else INTERVAL)
        except StoreError:  # the relays of the affected outboxes report it
            self._retry_at = time.monotonic() + _PAUSE
        finally:
            try:
                await self._database.close()
            finally:
                # Each registers again in its own transaction, which keeps out the one at fault.
                self._drop(*self._watches)

    async def _check(self, tx: Transaction) -> None:
        watches = list(self._watches)
        positions = await tx.value(
            "watch-positions",
            sequences=[one.sequence for one in watches],
            names=[one.name for one in watches],
        )
        active = []
        for watch, position in zip(watches, positions or (), strict=True):
            if position == _GONE:
                self._drop(watch)
            elif position != watch.position or watch.writers:
                active.append((watch, position))
        if not active:
            return
        self._changed_at = time.monotonic()
        tables = [watch.table for watch, _ in active]
        open_writers = dict(await tx.rows("watch-writers", tables=tables))
        for watch, position in active:
            writers = frozenset(open_writers.get(watch.table, ()))
            if position != watch.position or watch.writers - writers:
                watch.signal()
            # Writers that came later have put nothing yet, or the position would have moved.
            moved, watch.position = position != watch.position, position
            watch.writers = writers if moved else watch.writers & writers

    def _drop(self, *watches: Watch) -> None:
        for watch in watches:
            self._watches.discard(watch)
            watch.signal()


class Watch:
    """One outbox's registration with a `Watcher`."""

    def __init__(self, watcher: Watcher, database: Database) -> None:
        self._watcher = watcher
        self._database = database
        self.sequence = self.table = 0
        """Their OIDs."""
        self.name = ""
        """Of the sequence."""
        self.position: int | None = None
        self.writers = frozenset[str]()
        """The transactions that were writing to the table when the position last moved."""
        self._wakeups = Wakeups()

    @property
    def active(self) -> bool:
        """Whether every put is reported."""
        return self in self._watcher

    def signal(self) -> None:
        """Wake those who wait."""
        self._wakeups.wake_all()

    async def wait(self, sleep: Callable[[], Awaitable[None]]) -> WaitResult:
        """Return when there was a put since this task's last call, or `sleep` ends."""
        with self._wakeups.waiting(sleep) as waiter:
            if not (waiter.is_done or self.active):
                await self._register()
            await waiter.wait()
        return WaitResult.COMMIT

    async def close(self) -> None:
        """Unregister, and end every wait."""
        await self._watcher.remove(self)
        self.signal()

    async def _register(self) -> None:
        ((self.sequence, self.table, self.name, _),) = await self._database.read(
            lambda tx: tx.rows("watch-objects")
        )
        self.position = None
        self._watcher.add(self)
