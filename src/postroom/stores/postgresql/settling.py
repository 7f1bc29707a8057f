"""Record a batch's outcomes, and make held rows ready once their head stops blocking."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from postroom._internal.clock import span_micros
from postroom.message import Entry
from postroom.store import consumer_of
from postroom.store.failover import CommitsLostError, HandledOn, OtherServerError
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Retry, Sent, Settled
from postroom.stores.postgresql.low_water_marks import Marks, known
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.rows import by_route, columns_of, digest, error_columns
from postroom.stores.sql.servers import require_commits

CHUNK = 500
"""The most held rows of one key that become ready at once."""
ROOM = 2_000
"""The most held rows of all keys that become ready at once."""
_PLAIN = (Sent, HandledOn)

Blocked = tuple[str, int, int]
"""A key, its lane, and the seq that its held rows follow."""


async def settle(
    tx: Transaction, marks: Marks, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
) -> frozenset[int]:
    """Settle the rows that the relay still owns; each route's first statement locks its lanes."""
    done: set[int] = set()
    for route, owned in by_route(lanes).items():
        mine = [one for one in settled if one.entry.route == route]
        if not mine:
            continue
        ours, keys = await _settle(tx, owned, mine, keep=keep)
        done |= ours
        passed = (row.entry for row in mine if row.entry.seq in ours)
        if keys and (blocked := _behind(passed, keys)):
            await release(tx, marks, owned, blocked, room=ROOM)
    await require_commits(tx, [row for row in settled if row.entry.seq in done])
    return frozenset(done)


def is_plain(settled: Sequence[Settled]) -> bool:
    """Return whether these are sent or handled rows of one route, as `settle_plain` requires."""
    route = settled[0].entry.route
    return all(type(row.outcome) in _PLAIN and row.entry.route == route for row in settled)


async def settle_plain(
    tx: Transaction, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
) -> frozenset[int] | None:
    """Settle without a transaction; return None, and change nothing, if `settle` is needed.

    That is so if a key has blocking rows, or the server fails the check of a handled row.
    """
    entries = [row.entry for row in settled]
    commits = _commits_of(settled)
    if commits is None:
        try:
            await require_commits(tx, settled)
        except OtherServerError, CommitsLostError:
            return None  # `settle` checks only the rows that the relay still owns
    seqs, blocked_keys = await _settle_sent(
        tx, lanes, entries, keep=keep, can_release=False, commits=commits
    )
    may_have_failed_check = commits is not None and not seqs
    return None if blocked_keys or may_have_failed_check else frozenset(seqs)


def _commits_of(settled: Sequence[Settled]) -> dict[str, object] | None:
    """Return the values of `has-commits`; None unless both of its checks apply.

    Otherwise the role may lack the grants for that query.
    """
    servers = set()
    message_keys = []
    for row in settled:
        if isinstance(row.outcome, HandledOn):
            servers.add(row.outcome.server)
            if row.outcome.has_inbox_row:
                message_keys.append(digest(row.entry.message.id))
    if len(servers) != 1 or None in servers or not message_keys:
        return None
    route = settled[0].entry.route
    consumer = consumer_of(route) or route
    return {"server": servers.pop(), "consumer": consumer, "message_keys": sorted(message_keys)}


async def hold(tx: Transaction, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
    """Hold the rows among these that the relay still owns."""
    held = 0
    for route, owned in by_route(lanes).items():
        mine = [entry for entry in entries if entry.route == route]
        if mine:
            held += await tx.change("hold", **_fence(owned), **_which(mine))
    return held


async def release(
    tx: Transaction, marks: Marks, lanes: Sequence[Lane], blocked: Sequence[Blocked], *, room: int
) -> int:
    """Make these keys' first held rows ready if no blocking row precedes them; return how many.

    The lanes must belong to one route and be locked. Keys that do not fit in `room` are left for
    the next sweep.
    """
    route = lanes[0].route
    freed: int = await tx.value(
        "release",
        route=route,
        keys=[key for key, _, _ in blocked],
        lanes=[lane for _, lane, _ in blocked],
        afters=[after for _, _, after in blocked],
        chunk=CHUNK,
        room=room,
        **known(lanes, marks),
    )
    if freed == room:
        numbers = {lane for _, lane, _ in blocked}
        await tx.change_many("note-orphaned", [{"route": route, "number": n} for n in numbers])
    return freed


async def fence(tx: Transaction, lanes: Sequence[Lane]) -> set[int]:
    """Lock these lanes of one route; return the numbers of those that the relay still owns."""
    return {row[0] for row in await tx.rows("fence", **_fence(lanes))}


def _fence(lanes: Sequence[Lane]) -> dict[str, object]:
    return {
        "route": lanes[0].route,
        "numbers": [lane.number for lane in lanes],
        "epochs": [lane.epoch for lane in lanes],
    }


def _which(entries: Sequence[Entry]) -> dict[str, object]:
    return {
        "seqs": [entry.seq for entry in entries],
        "ids": [entry.message.id for entry in entries],
    }


async def _settle(
    tx: Transaction, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
) -> tuple[set[int], set[str]]:
    """Return the settled seqs, and those of their keys that can continue and have blocking rows."""
    sent = [one.entry for one in settled if isinstance(one.outcome, Sent)]
    other = [one for one in settled if not isinstance(one.outcome, Sent)]
    rows: list[Any] = []
    changes = [_change(one.outcome) for one in other if not isinstance(one.outcome, Sent)]
    if other:
        values = _which([one.entry for one in other]) | columns_of(changes)
        rows += await tx.rows("settle-other", **_fence(lanes), **values)
    if sent:
        rows.append(await _settle_sent(tx, lanes, sent, keep=keep, can_release=True))
    return set().union(*(seqs for seqs, _ in rows)), set().union(*(keys for _, keys in rows))


async def _settle_sent(
    tx: Transaction,
    lanes: Sequence[Lane],
    entries: Sequence[Entry],
    *,
    keep: bool,
    can_release: bool,
    commits: Mapping[str, object] | None = None,
) -> tuple[list[int], list[str]]:
    keys = {entry.message.key for entry in entries} - {None}
    query = "settle-sent" if keep else "settle-gone"
    ((seqs, blocked_keys),) = await tx.rows(
        query if commits is None else f"{query}-if-committed",
        keys=list(keys),
        can_release=can_release,
        **_fence(lanes),
        **_which(entries),
        **(commits or {}),
    )
    return seqs, blocked_keys


def _change(outcome: Retry | Dead) -> dict[str, object]:
    """Return the new column values of a row that was not sent."""
    return {
        "state": "waiting" if isinstance(outcome, Retry) else "dead",
        "blocks": outcome.blocks,
        "attempts": int(outcome.attempted),
        "delay": span_micros(outcome.delay) if isinstance(outcome, Retry) else None,
        **error_columns(outcome),
    }


def _behind(passed: Iterable[Entry], keys: Collection[str]) -> list[Blocked]:
    """Return these keys, each with the lane and seq of its last settled row."""
    last: dict[str, Entry] = {}
    for entry in passed:
        key = entry.message.key
        if key is None or key not in keys:
            continue
        if key not in last or last[key].seq < entry.seq:
            last[key] = entry
    return [(key, entry.lane, entry.seq) for key, entry in last.items()]
