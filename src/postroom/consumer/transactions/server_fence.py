"""Keep a consumer's transactions on the server from which it has read its messages.

A pool or a proxy can hide a failover. Without this check, the next message of a key could commit on
a server that has lost the previous one.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable

from postroom._internal.cache import BoundedCache
from postroom.connections.handlers.commit_guard import CommitGuard
from postroom.connections.handlers.interrupts import connection_ids
from postroom.connections.transaction import JoinedTransaction
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.pause import ConsumerPause
from postroom.consumer.transactions.checks import (
    ReadFromReplicaError,
    can_read_inbox,
    counts_on_primary,
)
from postroom.consumer.transactions.lost_commits import LostCommits
from postroom.errors import StoreError, StoreUnavailable
from postroom.events.observers import Observers
from postroom.message import Entry, Message
from postroom.relay.server_watch import ServerWatch
from postroom.store.failover import (
    PAUSE_REASON,
    CommitsLostError,
    HandledOn,
    OtherServerError,
)
from postroom.store.outcome import Settled
from postroom.store.statement import Statement

_TRUST_SECONDS = 0.1
"""How long a check of a connection is valid; no failover behind a proxy is that fast."""
_OTHER_SERVER = (
    "`begin` and the store are connected to different servers, as in a failover; if this lasts, "
    "point both at the primary and restart the process"
)


class ServerFence(ServerWatch):
    """Refuses transactions on any other server, until `check` has accepted the new one."""

    def __init__(
        self, options: ConsumerOptions, observers: Observers, pause: ConsumerPause, worker: str
    ) -> None:
        super().__init__(options.store, observers, lease=options.lease, consumer=options.name)
        self.lost_commits = LostCommits(options, worker)
        self._checks = options.on_failover == "check" and options.broker is not None
        self.is_enforced = False
        self.has_replica_reads = False
        """Whether `begin` was seen to read from a replica until its transaction has written."""
        self.on_change: Callable[[], None] = lambda: None
        """Drops what the process has read from the previous server."""
        self._options = options
        self._pause = pause
        self._checking = asyncio.Lock()
        self._has_started = False
        self._can_read_inbox = False
        self._checked_at = BoundedCache[object, float]()
        """By server and connection; an evicted one is checked again."""

    async def start(self) -> None:
        """Learn the server before the first read of stored messages; later calls do nothing."""
        if self._has_started:
            return
        await self.check()
        self._can_read_inbox = await can_read_inbox(self._options)
        self._has_started = True

    async def check(self, *, max_age: float = math.inf) -> None:
        """Accept the store's current server."""
        async with self._checking:
            await super().check(max_age=max_age)

    async def store_server(self, *, max_age: float) -> str | None:
        """Return the store's server without accepting it; None if the store is not usable."""
        try:
            return await self._store.server(max_age=max_age)
        except StoreUnavailable:
            raise
        except StoreError:
            return None

    def note_committed(self, messages: Iterable[Message]) -> None:
        """Remember deliveries before they are acknowledged."""
        if self._checks and self.is_enforced and self.server is not None:
            self.lost_commits.note(messages)

    async def _must_pause(self, server: str) -> bool:
        if not self._checks:
            return self._options.on_failover == "pause"
        if self._pause.is_unreadable and self._options.mode == "broker":
            return False  # no worker would see the pause
        return self._has_lost_commits or await self.lost_commits.must_pause(server, self.server)

    async def _switch_to(self, server: str | None) -> None:
        if self._options.on_failover == "pause" or (self._checks and server is not None):
            # No transaction may pass on the new server before this process knows of the pause.
            reason = await self._pause.read()
            if reason is not None:
                raise StoreUnavailable(reason)
        if self.server is not None:
            self.on_change()
            self.lost_commits.forget()
        self.server = server

    def note_refusal(self, error: OtherServerError | CommitsLostError) -> None:
        """Make the next `check` open a new connection."""
        self._is_in_doubt = True
        self._checked_at = BoundedCache()
        if isinstance(error, CommitsLostError):
            self._has_lost_commits = True

    def _was_checked(self, connection: object, *, within: float) -> bool:
        return time.monotonic() - self._checked_at.get(connection, -math.inf) < within

    async def mark(
        self,
        joined: JoinedTransaction,
        mark: Statement,
        insert: Callable[[Statement], Awaitable[CommitGuard | None]],
    ) -> CommitGuard | None:
        """Insert an inbox row, in a form that saves `require` its statement if a check is due."""
        server = self.server
        if not self.is_enforced or server is None:
            return await insert(mark)
        connection = server, connection_ids(joined)
        # Early, so that the trust does not end while the statement runs.
        if self._was_checked(connection, within=_TRUST_SECONDS / 2):
            return await insert(mark)
        checked = self._store.mark_on_server(mark, server)
        guard = None if checked is None else await insert(checked)
        if guard is None:
            # Only the plain form tells a duplicate from another server, which `require` refuses.
            return await insert(mark)
        self._checked_at[connection] = time.monotonic()
        return guard

    async def require(self, joined: JoinedTransaction) -> None:
        """Raise unless the transaction may commit; handler threads call it too.

        Call it after a first statement, for which a proxy may have waited out a whole failover.
        """
        if not self.is_enforced or self.server is None:
            return
        connection = self.server, connection_ids(joined)
        if not self._was_checked(connection, within=_TRUST_SECONDS):
            await self.require_server(joined)
            self._checked_at[connection] = time.monotonic()
        pause = self._pause.current
        if pause is not None and pause.cause == "failover":
            # Storing a delivery would also put it ahead of the lost messages.
            raise StoreUnavailable(PAUSE_REASON)

    async def require_server(self, joined: JoinedTransaction) -> None:
        """Raise OtherServerError, which also discards the connection, on any other server.

        Raises ReadFromReplicaError if only the reads before a first write go to another server.
        """
        if self.server is None:
            return
        on_server = self._store.on_server(self.server)
        if await joined.run(on_server):
            return
        if await counts_on_primary(self._options, joined, on_server):
            self.has_replica_reads = True
            raise ReadFromReplicaError
        error = OtherServerError(_OTHER_SERVER)
        self.note_refusal(error)
        raise error

    def handled(self, entry: Entry) -> Settled:
        """Return the outcome of a stored message whose transaction has committed."""
        has_inbox_row = self._can_read_inbox and self._options.handlers.uses_inbox(entry.message)
        return Settled(entry, HandledOn(self.server, has_inbox_row))
