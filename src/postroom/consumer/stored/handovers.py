"""Let a long attempt hold only its key, so that its lane can move to another process.

Invariant: a message that was handed over starts nowhere else while its worker lives. Its row waits
like a retry: the lane's owner holds the later rows of its key.
The worker moves the due time ahead, as it renews a lease, and settles the row itself.

The row's error names the worker, and fences its commit and its settle in place of the lane's epoch.
A record in another table would need all processes to read it, and a rollback could start one that
does not. A row that becomes due waits once more, for a third of the lease, so that a stall of the
database repeats no call.

At SIGTERM, a worker hands its long calls over within two seconds, and a peer takes over the other
keys and the messages without a key within five more. A worker whose long handler has `inbox=False`
keeps its broker subscription until the handler ends, because nothing else would keep another worker
from running the same delivery.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import cast

from postroom._internal.cache import BoundedCache
from postroom._internal.logs import get_logger
from postroom._internal.printable import printable
from postroom._internal.tasks import to_its_end
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.stored.outcomes import HANDLED
from postroom.consumer.stored.read_ahead import ReadAhead, Row
from postroom.errors import StoreError
from postroom.message import Entry, State, is_sensitive
from postroom.relay.leases import LaneLeases
from postroom.store import Query, inbox_route
from postroom.store.lane import Lane
from postroom.store.outcome import Outcome, Retry, Settled
from postroom.store.waits import running_in
from postroom.store.workers import INTERRUPTED, HandOver, handed_over

_LOST = (
    "%s runs again, because %s was killed or lost during it; that counts no attempt, so if it "
    "recurs, allow more time for a stop, or split the work"
)
_LOG = get_logger("postroom")
_RELEASE_TIMEOUT = 1.0
_MAX_WAITING = 1000


class Handovers:
    """The rows that this worker has handed over, and those of other workers that it reads."""

    def __init__(self, parts: SharedParts, leases: LaneLeases, ahead: ReadAhead) -> None:
        self._options = parts.options
        self._name = parts.name
        self._store = parts.options.store
        self._running = parts.running
        self._fence = parts.database.fence
        self._has_row_locks = parts.database.locks.has_row_locks
        self._leases = leases
        self._ahead = ahead
        self.rows: dict[str, Row] = {}
        """By message id, until they are settled."""
        self._valid_until: dict[Row, float] = {}
        self.keys: set[str] = set()
        """The keys of the rows that any worker had handed over at the last look."""
        self._seen_lanes: set[Lane] = set()
        self._added = asyncio.Event()
        self._overdue = BoundedCache[tuple[int, str], None]()
        """The rows of other workers that were given more time; an evicted one gets it again."""

    @property
    def covers_transactions(self) -> bool:
        """False on SQLite, where the handler has the only write lock."""
        return self._running.are_recorded and self._has_row_locks

    def candidates(self) -> list[Row]:
        """Return the running rows that can be handed over."""
        if not self._running.are_recorded:
            return []
        long = {
            id(attempt.message)
            for attempt in self._running.long()
            if not attempt.batch and (attempt.leased is not None or self._has_row_locks)
        }
        heads = (rows[0] for _, rows in self._ahead.running.values())
        return [
            row
            for row in heads
            if (id(row.entry.message) in long or row.handover) and not row.is_forgotten
        ]

    async def hand_over(self, rows: Sequence[Row]) -> None:
        """Make the rows wait, and drop them from their lanes; after an error they stay there."""
        clock = self._options.clock
        for row in rows:
            # From now on its outcome needs `settle`, even if this write's reply is lost.
            row.handover = HandOver(row.entry, self._name, row.lane)
            self.rows[row.entry.message.id] = row
            self.keys.update(filter(None, [row.entry.message.key]))
            self._valid_until[row] = clock.elapsed() + self._leases.granted_for(row.lane)
        self._added.set()
        for row in await self._extend(rows, may_be_ready=True):
            row.handover = HandOver(row.entry, self._name)
            if row.is_running:
                self._ahead.abort(row.key)

    async def keep_alive(self) -> None:
        """Move the due times ahead, until cancelled."""
        renewal = self._options.lease.total_seconds() / 3
        delay = renewal
        while True:
            await self._added.wait()
            await asyncio.sleep(delay)
            if not self.rows:
                self._added.clear()
            rows = [row for row in self.rows.values() if not row.is_forgotten]
            extended: Sequence[Row] = ()
            with suppress(StoreError):  # the lease reports the outage
                extended = await self._extend(rows) if rows else ()
            delay = renewal if len(extended) == len(rows) else self._running.tick

    async def _extend(self, rows: Sequence[Row], *, may_be_ready: bool = False) -> Sequence[Row]:
        lease = self._options.lease
        sent_at = self._options.clock.elapsed()
        handovers = [
            HandOver(row.entry, self._name, row.lane if may_be_ready else None) for row in rows
        ]
        waiting = await self._store.hand_over(handovers, lease=lease)
        extended = [row for row in rows if row.entry.seq in waiting and row in self._valid_until]
        for row in extended:
            self._valid_until[row] = sent_at + lease.total_seconds()
        return extended

    def seconds_left(self, row: Row) -> float:
        """Return the time until another process may start the row's message."""
        in_lane = self._leases.granted_for(row.lane) if row.is_running else 0
        if row.handover is None or row not in self._valid_until:
            return in_lane
        return max(self._valid_until[row] - self._options.clock.elapsed(), in_lane)

    async def find_keys(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> None:
        """Update `keys` for a read: a row that committed late is not behind the one that waits."""
        keys = {entry.message.key for entry in entries if not entry.behind} - {None}
        if not (keys and self._running.are_recorded):
            return
        if self._seen_lanes.issuperset(lanes) and self.keys.isdisjoint(keys):
            return
        store = self._store
        route = inbox_route(self._options.name)
        owned = set(self._leases.lanes(route))  # before the query, which a later lane could miss
        due_before = await store.now() + 2 * self._options.lease
        query = Query(route=route, states=[State.WAITING], due_before=due_before)
        waiting = await store.find(query, limit=_MAX_WAITING)
        self.keys = {row.message.key for row in waiting if row.message.key and running_in(row)}
        self._seen_lanes = owned

    def postponement(self, row: Row) -> Retry | None:
        """Return the outcome of a row that was read, if its handler may still be running."""
        entry = row.entry
        renewal = self._options.lease / 3
        if entry.message.id in self.rows:
            return handed_over(self._name, renewal)
        worker = running_in(entry)
        if worker is None and entry.message.key in self.keys:
            error = "it waits for a running message of its key"
            return Retry(renewal, error, attempted=False, wait_reason="key")
        if worker is None:
            return None
        if (entry.seq, worker) in self._overdue:
            _LOG.warning(_LOST, printable(entry.message.id), worker)
            return None
        # As for a lease: after a stall of the database, a live worker needs time to renew.
        self._overdue[entry.seq, worker] = None
        return handed_over(worker, renewal)

    async def settle(self, row: Row, outcome: Outcome) -> bool:
        """Record the outcome; return False if the row is no longer this worker's."""
        entry = row.entry
        handover = cast("HandOver", row.handover)
        # A retry may be ready again by the next try, if this one commits and its reply is lost.
        row.handover = HandOver(entry, self._name)
        if row.is_forgotten:
            handover = row.handover
            outcome = INTERRUPTED
        settled = self._fence.handled(entry) if outcome is HANDLED else Settled(entry, outcome)
        keep = self._options.keep_handled and not is_sensitive(entry.message)
        is_ours = await to_its_end(self._store.settle_handed_over(handover, settled, keep=keep))
        return is_ours and not row.is_forgotten

    def remove(self, row: Row) -> None:
        """Stop extending the row."""
        del self.rows[row.entry.message.id], self._valid_until[row]

    def forget(self) -> None:
        """Drop the outcomes of all rows, because their server has been replaced."""
        for row in self.rows.values():
            row.is_forgotten = True

    async def release(self) -> None:
        """After a cancelled stop, let the next owner start the interrupted messages at once."""
        with suppress(StoreError, TimeoutError):  # they become due after a lease
            async with asyncio.timeout(_RELEASE_TIMEOUT):
                for row in tuple(self.rows.values()):
                    handover = HandOver(row.entry, self._name)
                    settled = Settled(row.entry, INTERRUPTED)
                    await self._store.settle_handed_over(handover, settled, keep=False)
