"""Decide whether a new server may lack commits whose deliveries were acknowledged.

A standby has a prefix of the primary's commits. So a worker that finds its last ids has lost
nothing, and neither has one whose clean stop was replicated. Each worker confirms its check in its
heartbeat, and no worker continues before all have.
"""

import time
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from datetime import timedelta

from postroom.consumer.options import ConsumerOptions
from postroom.errors import StoreError, StoreUnavailable
from postroom.message import Message
from postroom.store import Query, inbox_route
from postroom.store.failover import PAUSE_ACTOR, PAUSE_REASON

_KEPT_IDS = 500
"""Concurrent transactions report their commits in any order, so one id is not enough."""
_PATIENCE_LEASES = 2
"""A live worker notices a failover within this time."""
_CLOCK_MARGIN = timedelta(minutes=1)


class LostCommits:
    """The check of one worker."""

    def __init__(self, options: ConsumerOptions, worker: str) -> None:
        self._options = options
        self._store = options.store
        self._worker = worker
        self._last = deque[tuple[str, float]](maxlen=_KEPT_IDS)
        """The last ids that were handled or stored, each with its time."""
        self._deadline = 0.0
        self.checked_server: str | None = None
        """The new server on which it has found its ids."""

    def note(self, messages: Iterable[Message]) -> None:
        """Remember deliveries that have an inbox row or are stored."""
        handlers, now = self._options.handlers, time.monotonic()
        for message in messages:
            if not handlers.skips_inbox or handlers.uses_inbox(message):
                self._last.append((message.id, now))

    async def must_pause(self, server: str, previous: str | None) -> bool:
        """Return whether a change must pause; raises StoreUnavailable while peers are checking."""
        name = self._options.name
        records = await self._store.server_records(consumer=name)
        is_recorded = any(record.server == server for record in records)
        if previous is None and (is_recorded or not records):
            return False  # an ordinary start
        try:
            if self.checked_server != server and await self._lacks_ids():
                if is_recorded:  # by peers to which this worker was unknown
                    await self._store.pause(
                        inbox_route(name), actor=PAUSE_ACTOR, reason=PAUSE_REASON, cause="failover"
                    )
                return True
            if self.checked_server != server:
                self.checked_server = server
                patience = _PATIENCE_LEASES * self._options.lease.total_seconds()
                self._deadline = time.monotonic() + patience
            peers = () if is_recorded else await self._unchecked_peers(server)
        except StoreUnavailable:
            raise
        except StoreError:  # a missing grant; the mode `broker` needs none
            return self._options.mode != "broker"
        if peers and time.monotonic() < self._deadline:
            raise StoreUnavailable(f"it waits for {peers[0]} to look for lost commits")
        return bool(peers)

    def forget(self) -> None:
        """Drop the ids of the previous server."""
        self._last.clear()

    async def _lacks_ids(self) -> bool:
        store, name = self._store, self._options.name
        last = list(self._last)
        with suppress(StoreError):
            cutoffs = (await store.pruned()).inbox_before
            if cutoff := max(filter(None, map(cutoffs.get, (name, ""))), default=None):
                oldest = (
                    time.monotonic() - (await store.now() - cutoff - _CLOCK_MARGIN).total_seconds()
                )
                last = [(message_id, at) for message_id, at in last if at > oldest]
        if not (ids := {message_id for message_id, _ in last}):
            return False
        # In this order, because a stored message is deleted after its inbox row is written.
        stored = await store.find(Query(route=inbox_route(name), ids=list(ids)), limit=len(ids))
        ids -= {row.message.id for row in stored}
        return bool(ids and await store.unmarked(name, list(ids)))

    async def _unchecked_peers(self, server: str) -> list[str]:
        """Leave out a worker that was lost before a commit which this server has."""
        now = await self._store.now()
        age = time.monotonic() - self._last[-1][1] if self._last else None
        return [
            peer.name
            for peer in await self._store.workers()
            if peer.consumer == self._options.name and peer.name != self._worker
            if peer.state != "stopped" and peer.checked_server != server
            if age is None or (now - peer.seen_at).total_seconds() - peer.valid_seconds < age
        ]
