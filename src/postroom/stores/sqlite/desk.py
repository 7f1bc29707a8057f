"""Operator actions: inspect, replay, discard and release. Every change is audited."""

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import timedelta

from postroom._clock import nearest_moment
from postroom.message import Entry, State
from postroom.store import AuditRecord, InboxStatus, Query, RelayStatus, Stats
from postroom.stores.rows import entry_of, inbox_status, record_of, text_of
from postroom.stores.selection import STRETCHES, Action, conditions, described, narrowed, stretch_of
from postroom.stores.sqlite.forgetting import forget, remember
from postroom.stores.sqlite.leases import relays
from postroom.stores.sqlite.reading import fetch
from postroom.stores.sqlite.schema import version_of
from postroom.stores.sqlite.sweeping import new_places
from postroom.stores.sqlite.work import Work

Match = tuple[int, str, int]
"""A row's seq, state, and whether it blocks."""


def find(work: Work, query: Query, limit: int) -> list[Entry]:
    """Return matching rows in `seq` order."""
    sql, values = _selected(work, "find", query, tuple(query.states))
    sql = sql.replace("{columns}", work.sql["columns"])
    return [entry_of(row) for row in fetch(work, sql, {**values, "limit": limit})]


def replay(work: Work, matches: Sequence[Match]) -> None:
    """Make these rows ready; blocking and waiting rows keep their seq, the others get a new one."""
    forget(work, [seq for seq, _, _ in matches])
    kept = {seq for seq, state, blocks in matches if blocks or state == State.WAITING}
    work.change_each("replay-in-place", [{"seq": seq} for seq in kept])
    moved = [seq for seq, _, _ in matches if seq not in kept]
    if moved:
        places = zip(moved, new_places(work, len(moved)), strict=True)
        work.change_each("replay-at-end", [{"seq": seq, "place": place} for seq, place in places])


def discard(work: Work, matches: Sequence[Match]) -> None:
    """Delete these rows, and mark stored messages in their consumer's inbox."""
    remember(work, [seq for seq, _, _ in matches])
    work.change_each("delete", [(seq,) for seq, _, _ in matches])


def release(work: Work, matches: Sequence[Match]) -> None:
    """Stop these dead rows from blocking their keys."""
    work.change_each("unblock", [(seq,) for seq, _, _ in matches])


_CHANGES: Mapping[str, Callable[[Work, Sequence[Match]], None]] = {
    "replay": replay,
    "discard": discard,
    "release": release,
}


def matching(work: Work, query: Query, action: Action, limit: int) -> list[Match]:
    """Return the rows that match the query and the action's states, in `seq` order."""
    states = narrowed(query, action.states)
    if not states:
        return []
    sql, values = _selected(work, "match", query, states, blocking=action.blocking)
    return work.connection.execute(sql, {**values, "limit": limit}).fetchall()


def act(work: Work, action: Action, query: Query, *, limit: int, actor: str, dry_run: bool) -> int:
    """Apply the action to matching rows and audit it; a dry run does the same and rolls back."""
    with work.writing(undo=dry_run):
        matches = matching(work, query, action, limit)
        if matches:
            _CHANGES[action.name](work, matches)
            record(work, action.audited, actor, described(query), len(matches))
        return len(matches)


def record(work: Work, action: str, actor: str, detail: str, count: int) -> int:
    """Add an audit record; return its number."""
    return int(
        work.connection.execute(
            work.sql["record"],
            {
                "at": work.now(),
                "actor": actor,
                "action": action,
                "detail": detail,
                "count": count,
            },
        ).lastrowid
        or 0
    )


def stats(work: Work) -> Stats:
    """Return counts and ages from one snapshot."""
    with work.reading():
        counts: dict[str, dict[State, int]] = defaultdict(dict)
        oldest: dict[str, float] = {}
        for raw, state, count, created in fetch(work, work.sql["count-rows"], {}):
            route = text_of(raw)
            counts[route][State(state)] = counts[route].get(State(state), 0) + count
            if isinstance(created, int | float):
                oldest[route] = min(created, oldest.get(route, created))
        return Stats(
            counts=dict(counts),
            oldest_unsent_at={route: nearest_moment(moment) for route, moment in oldest.items()},
            blocked_keys=work.value("count-blocked"),
            relays=_relays(work),
            inbox={text_of(name): n for name, n in fetch(work, work.sql["count-inbox"], {})},
            schema_version=version_of(work),
        )


def inboxes(work: Work, window: timedelta) -> list[InboxStatus]:
    """Return the status of each consumer's inbox, sorted by name."""
    found = []
    working = _relays(work)
    for consumer, first, last in work.rows("inboxes"):
        moment = work.value(
            "old-before", consumer=consumer, stretch=stretch_of(window), stretches=STRETCHES
        )
        found.append(inbox_status(consumer, (first, last, moment), working))
    return found


def audit(work: Work, limit: int) -> list[AuditRecord]:
    """Return audit records, newest first."""
    return [record_of(row) for row in work.rows("records", limit=limit)]


def _relays(work: Work) -> tuple[RelayStatus, ...]:
    owning = dict(work.rows("count-lanes"))
    now = work.now()
    return tuple(relay.status(now, owning.get(relay.name, 0)) for relay in relays(work))


def _selected(
    work: Work, name: str, query: Query, states: Collection[State], *, blocking: bool = False
) -> tuple[str, dict[str, object]]:
    """Return the named query with the filter's conditions filled in, and its parameters.

    The index is explicit: without statistics, SQLite would scan the table for a rare state.
    """
    names, values = conditions(query, states, blocking=blocking)
    given = {
        name: json.dumps(value) if isinstance(value, list) else value
        for name, value in values.items()
    }
    index = "" if query.ids or len(states) != 1 else f"index-{next(iter(states))}"
    sql = work.sql[name].replace("{index}", work.sql.get(index, ""))
    return sql.replace("{conditions}", " and ".join(work.sql[one] for one in names)), given
