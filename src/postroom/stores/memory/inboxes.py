"""Report the status of in-memory inboxes, and find the rows that are past retention."""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta

from postroom.store import IDLE_INTERVALS, InboxStatus, RelayStatus, inbox_route
from postroom.stores.actions import Cutoffs, idle_interval
from postroom.stores.memory.tables import Mark
from postroom.stores.rows import is_served


def inboxes(
    inbox: Mapping[Mark, datetime],
    window: timedelta,
    relays: Sequence[RelayStatus],
    at: datetime | None,
) -> list[InboxStatus]:
    """Return the status of each consumer that has inbox rows, sorted by name."""
    times: dict[str, list[datetime]] = {}
    for (consumer, _), handled_at in inbox.items():
        times.setdefault(consumer, []).append(handled_at)
    return [
        InboxStatus(
            consumer=consumer,
            first_at=min(handled),
            last_at=max(handled),
            old_before=_old_before([time for time in handled if at is None or time < at], window),
            alive=is_served(inbox_route(consumer), relays),
        )
        for consumer, handled in sorted(times.items())
    ]


def outdated(inbox: Mapping[Mark, datetime], cutoffs: Cutoffs) -> list[Mark]:
    """Return the inbox rows that the plan deletes."""
    before = dict(cutoffs.inboxes(sorted({consumer for consumer, _ in inbox})))
    return [
        mark
        for mark, handled_at in inbox.items()
        if mark[0] in before and handled_at < before[mark[0]]
    ]


def _old_before(handled: Sequence[datetime], window: timedelta) -> datetime | None:
    """Return the cutoff: step back from the newest row, by at least one interval per step."""
    if not handled:
        return None
    interval = timedelta(microseconds=idle_interval(window))
    moment = max(handled)
    for _ in range(IDLE_INTERVALS):
        older = [at for at in handled if at < moment - interval]
        if not older:
            return None
        moment = max(older)
    return moment + timedelta(microseconds=1)
