"""Count the rows of the memory store, and find their ages."""

from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import datetime

from postroom.message import Entry, State
from postroom.store import Activity, RelayStatus, Stats, consumer_of
from postroom.stores.intervals import Intervals
from postroom.stores.memory.tables import Tables

_UNSENT = (State.READY, State.WAITING, State.HELD)


def stats_of(tables: Tables, relays: Sequence[RelayStatus], now: datetime) -> Stats:
    """Return the counts and ages at this time."""
    rows = tables.outbox.values()
    counts: dict[str, dict[State, int]] = {}
    for row in rows:
        states = counts.setdefault(row.route, {})
        states[row.state] = states.get(row.state, 0) + 1
    blocked = Counter(
        blocking[0].route
        for blocking in tables.blocking().values()
        if any(row.state is not State.HELD for row in blocking)
    )
    return Stats(
        counts=counts,
        oldest_unsent_at=_earliest((r.route, r.created_at) for r in rows if r.state in _UNSENT),
        blocked_keys=blocked.total(),
        relays=relays,
        inbox=dict(Counter(consumer for consumer, _ in tables.inbox)),
        schema_version=0,
        due_since=_earliest((row.route, _due_since(row, now)) for row in rows),
        dead_since=_earliest((r.route, r.settled_at) for r in rows if r.state is State.DEAD),
        blocked_by_route=dict(blocked),
    )


def activity_of(tables: Tables, intervals: Intervals) -> list[Activity]:
    """Return what happened in each interval."""
    sent = (row for row in tables.outbox.values() if row.state is State.SENT)
    return intervals.activity(
        sent=intervals.count(row.settled_at for row in sent if consumer_of(row.route) is None),
        handled=intervals.count(tables.inbox.values()),
        failed=intervals.count(
            row.at for rows in tables.failures.values() for row in rows if row.outcome != "note"
        ),
    )


def _due_since(row: Entry, now: datetime) -> datetime | None:
    overdue = row.state is State.SCHEDULED and row.due_at is not None and row.due_at < now
    if not overdue and row.state not in _UNSENT:
        return None
    return max(filter(None, (row.created_at, row.message.deliver_at)), default=None)


def _earliest(moments: Iterable[tuple[str, datetime | None]]) -> dict[str, datetime]:
    found: dict[str, datetime] = {}
    for route, moment in moments:
        if moment is not None:
            found[route] = min(moment, found.get(route, moment))
    return found
