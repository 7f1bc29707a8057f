"""Follow the end of the outbox, to tell which lanes a commit concerns."""

import math
from collections.abc import Sequence

from postroom._internal.clock import Clock
from postroom.store import Store
from postroom.store.finding_work import NewRow

_MAX_ROWS = 256
"""Beyond this many new rows, it is cheaper to let every route read."""
_MAX_GAPS = 128
_GAP_SECONDS = 10.0
"""How long a missing seq is looked for; a poll finds a put that commits even later."""


class NewRows:
    """Seqs are taken before the commit, so a row can appear below one that was seen."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._highest = 0
        self._gaps: dict[int, float] = {}
        """The missing seqs, each with the time until which it is looked for."""
        self._dropped_until = -math.inf
        """Until when a put may commit whose seq did not fit into `_gaps`."""

    async def read(self) -> tuple[Sequence[NewRow], bool]:
        """Return the rows that have appeared since the last call, and whether those are all."""
        after = self._highest
        now = self._clock.elapsed()
        gaps = {seq: until for seq, until in self._gaps.items() if until > now}
        rows, highest = await self._store.new_rows(after=after, count=_MAX_ROWS, seqs=list(gaps))
        for seq in range(max(after, highest - _MAX_ROWS) + 1, highest + 1):
            gaps[seq] = now + _GAP_SECONDS
        for row in rows:
            gaps.pop(row.seq, None)
        # The transaction that has filled a gap may also have had some of the dropped seqs.
        may_lack_rows = now < self._dropped_until and any(row.seq <= after for row in rows)
        if len(gaps) > _MAX_GAPS or highest > after + _MAX_ROWS:
            self._dropped_until = now + _GAP_SECONDS
        self._gaps = dict(list(gaps.items())[-_MAX_GAPS:])
        self._highest = highest
        return rows, after <= highest <= after + _MAX_ROWS and not may_lack_rows
