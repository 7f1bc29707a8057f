"""Count scheduled rows for monitors. Unlike a backlog, a healthy outbox may always have many."""

from postroom.stores.sql.dialect import Transaction

_ALWAYS_COUNTED = 10_000
_MICROS_PER_ROW = 1_000
_LONGEST_REUSE = 300_000_000
"""Microseconds."""


class ScheduledCounts:
    """Reuses a route's large count for one second per thousand rows, and five minutes at most."""

    def __init__(self) -> None:
        self._counts: dict[str, tuple[int, int]] = {}
        """By route: the count, and when it was taken."""

    async def read(self, tx: Transaction) -> dict[str, int]:
        """Return the count of each route that has scheduled rows now."""
        counts = {}
        for route, now in await tx.rows("scheduled-routes"):
            count, counted_at = self._counts.get(route, (0, now))
            reuse = min(count * _MICROS_PER_ROW, _LONGEST_REUSE)
            if count < _ALWAYS_COUNTED or not 0 <= now - counted_at < reuse:
                count = await tx.value("count-scheduled", route=route)
                counted_at = now
            counts[route] = count, counted_at
        self._counts = counts
        return {route: count for route, (count, _) in counts.items()}
