"""What people do: look, replay, discard, release; every change leaves an audit record."""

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
"""Seq, whether it blocks, route and lane."""

Change = Callable[[Work, Sequence[Match], Sequence[State]], Awaitable[int]]


async def find(work: Work, query: Query, limit: int) -> list[Entry]:
    """Return matching rows in `seq` order."""
    sql, values = _selected(work, "find", query, tuple(query.states))
    return [entry_of(row, typed=True) for row in await work.fetch(sql, {**values, "limit": limit})]


async def replay(work: Work, matches: Sequence[Match], _states: Sequence[State]) -> int:
    """Make these rows ready, as new ones where their place is gone."""
    seqs = [seq for seq, _, _, _ in matches]
    await _forget(work, seqs)
    in_place: int = await work.value("replay-in-place", seqs=seqs)
    if in_place == len(seqs):
        return in_place
    return in_place + await work.change("replay-at-end", seqs=seqs)


async def discard(work: Work, matches: Sequence[Match], states: Sequence[State]) -> int:
    """Delete these rows; consumers that had stored them have seen them."""
    seqs = [match[0] for match in matches]
    return int(await work.value("discard", seqs=seqs, states=[str(state) for state in states]))


async def release(work: Work, matches: Sequence[Match], _states: Sequence[State]) -> int:
    """Let these dead rows no longer block their keys."""
    return await work.change("unblock", seqs=[match[0] for match in matches])


_CHANGES: Mapping[str, Change] = {"replay": replay, "discard": discard, "release": release}


async def matching(work: Work, query: Query, action: Action, limit: int) -> list[Match]:
    """Return the rows that a change would touch, in `seq` order, of its states only."""
    states = narrowed(query, action.states)
    if not states:
        return []
    sql, values = _selected(work, "match", query, states, blocking=action.blocking)
    return [tuple(row) for row in await work.fetch(sql, {**values, "limit": limit})]


async def act(work: Work, action: Action, query: Query, *, limit: int, actor: str) -> int:
    """Change what matches and write down who did it; return how many rows.

    The lanes are locked before the rows, as everybody does: nobody can wait for us while we wait
    for them. What matches is looked up again then, for meanwhile it may have been changed.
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
    """Let consumers take in the versions of what is replayed; return how many rows that are.

    Before the first of several transactions: only all of them together have the newest versions.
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
    """Return what the consumers remember, by name."""
    found = []
    working = await _relays(work)
    for consumer, first, last in await work.rows("inboxes"):
        moment = await work.value(
            "old-before", consumer=consumer, stretch=stretch_of(window), stretches=STRETCHES
        )
        found.append(inbox_status(consumer, (first, last, moment), working))
    return found


async def audit(work: Work, limit: int) -> list[AuditRecord]:
    """Return the newest records first."""
    return [record_of(row) for row in await work.rows("records", limit=limit)]


async def _forget(work: Work, seqs: Sequence[int]) -> None:
    """Let messages that consumers have stored be handled as if never seen or begun."""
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
    """Return the named query with the conditions that are given, and their values."""
    names, values = conditions(query, states, blocking=blocking)
    # The last one: a schema may be called like this, and stands before.
    before, _, after = work.sql[name].rpartition("{conditions}")
    return before + " and ".join(work.sql[one] for one in names) + after, values
