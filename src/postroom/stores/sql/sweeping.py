"""Limit what the sweeps of the SQL stores read."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from postroom.store import consumer_of
from postroom.store.lane import Lane
from postroom.stores.sql.dialect import Transaction

DEAD_ROWS = 500
"""Dead rows that one sweep compares with the inbox."""
LATE = 10_000_000
"""Microseconds by which a row may commit after its time without the next sweep missing it."""
_IDLE_PAUSE = 60_000_000
"""Microseconds between two pages of an idle consumer; they find what committed even later."""


def lane_share(limit: int, lanes: int) -> int:
    """Return how many due rows to read from a lane: twice its share, because lanes are uneven."""
    return min(limit, 2 * math.ceil(limit / lanes))


@dataclass(slots=True)
class DeadSearch:
    """Pages through a consumer's dead rows for those that have taken effect through a duplicate.

    Only a new inbox row can resolve one, so the search slows down after a pass without any.
    """

    after: int = 0
    """The seq after which the next page starts."""
    _lanes: Sequence[Lane] = ()
    _page_at: float = -math.inf
    _pass_at: float = -math.inf
    _compared_until: float = -math.inf
    """The inbox rows up to this time have been compared with all dead rows."""

    async def is_due(self, tx: Transaction, lanes: Sequence[Lane], now: int) -> bool:
        """Return whether to read a page now, for these lanes of one inbox route."""
        if lanes != self._lanes:
            self._lanes = lanes
            self._repeat()
        handled_at = await tx.value("last-handled", consumer=consumer_of(lanes[0].route))
        if handled_at is None:
            return False
        is_idle = isinstance(handled_at, int) and handled_at <= self._compared_until
        if is_idle and 0 <= now - self._page_at < _IDLE_PAUSE:
            return False
        self._page_at = now
        return True

    def turn(self, seqs: Sequence[int], *, has_resolved: bool) -> None:
        """Record a page. One with resolved rows needs another pass: their deletion may fail."""
        if self.after == 0:
            self._pass_at = self._page_at
        if has_resolved:
            self._repeat()
        if len(seqs) == DEAD_ROWS:
            self.after = seqs[-1]
        else:
            self.after = 0
            self._compared_until = self._pass_at - LATE

    def _repeat(self) -> None:
        self._pass_at = self._compared_until = -math.inf
