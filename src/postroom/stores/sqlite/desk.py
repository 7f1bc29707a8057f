"""Operator actions: inspect, replay, discard and release. Every change is audited."""

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import timedelta

from postroom._clock import nearest_moment
from postroom.message import Entry, State
from postroom.store import AuditRecord, InboxStatus, Query, RelayStatus, Stats
from postroom.stores.actions import STRETCHES, Action, conditions, described, narrowed, stretch_of
from postroom.stores.rows import entry_of, inbox_status, record_of, text_of
from postroom.stores.sqlite.forgetting import forget, remember
from postroom.stores.sqlite.leases import relays
from postroom.stores.sqlite.reading import fetch
from postroom.stores.sqlite.schema import version_of
from postroom.stores.sqlite.session import Session
from postroom.stores.sqlite.sweeping import new_places

Match = tuple[int, str, int]
"""A row's seq, state, and whether it blocks."""


def find(session: Session, query: Query, limit: int) -> list[Entry]:
    """Return matching rows in `seq` order."""
    sql, values = _selected(session, "find", query, tuple(query.states))
    sql = sql.replace("{columns}", session.sql["columns"])
    return [entry_of(row) for row in fetch(session, sql, {**values, "limit": limit})]


def replay(session: Session, matches: Sequence[Match]) -> None:
    """Make these rows ready; blocking and waiting rows keep their seq, the others get a new one."""
    forget(session, [seq for seq, _, _ in matches])
    kept = {seq for seq, state, blocks in matches if blocks or state == State.WAITING}
    session.change_each("replay-in-place", [{"seq": seq} for seq in kept])
    moved = [seq for seq, _, _ in matches if seq not in kept]
    if moved:
        places = zip(moved, new_places(session, len(moved)), strict=True)
        session.change_each(
            "replay-at-end", [{"seq": seq, "place": place} for seq, place in places]
        )


def discard(session: Session, matches: Sequence[Match]) -> None:
    """Delete these rows, and mark stored messages in their consumer's inbox."""
    remember(session, [seq for seq, _, _ in matches])
    session.change_each("delete", [(seq,) for seq, _, _ in matches])


def release(session: Session, matches: Sequence[Match]) -> None:
    """Stop these dead rows from blocking their keys."""
    session.change_each("unblock", [(seq,) for seq, _, _ in matches])


_CHANGES: Mapping[str, Callable[[Session, Sequence[Match]], None]] = {
    "replay": replay,
    "discard": discard,
    "release": release,
}


def matching(session: Session, query: Query, action: Action, limit: int) -> list[Match]:
    """Return the rows that match the query and the action's states, in `seq` order."""
    states = narrowed(query, action.states)
    if not states:
        return []
    sql, values = _selected(session, "match", query, states, blocking=action.blocking)
    return session.connection.execute(sql, {**values, "limit": limit}).fetchall()


def act(
    session: Session, action: Action, query: Query, *, limit: int, actor: str, dry_run: bool
) -> int:
    """Apply the action to matching rows and audit it; a dry run does the same and rolls back."""
    with session.writing(undo=dry_run):
        matches = matching(session, query, action, limit)
        if matches:
            _CHANGES[action.name](session, matches)
            record(session, action.audited, actor, described(query), len(matches))
        return len(matches)


def record(session: Session, action: str, actor: str, detail: str, count: int) -> int:
    """Add an audit record; return its number."""
    return int(
        session.connection.execute(
            session.sql["record"],
            {
                "at": session.now(),
                "actor": actor,
                "action": action,
                "detail": detail,
                "count": count,
            },
        ).lastrowid
        or 0
    )


def stats(session: Session) -> Stats:
    """Return counts and ages from one snapshot."""
    with session.reading():
        counts: dict[str, dict[State, int]] = defaultdict(dict)
        oldest: dict[str, float] = {}
        for raw, state, count, created in fetch(session, session.sql["count-rows"], {}):
            route = text_of(raw)
            counts[route][State(state)] = counts[route].get(State(state), 0) + count
            if isinstance(created, int | float):
                oldest[route] = min(created, oldest.get(route, created))
        return Stats(
            counts=dict(counts),
            oldest_unsent_at={route: nearest_moment(moment) for route, moment in oldest.items()},
            blocked_keys=session.value("count-blocked"),
            relays=_relays(session),
            inbox={text_of(name): n for name, n in fetch(session, session.sql["count-inbox"], {})},
            schema_version=version_of(session),
        )


def inboxes(session: Session, window: timedelta) -> list[InboxStatus]:
    """Return the status of each consumer's inbox, sorted by name."""
    found = []
    working = _relays(session)
    for consumer, first, last in session.rows("inboxes"):
        moment = session.value(
            "old-before", consumer=consumer, stretch=stretch_of(window), stretches=STRETCHES
        )
        found.append(inbox_status(consumer, (first, last, moment), working))
    return found


def audit(session: Session, limit: int) -> list[AuditRecord]:
    """Return audit records, newest first."""
    return [record_of(row) for row in session.rows("records", limit=limit)]


def _relays(session: Session) -> tuple[RelayStatus, ...]:
    owning = dict(session.rows("count-lanes"))
    now = session.now()
    return tuple(relay.status(now, owning.get(relay.name, 0)) for relay in relays(session))


def _selected(
    session: Session, name: str, query: Query, states: Collection[State], *, blocking: bool = False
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
    sql = session.sql[name].replace("{index}", session.sql.get(index, ""))
    return sql.replace("{conditions}", " and ".join(session.sql[one] for one in names)), given
