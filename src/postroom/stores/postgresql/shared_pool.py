"""Share one connection pool among the outboxes in the schemas of one database.

A relay for one outbox uses up to five connections and about ten statements a second while idle,
which is too much for 100 schemas. The shared pool has no prepared statements. Each outbox keeps its
own relay, so that a failure stays in one outbox.

Each outbox uses at most two of the pool's connections. One more connection checks all outboxes for
new messages every 50 ms, which also works behind a transaction pooler. So a message waits up to 50
ms longer than with a single outbox, or 100 ms if all outboxes were idle. While an outbox is idle,
`move`, `postroom retry` and `held release` take effect within `relay.idle_poll`. Relays rebalance
lanes every `relay.renewal`, not every `relay.share`.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, nullcontext
from typing import Any

from postroom.errors import StoreUnavailable
from postroom.stores.passwords import Password
from postroom.stores.postgresql.connector import Connector
from postroom.stores.postgresql.database import Database, Patience, Procedure
from postroom.stores.postgresql.pool import Pool
from postroom.stores.postgresql.watcher import Watcher

POOL_SIZE = 16
"""The connections of a shared pool."""
SHARE_SIZE = 2
"""How many of them one outbox may use at once."""


class SharedPool(Database):
    """One pool for the stores of several outboxes; it is open while any of them is."""

    def __init__(
        self, dsn: str, *, size: int, timeouts: Patience, password: Password | None
    ) -> None:
        super().__init__(dsn, {}, size=size, timeouts=timeouts, now=lambda: None, password=password)
        self.watcher = Watcher(dsn, password)
        self.on_lost = self._tell_users
        self.on_new_server = self._leave_previous_server
        self._free = asyncio.Semaphore(size)
        self._users: set[Database] = set()
        self._opening: asyncio.Task[None] | None = None

    async def join(self, user: Database) -> tuple[Pool | None, Connector]:
        """Open the pool for this user; those who join together share one attempt to connect."""
        if not self._users:
            self._free = asyncio.Semaphore(self._size)  # the event loop may be a new one
        self._users.add(user)
        try:
            if self._opening is None or self._opening.done():
                self._opening = asyncio.create_task(self.open())
            await asyncio.shield(self._opening)
        except BaseException:
            await self.leave(user)
            raise
        return self._pool, self._connector

    async def leave(self, user: Database) -> None:
        """Close the pool if this was its last user."""
        self._users.discard(user)
        if not self._users and (opening := self._opening) is not None:
            self._opening = None
            opening.cancel()
            await asyncio.gather(opening, return_exceptions=True)
            if not self._users:
                await self.close()

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait for a free connection for longer than the pool itself would."""
        free = self._free
        try:
            async with asyncio.timeout(2 * self.timeouts.statement.total_seconds()):
                await free.acquire()
        except TimeoutError as error:
            raise StoreUnavailable(
                f"{self.location}: all {self._size} shared connections stay busy; check the "
                "server's load, and look for locks on the tables of several outboxes"
            ) from error
        try:
            yield
        finally:
            free.release()

    def _leave_previous_server(self) -> None:
        self.watcher.restart()
        self._tell_users()

    def _tell_users(self) -> None:
        for user in self._users:
            user.on_lost()


class PoolShare(Database):
    """At most `size` connections of a shared pool, so that one outbox cannot take them all."""

    def __init__(
        self,
        shared: SharedPool,
        dsn: str,
        sql: Mapping[str, str],
        *,
        size: int,
        now: Callable[[], int | None],
    ) -> None:
        super().__init__(dsn, sql, size=size, timeouts=shared.timeouts, now=now)
        self._shared = shared
        self.stalled_sessions = shared.stalled_sessions  # one check covers the whole database
        self._slots, self._slow = asyncio.Semaphore(size), asyncio.Lock()

    async def open(self) -> None:
        """Join the pool; idempotent."""
        if self._pool is None:
            self.checked = False
            # The event loop may be a new one.
            self._slots, self._slow = asyncio.Semaphore(self._size), asyncio.Lock()
            self._pool, self._connector = await self._shared.join(self)

    async def close(self) -> None:
        """Leave the pool; idempotent."""
        if self._pool is not None:
            self._pool = None
            await self._shared.leave(self)

    async def connect(self) -> Any:
        """Return a connection outside the pool."""
        return await self._shared.connect()

    async def server(self, max_age: float) -> str | None:
        """Return the identity of the shared pool's server."""
        self.require_open()
        return await self._shared.server(max_age)

    async def _run[T](self, begin: str, procedure: Procedure[T], *, slow: bool) -> T:
        # Slow statements take turns, so that one connection remains for the relay.
        async with self._slow if slow else nullcontext():
            return await super()._run(begin, procedure, slow=slow)

    async def _prepared(self, connection: Any, seconds: float) -> None:
        """Keep no statements: each connection would hold those of every outbox."""

    @asynccontextmanager
    async def _acquire(self, pool: Pool) -> AsyncIterator[Any]:
        async with self._slots, self._shared.turn(), super()._acquire(pool) as connection:
            yield connection
