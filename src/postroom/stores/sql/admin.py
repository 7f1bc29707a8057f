"""Inspect, replay, discard and release rows for operators. Every change is audited."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from postroom._internal.clock import nearest_moment
from postroom.message import Entry, State
from postroom.store import InboxStatus, Query, RelayStatus, Stats, consumer_of
from postroom.store.browsing import Participants
from postroom.store.lane import LANES
from postroom.stores.actions import Action, audit_detail, idle_interval
from postroom.stores.rows import entry_of, inbox_status, micros, replayed_column
from postroom.stores.sql import positions
from postroom.stores.sql.dialect import Dialect, Match, Transaction
from postroom.stores.sql.leases import heartbeats
from postroom.stores.sql.migrations import schema_version
from postroom.stores.sql.scheduled_counts import ScheduledCounts


async def stats(
    tx: Transaction, *, quick: bool = False, scheduled: ScheduledCounts | None = None
) -> Stats:
    """Return counts and ages; with `quick`, sent rows and inbox rows are not counted."""
    counts: dict[str, dict[State, int]] = defaultdict(dict)
    rows, blocked, due_since, dead_since = await _backlog(tx, scheduled or ScheduledCounts())
    for route, state, count, _ in rows:
        counts[route][State(state)] = count
    if quick:
        inbox = {consumer: 0 for consumer, _, _ in await tx.rows("inboxes")}
    else:
        inbox = dict(await tx.rows("count-inbox"))
        for route, count in await tx.rows("count-sent"):
            counts[route][State.SENT] = count
    return Stats(
        counts=dict(counts),
        oldest_unsent_at=_earliest((route, created) for route, _, _, created in rows),
        blocked_keys=sum(blocked.values()),
        relays=await _relays(tx),
        inbox=inbox,
        schema_version=await schema_version(tx),
        due_since=_earliest(due_since),
        dead_since=_earliest(dead_since),
        blocked_by_route=blocked,
    )


async def participants(tx: Transaction) -> Participants:
    """Return the relays and consumers, without counting rows."""
    relays = await _relays(tx)
    routes = [route for (route,) in await tx.rows("unsent-routes")]
    routes += [route for relay in relays for route in relay.routes]
    consumers = {consumer for consumer, _, _ in await tx.rows("inboxes")}
    return Participants(relays, sorted(consumers.union(filter(None, map(consumer_of, routes)))))


async def _backlog(
    tx: Transaction, scheduled: ScheduledCounts
) -> tuple[list[Any], dict[str, int], list[Any], list[Any]]:
    """Return the rows of `count-rows`, `count-blocked`, `due-since` and `dead-since`.

    If the dialect has `count-stuck`, only that reads the dead and held rows. If it has
    `scheduled-routes`, those four leave out the scheduled rows.
    """
    rows: list[Any] = []
    due_since: list[Any] = []
    if "scheduled-routes" in tx.sql:
        for route, count in (await scheduled.read(tx)).items():
            rows.append((route, "scheduled", count, None))
            since = await tx.value("overdue-since", route=route, numbers=list(range(LANES)))
            due_since.append((route, since))
    if "allow-bitmaps" in tx.sql:
        await tx.script(tx.sql["allow-bitmaps"])
    rows += await tx.rows("count-rows")
    due_since += await tx.rows("due-since")
    if "count-stuck" not in tx.sql:
        blocked = dict(await tx.rows("count-blocked"))
        return rows, blocked, due_since, list(await tx.rows("dead-since"))
    blocked, dead_since = {}, []
    for route, dead, died, held, created, due, keys in await tx.rows("count-stuck"):
        stuck = ((route, "held", held, created), (route, "dead", dead, None))
        rows += [row for row in stuck if row[2]]
        due_since.append((route, due))
        dead_since.append((route, died))
        blocked |= {route: keys} if keys else {}
    return rows, blocked, due_since, dead_since


def _earliest(rows: Iterable[tuple[str, object]]) -> dict[str, datetime]:
    """Return the earliest time of each route; another program may have stored text as a time."""
    found: dict[str, float] = {}
    for route, stored in rows:
        if isinstance(stored, int | float):
            found[route] = min(stored, found.get(route, stored))
    return {route: nearest_moment(stored) for route, stored in found.items()}


async def inboxes(
    tx: Transaction,
    window: timedelta,
    until: int,
    old_before: Callable[[Transaction, str, int, int], Awaitable[int | None]],
) -> list[InboxStatus]:
    """Return the status of each consumer's inbox, sorted by name."""
    found = []
    relays = await _relays(tx)
    for consumer, first, last in await tx.rows("inboxes"):
        expired = await old_before(tx, consumer, until, idle_interval(window))
        found.append(inbox_status(consumer, (first, last, expired), relays))
    return found


