"""Operator actions: inspect, replay, discard and release. Every change is audited."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from datetime import timedelta
from typing import Any

from postroom._clock import nearest_moment
from postroom.message import Entry, State
from postroom.store import AuditRecord, InboxStatus, Query, RelayStatus, Stats
from postroom.stores.postgresql.leases import relays
from postroom.stores.postgresql.settling import note_orphans
from postroom.stores.postgresql.work import Work
from postroom.stores.rows import entry_of, inbox_status, record_of
from postroom.stores.selection import (
    STRETCHES,
    Action,
    conditions,
    described,
    narrowed,
    set_back,
    stretch_of,
)

Match = tuple[int, bool, str, int]
"""A row's seq, whether it blocks, its route and its lane."""

Change = Callable[[Work, Sequence[Match], Sequence[State]], Awaitable[int]]


async def find(work: Work, query: Query, limit: int) -> list[Entry]:
    """Return matching rows in `seq` order."""
    sql, values = _selected(work, "find", query, tuple(query.states))
    return [entry_of(row, typed=True) for row in await work.fetch(sql, {**values, "limit": limit})]


async def replay(work: Work, matches: Sequence[Match], _states: Sequence[State]) -> int:
    """Make these rows ready; blocking and waiting rows keep their seq, the others get a new one."""
    seqs = [seq for seq, _, _, _ in matches]
    await _forget(work, seqs)
    in_place: int = await work.value("replay-in-place", seqs=seqs)
    if in_place == len(seqs):
        return in_place
    return in_place + await work.change("replay-at-end", seqs=seqs)


async def discard(work: Work, matches: Sequence[Match], states: Sequence[State]) -> int:
    """Delete these rows, and mark stored messages in their consumer's inbox."""
    seqs = [match[0] for match in matches]
    return int(await work.value("discard", seqs=seqs, states=[str(state) for state in states]))


async def release(work: Work, matches: Sequence[Match], _states: Sequence[State]) -> int:
    """Stop these dead rows from blocking their keys."""
    return await work.change("unblock", seqs=[match[0] for match in matches])


_CHANGES: Mapping[str, Change] = {"replay": replay, "discard": discard, "release": release}


async def matching(work: Work, query: Query, action: Action, limit: int) -> list[Match]:
    """Return the rows that match the query and the action's states, in `seq` order."""
    states = narrowed(query, action.states)
    if not states:
        return []
    sql, values = _selected(work, "match", query, states, blocking=action.blocking)
    return [tuple(row) for row in await work.fetch(sql, {**values, "limit": limit})]


async def act(work: Work, action: Action, query: Query, *, limit: int, actor: str) -> int:
    """Apply the action to matching rows and audit it; return how many changed.

    Like every other writer, it locks lanes before rows, which prevents deadlocks. It then selects
    the rows again, because they may have changed in the meantime.
    """
    lanes = sorted({one[2:] for one in await matching(work, query, action, limit)})
    if not lanes:
        return 0
    await work.value(
        "lock-lanes", routes=[route for route, _ in lanes], numbers=[lane for _, lane in lanes]
    )
    matches = [one for one in await matching(work, query, action, limit) if one[2:] in lanes]
    count = await _CHANGES[action.name](work, matches, narrowed(query, action.states))
    if unblocked := {(route, lane) for _, blocks, route, lane in matches if blocks}:
        await note_orphans(work, unblocked)
    if count:
        await record(work, action.audited, actor, described(query), count)
    return count


async def set_versions_back(work: Work, query: Query, action: Action, limit: int) -> int:
    """Reset key versions so that replayed messages take effect; return how many rows match.

    Call it before a replay that spans several transactions, because a single batch may not include
    a key's newest version.
    """
    matches = await matching(work, query, action, limit)
    await _set_back(work, [seq for seq, _, _, _ in matches])
    return len(matches)


async def record(work: Work, action: str, actor: str, detail: str, count: int) -> int:
    """Add an audit record; return its number."""
    return int(await work.value("record", action=action, actor=actor, detail=detail, count=count))


async def stats(work: Work, version: int) -> Stats:
    """Return counts and ages."""
    counts: dict[str, dict[State, int]] = defaultdict(dict)
    oldest: dict[str, int] = {}
    for route, state, count, created in await work.rows("count-rows"):
        counts[route][State(state)] = count
        if created is not None:
            oldest[route] = min(created, oldest.get(route, created))
    return Stats(
        counts=dict(counts),
        oldest_unsent_at={route: nearest_moment(moment) for route, moment in oldest.items()},
        blocked_keys=await work.value("count-blocked"),
        relays=await _relays(work),
        inbox=dict(await work.rows("count-inbox")),
        schema_version=version,
    )


async def inboxes(work: Work, window: timedelta) -> list[InboxStatus]:
    """Return the status of each consumer's inbox, sorted by name."""
    found = []
    working = await _relays(work)
    for consumer, first, last in await work.rows("inboxes"):
        moment = await work.value(
            "old-before", consumer=consumer, stretch=stretch_of(window), stretches=STRETCHES
        )
        found.append(inbox_status(consumer, (first, last, moment), working))
    return found


async def audit(work: Work, limit: int) -> list[AuditRecord]:
    """Return audit records, newest first."""
    return [record_of(row) for row in await work.rows("records", limit=limit)]


async def _forget(work: Work, seqs: Sequence[int]) -> None:
    """Reset start counts, inbox rows and versions, so stored messages can be handled again."""
    await _set_back(work, seqs)
    await work.change("forget-stored", seqs=seqs)


async def _set_back(work: Work, seqs: Sequence[int]) -> None:
    back = [
        (consumer, key_hash, set_back(last, versions, gapless=gapless))
        for consumer, key_hash, last, gapless, versions in await work.rows(
            "versions-among", seqs=seqs
        )
    ]
    await work.change(
        "set-versions",
        consumers=[consumer for consumer, _, version in back if version is not None],
        key_hashes=[key_hash for _, key_hash, version in back if version is not None],
        versions=[version for _, _, version in back if version is not None],
    )


async def _relays(work: Work) -> tuple[RelayStatus, ...]:
    owning = dict(await work.rows("count-lanes"))
    known, now = await relays(work)
    return tuple(relay.status(now, owning.get(relay.name, 0)) for relay in known)


def _selected(
    work: Work, name: str, query: Query, states: Collection[State], *, blocking: bool = False
) -> tuple[str, dict[str, Any]]:
    """Return the named query with the filter's conditions filled in, and its parameters."""
    names, values = conditions(query, states, blocking=blocking)
    # Replace only the last match: a schema name, which comes earlier, may contain the same text.
    before, _, after = work.sql[name].rpartition("{conditions}")
    return before + " and ".join(work.sql[one] for one in names) + after, values
