"""Operator actions: inspect, replay, discard and release. Every change is audited."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from datetime import timedelta
from typing import Any

from postroom._clock import nearest_moment
from postroom.message import Entry, State
from postroom.store import AuditRecord, InboxStatus, Query, RelayStatus, Stats
from postroom.stores.actions import (
    STRETCHES,
    Action,
    conditions,
    described,
    narrowed,
    set_back,
    stretch_of,
)
from postroom.stores.postgresql.leases import relays
from postroom.stores.postgresql.settling import note_orphans
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.rows import entry_of, inbox_status, record_of

Match = tuple[int, bool, str, int]
"""A row's seq, whether it blocks, its route and its lane."""

Change = Callable[[Transaction, Sequence[Match], Sequence[State]], Awaitable[int]]


async def find(tx: Transaction, query: Query, limit: int) -> list[Entry]:
    """Return matching rows in `seq` order."""
    sql, values = _selected(tx, "find", query, tuple(query.states))
    return [entry_of(row, typed=True) for row in await tx.fetch(sql, {**values, "limit": limit})]


async def replay(tx: Transaction, matches: Sequence[Match], _states: Sequence[State]) -> int:
    """Make these rows ready; blocking and waiting rows keep their seq, the others get a new one."""
    seqs = [seq for seq, _, _, _ in matches]
    await _forget(tx, seqs)
    in_place: int = await tx.value("replay-in-place", seqs=seqs)
    if in_place == len(seqs):
        return in_place
    return in_place + await tx.change("replay-at-end", seqs=seqs)


async def discard(tx: Transaction, matches: Sequence[Match], states: Sequence[State]) -> int:
    """Delete these rows, and mark stored messages in their consumer's inbox."""
    seqs = [match[0] for match in matches]
    return int(await tx.value("discard", seqs=seqs, states=[str(state) for state in states]))


async def release(tx: Transaction, matches: Sequence[Match], _states: Sequence[State]) -> int:
    """Stop these dead rows from blocking their keys."""
    return await tx.change("unblock", seqs=[match[0] for match in matches])


_CHANGES: Mapping[str, Change] = {"replay": replay, "discard": discard, "release": release}


async def matching(tx: Transaction, query: Query, action: Action, limit: int) -> list[Match]:
    """Return the rows that match the query and the action's states, in `seq` order."""
    states = narrowed(query, action.states)
    if not states:
        return []
    sql, values = _selected(tx, "match", query, states, blocking=action.blocking)
    return [tuple(row) for row in await tx.fetch(sql, {**values, "limit": limit})]


async def act(tx: Transaction, action: Action, query: Query, *, limit: int, actor: str) -> int:
    """Apply the action to matching rows and audit it; return how many changed.

    Like every other writer, it locks lanes before rows, which prevents deadlocks. It then selects
    the rows again, because they may have changed in the meantime.
    """
    lanes = sorted({one[2:] for one in await matching(tx, query, action, limit)})
    if not lanes:
        return 0
    await tx.value(
        "lock-lanes", routes=[route for route, _ in lanes], numbers=[lane for _, lane in lanes]
    )
    matches = [one for one in await matching(tx, query, action, limit) if one[2:] in lanes]
    count = await _CHANGES[action.name](tx, matches, narrowed(query, action.states))
    if unblocked := {(route, lane) for _, blocks, route, lane in matches if blocks}:
        await note_orphans(tx, unblocked)
    if count:
        await record(tx, action.audited, actor, described(query), count)
    return count


async def set_versions_back(tx: Transaction, query: Query, action: Action, limit: int) -> int:
    """Reset key versions so that replayed messages take effect; return how many rows match.

    Call it before a replay that spans several transactions, because a single batch may not include
    a key's newest version.
    """
    matches = await matching(tx, query, action, limit)
    await _set_back(tx, [seq for seq, _, _, _ in matches])
    return len(matches)


async def record(tx: Transaction, action: str, actor: str, detail: str, count: int) -> int:
    """Add an audit record; return its number."""
    return int(await tx.value("record", action=action, actor=actor, detail=detail, count=count))


async def stats(tx: Transaction, version: int) -> Stats:
    """Return counts and ages."""
    counts: dict[str, dict[State, int]] = defaultdict(dict)
    oldest: dict[str, int] = {}
    for route, state, count, created in await tx.rows("count-rows"):
        counts[route][State(state)] = count
        if created is not None:
            oldest[route] = min(created, oldest.get(route, created))
    return Stats(
        counts=dict(counts),
        oldest_unsent_at={route: nearest_moment(moment) for route, moment in oldest.items()},
        blocked_keys=await tx.value("count-blocked"),
        relays=await _relays(tx),
        inbox=dict(await tx.rows("count-inbox")),
        schema_version=version,
    )


async def inboxes(tx: Transaction, window: timedelta) -> list[InboxStatus]:
    """Return the status of each consumer's inbox, sorted by name."""
    found = []
    working = await _relays(tx)
    for consumer, first, last in await tx.rows("inboxes"):
        moment = await tx.value(
            "old-before", consumer=consumer, stretch=stretch_of(window), stretches=STRETCHES
        )
        found.append(inbox_status(consumer, (first, last, moment), working))
    return found


async def audit(tx: Transaction, limit: int) -> list[AuditRecord]:
    """Return audit records, newest first."""
    return [record_of(row) for row in await tx.rows("records", limit=limit)]


async def _forget(tx: Transaction, seqs: Sequence[int]) -> None:
    """Reset start counts, inbox rows and versions, so stored messages can be handled again."""
    await _set_back(tx, seqs)
    await tx.change("forget-stored", seqs=seqs)


async def _set_back(tx: Transaction, seqs: Sequence[int]) -> None:
    back = [
        (consumer, key_hash, set_back(last, versions, gapless=gapless))
        for consumer, key_hash, last, gapless, versions in await tx.rows(
            "versions-among", seqs=seqs
        )
    ]
    await tx.change(
        "set-versions",
        consumers=[consumer for consumer, _, version in back if version is not None],
        key_hashes=[key_hash for _, key_hash, version in back if version is not None],
        versions=[version for _, _, version in back if version is not None],
    )


async def _relays(tx: Transaction) -> tuple[RelayStatus, ...]:
    owning = dict(await tx.rows("count-lanes"))
    known, now = await relays(tx)
    return tuple(relay.status(now, owning.get(relay.name, 0)) for relay in known)


def _selected(
    tx: Transaction, name: str, query: Query, states: Collection[State], *, blocking: bool = False
) -> tuple[str, dict[str, Any]]:
    """Return the named query with the filter's conditions filled in, and its parameters."""
    names, values = conditions(query, states, blocking=blocking)
    # Replace only the last match: a schema name, which comes earlier, may contain the same text.
    before, _, after = tx.sql[name].rpartition("{conditions}")
    return before + " and ".join(tx.sql[one] for one in names) + after, values