async def find(tx: Transaction, query: Query, limit: int) -> list[Entry]:
    """Return matching rows in `seq` order."""
    sql, values = filtered(tx.sql, "find", query, tuple(query.states))
    return [entry_of(row) for row in await tx.fetch(sql, {**values, "limit": limit})]


async def matching(
    tx: Transaction, action: Action, query: Query, limit: int, seqs: Sequence[int] = ()
) -> list[Match]:
    """Return the rows that match the query and the action's states, in `seq` order."""
    states = _states(action, query)
    if not states:
        return []
    sql, values = filtered(tx.sql, "match", query, states, blocking=action.blocking, seqs=seqs)
    return [Match(*row) for row in await tx.fetch(sql, {**values, "limit": limit})]


async def apply(
    tx: Transaction,
    dialect: Dialect,
    action: Action,
    query: Query,
    *,
    limit: int,
    actor: str,
    seqs: Sequence[int] = (),
    detail: str | None = None,
) -> int:
    """Apply the action to matching rows, among `seqs` if given; audit and count them."""
    matches = await matching(tx, action, query, limit, seqs)
    if matches and not tx.single_writer:
        # Every writer locks lanes before rows, which prevents deadlocks. The rows may have
        # changed before the lock was granted, so select them again.
        selected = {one.seq for one in matches}
        locked = {(one.route, one.lane) for one in matches}
        await tx.change_many("lock-lanes", _lane_rows(matches))
        if "lock-rows" in tx.sql:
            # A route that no process has served yet has no lanes to lock.
            await tx.rows("lock-rows", seqs=[one.seq for one in matches])
        matches = await matching(tx, action, query, limit, seqs)
        if "lock-rows" in tx.sql:
            matches = [one for one in matches if one.seq in selected]
        matches = [one for one in matches if (one.route, one.lane) in locked]
    if action.name == "replay":
        matches = await _not_running(tx, matches)
    if not matches:
        return 0
    if action.name == "replay":
        count, positions_kept = await _replay(tx, dialect, matches, seqs)
        detail = detail or audit_detail(query, positions_kept=positions_kept)
    elif action.name == "discard":
        count = await dialect.discard(tx, matches, _states(action, query))
    else:
        count = await tx.change_many("unblock", [{"seq": one.seq} for one in matches])
    # Optional: without this query, every sweep must search for held rows that lost their head.
    if "note-orphaned" in tx.sql:
        await tx.change_many("note-orphaned", _lane_rows([one for one in matches if one.blocks]))
    if count:
        await record(tx, action.audited, actor, detail or audit_detail(query), count)
    return count


async def _not_running(tx: Transaction, matches: list[Match]) -> list[Match]:
    """Leave out the rows that were handed over: ready again, they would run twice at once."""
    waiting = [row.seq for row in matches if row.state == State.WAITING and consumer_of(row.route)]
    rows = await tx.rows("reasons-among", seqs=waiting) if waiting else ()
    running = {seq for seq, reason in rows if reason == "running"}
    return [row for row in matches if row.seq not in running]


