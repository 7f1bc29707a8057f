"""Skip the debounced calls that were already queued when a run of their value started.

A call takes no duplicates once it is due, so in a backlog one value may have several calls.

Invariant: a call is skipped only if it was queued before a successful run of its value started.
That run has seen all edits that the call stands for. After a crash, the call just runs.
"""

import math
from itertools import takewhile

from postroom._internal.cache import BoundedCache
from postroom.codecs.unique import debounce_name
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.result import AttemptOutcome, Result
from postroom.consumer.stored.read_ahead import Row
from postroom.errors import StoreError
from postroom.message import Entry, State
from postroom.store.debouncing import QueuedRow

_MAX_COVERED = 500
"""How many calls one run can stand for."""


class DebouncedCalls:
    """Runs debounced calls, and remembers which later ones each run has covered."""

    def __init__(self, parts: SharedParts) -> None:
        self._options = parts.options
        self._database = parts.database
        self._attempts = parts.attempts
        self._running = parts.running
        self._skips = parts.skips
        self._covered = BoundedCache[tuple[int, str], str]()
        """By seq and id: the id of the call whose run has covered it. An evicted call runs."""
        self._failovers = 0
        self._started_after = BoundedCache[tuple[int, str], int]()
        """By seq and id: the number of failovers before the call's last attempt.

        After an eviction, a success from before a failover is recorded, and not repeated.
        """

    def forget(self) -> None:
        """After a failover, a call may be scheduled again, and take further edits."""
        self._failovers += 1
        self._covered.clear()

    async def skip(self, row: Row) -> bool:
        """Give a covered call its inbox row, like a discarded one; return whether it was one."""
        message = row.entry.message
        covering_id = self._covered.pop((row.entry.seq, message.id), None)
        if covering_id is None:
            return False
        if await self._database.write(self._options.store.mark(self._options.name, message.id)):
            self._skips.add_intended(message, "duplicate")
        note = f"debounced: it did not run, because {covering_id} started after its put"
        self._running.stats.note(message, note)
        return True

    async def run(self, row: Row, attempt: Attempt) -> AttemptOutcome:
        """Make the attempt, and note the calls that it has covered."""
        call = row.entry.seq, attempt.message.id
        if self._started_after.get(call, self._failovers) != self._failovers:
            self._attempts.calls.forget_success(row)  # it must run again
        self._started_after[call] = self._failovers
        queued = await self._queued_duplicates(row.entry)
        outcome = await self._attempts.run(attempt)
        # An attempt may also record an earlier run, or ignore an error.
        has_run = attempt.started < math.inf and attempt.error is None
        if outcome is Result.DONE and has_run and not row.is_forgotten:
            for duplicate in queued:
                self._covered[duplicate.seq, duplicate.message_id] = attempt.message.id
        return outcome

    async def _queued_duplicates(self, entry: Entry) -> list[QueuedRow]:
        """Return the calls of its value, up to the next other message of its key."""
        name = debounce_name(entry.message.id, entry.message.headers)
        if name is None:
            return []
        try:
            rows = await self._options.store.queued_after(entry, limit=_MAX_COVERED)
        except StoreError:  # they run too; the attempt reports an outage
            return []

        def is_duplicate(row: QueuedRow) -> bool:
            is_queued = row.state in (State.READY, State.HELD)
            return is_queued and debounce_name(row.message_id, row.headers) == name

        return list(takewhile(is_duplicate, rows))