async def _replay(
    tx: Transaction, dialect: Dialect, matches: Sequence[Match], order: Sequence[int]
) -> tuple[int, bool]:
    """Replay the rows, in `order` if given; return how many, and whether positions were kept."""
    by_seq = {match.seq: match for match in matches}
    seqs = [seq for seq in order or by_seq if seq in by_seq]
    original = await positions.before_move(tx, seqs)
    await dialect.reset_versions(tx, sorted(seqs))
    await _mark_replayed(tx, matches)
    count = await dialect.replay(tx, [by_seq[seq] for seq in seqs])
    return count, await positions.keep(tx, original)


async def _mark_replayed(tx: Transaction, matches: Sequence[Match]) -> None:
    """Mark ticks, and handled messages, whose follow-ups then get new derived ids."""
    states = {row.seq: row.state for row in matches if consumer_of(row.route)}
    if not states:
        return
    changes = []
    for seq, stored in await tx.rows("headers-among", seqs=list(states)):
        headers = replayed_column(stored, was_handled=states[seq] == State.SENT)
        if headers is not None:
            changes.append({"seq": seq, "headers": headers})
    if changes:
        await tx.change_many("set-headers", changes)


async def record(tx: Transaction, action: str, actor: str, detail: str, count: int) -> int:
    """Add an audit record; return its number."""
    return await tx.insert("record", action=action, actor=actor, detail=detail, count=count)


def filtered(
    sql: Mapping[str, str],
    name: str,
    query: Query,
    states: Collection[State],
    *,
    blocking: bool = False,
    seqs: Sequence[int] = (),
    page: str = "page",
    more: Mapping[str, object] | None = None,
) -> tuple[str, dict[str, Any]]:
    """Return the named SELECT with the filter's conditions (`where-…`), and its parameters.

    It uses the dialect's index hint for the state or for unsent rows (`index-…`), if any. `more`
    holds the values of further conditions, and `page` names the query's ending.
    """
    given: dict[str, Any] = {
        "after_seq": query.after_seq,
        "states": [str(state) for state in states] if len(states) > 1 else None,
        "ids": list(query.ids) or None,
        "seqs": list(seqs) or None,
        "route": query.route,
        "key": query.key,
        "type": query.type,
        "topic": query.topic,
        "created_from": micros(query.created_from),
        "created_before": micros(query.created_before),
        "settled_from": micros(query.settled_from),
        "settled_before": micros(query.settled_before),
        "due_before": micros(query.due_before),
        **(more or {}),
    }
    values = {field: value for field, value in given.items() if value is not None}
    conditions = [*values, *(["blocking"] if blocking else [])]
    hint = sql.get("index-unsent", "") if states and State.SENT not in states else ""
    if len(states) == 1:
        (state,) = states
        conditions.append(state)
        if query.key is not None and f"where-{state}-key" in sql:
            conditions.append(f"{state}-key")
        hint = sql.get(f"index-{state}", hint)
    if query.ids or seqs:
        hint = ""
    clauses = {condition: sql[f"where-{condition}"] for condition in conditions}
    if query.type is not None and query.other_types:
        types = {
            f"type_{number}": text for number, text in enumerate((query.type, *query.other_types))
        }
        alternatives = (clauses["type"].replace(":type", f":{field}") for field in types)
        clauses["type"] = f"({' or '.join(alternatives)})"
        del values["type"]
        values |= types
    where = " and ".join(clauses.values())
    return f"{sql[name]} {hint} where {where} {sql[page]}", values


def _states(action: Action, query: Query) -> tuple[State, ...]:
    return tuple(state for state in action.states if not query.states or state in query.states)


def _lane_rows(matches: Sequence[Match]) -> list[dict[str, object]]:
    lane_ids = {(one.route, one.lane) for one in matches}
    return [{"route": route, "number": number} for route, number in sorted(lane_ids)]


async def _relays(tx: Transaction) -> tuple[RelayStatus, ...]:
    owned = dict(await tx.rows("count-lanes"))
    known, now = await heartbeats(tx)
    return tuple(relay.status(now, owned.get(relay.name, 0)) for relay in known)
