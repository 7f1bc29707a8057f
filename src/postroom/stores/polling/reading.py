"""Read ready rows, dividing the batch evenly among the owned lanes.

All queries of one read must see the same snapshot. Otherwise a key's head could become ready after
its successor was chosen, and neither be chosen nor hold the successor back.

Only the choice of lanes may come from outside that snapshot. A chosen lane is read from its start,
so a wrong choice can delay a lane, but cannot skip or reorder its rows.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import accumulate

from postroom.message import Entry
from postroom.store.lane import Lane
from postroom.stores.balancing import LaneId
from postroom.stores.polling.transaction import Transaction
from postroom.stores.rows import by_route, entry_of

_ROUTE, _KEY, _BEHIND = 2, 13, 23
"""Column indexes. The last is set if the row's key has a blocking row, which may be a later one."""
_KEYS_AT_ONCE = 100
_FEW_LANES = 4
"""A caller that asks for so few lanes usually knows that they have rows."""

_Key = tuple[str, str | bytes]
FirstSeqs = dict[LaneId, int]
"""The lanes that had more rows than their last read took, each with the first seq that it saw."""


@dataclass(slots=True)
class _Queue:
    """The ready rows of one lane, as far as they were read."""

    route: str
    number: int
    in_flight: bool
    """Whether its first ready row is in flight."""
    after: int = 0
    rows: list[tuple[int, int]] = field(default_factory=list)
    """The seq and payload size of each row that may be returned."""
    exhausted: bool = False


async def read(
    tx: Transaction,
    lanes: Sequence[Lane],
    backlog: FirstSeqs,
    *,
    firsts: FirstSeqs | None,
    limit: int,
    per_lane: int,
    max_bytes: int,
    skip: Collection[int],
) -> list[Entry]:
    """Return entries, oldest first; `firsts` has the lanes to read, if they are chosen."""
    if firsts is None:
        firsts = await choose_lanes(tx, lanes, backlog)
    queues = [_Queue(*lane_id, first in skip) for lane_id, first in firsts.items()]
    await _fill(tx, queues, limit=limit, per_lane=per_lane, skip=skip)
    backlog.update(
        ((one.route, one.number), one.rows[0][0])
        for one in queues
        if one.rows and not one.exhausted
    )
    # Taking the lanes in turn keeps a prefix of each.
    turns = sorted((turn, *row) for one in queues for turn, row in enumerate(one.rows[:per_lane]))
    totals = accumulate(size for _, _, size in turns[:limit])
    count = max(sum(total <= max_bytes for total in totals), 1)
    if not (seqs := sorted(seq for _, seq, _ in turns[:count])):
        return []
    rows = await tx.fetch(tx.sql["ready-rows"], {"seqs": seqs})
    heads = await _heads(tx, list({(row[_ROUTE], row[_KEY]) for row in rows if row[_BEHIND]}))
    entries = (
        entry_of((*row[:_BEHIND], heads[row[_ROUTE], row[_KEY]] < row[0]) if row[_BEHIND] else row)
        for row in rows
    )
    return sorted(entries, key=lambda entry: entry.seq)


def choose_without_query(
    lanes: Sequence[Lane], backlog: FirstSeqs, skip: Collection[int]
) -> FirstSeqs | None:
    """Choose all of a few lanes, unless their first seqs are needed to tell which are in flight."""
    if skip or len(lanes) > _FEW_LANES:
        return None
    return {(lane.route, lane.number): backlog.pop((lane.route, lane.number), 0) for lane in lanes}


async def choose_lanes(tx: Transaction, lanes: Sequence[Lane], backlog: FirstSeqs) -> FirstSeqs:
    """Return the lanes that may have ready rows; those with a backlog are not checked again."""
    firsts: FirstSeqs = {}
    for route, owned in by_route(lanes).items():
        unknown = []
        for lane in owned:
            if (first := backlog.pop((route, lane.number), None)) is None:
                unknown.append(lane.number)
            else:
                firsts[route, lane.number] = first
        rows = await tx.raw("first-ready", route=route, numbers=unknown) if unknown else ()
        firsts |= {(route, number): first for number, first in rows if first is not None}
    return firsts


async def _heads(tx: Transaction, keys: Sequence[_Key]) -> dict[_Key, int]:
    """Return the seq of the first blocking row of each route and key."""
    heads = {}
    parts = [{"place": n, "route": route, "key": key} for n, (route, key) in enumerate(keys)]
    for start in range(0, len(parts), _KEYS_AT_ONCE):
        for place, seq in await tx.union("first-blocker", parts[start : start + _KEYS_AT_ONCE]):
            heads[keys[place]] = seq
    return heads


async def _fill(
    tx: Transaction, queues: Sequence[_Queue], *, limit: int, per_lane: int, skip: Collection[int]
) -> None:
    """Read equal shares from the lanes, and again while some leave theirs unused."""
    # The lanes of the rows in flight are unknown, so assume that they are spread evenly.
    spare = len(skip) // max(sum(one.in_flight for one in queues), 1) + 1
    while unfilled := [one for one in queues if not one.exhausted and len(one.rows) < per_lane]:
        if (room := limit - sum(min(len(one.rows), per_lane) for one in queues)) <= 0:
            return
        share = min(-(-room // len(unfilled)), per_lane)
        for route in {one.route for one in unfilled}:
            some = {one.number: one for one in unfilled if one.route == route}
            wanted = {number: share + spare * one.in_flight for number, one in some.items()}
            parts = [{"lane": n, "after": some[n].after, "limit": wanted[n]} for n in some]
            for seq, number, size in sorted(await tx.union("ready-seqs", parts, route=route)):
                wanted[number] -= 1
                some[number].after = seq
                if seq not in skip:
                    some[number].rows.append((seq, size))
            for number, missing in wanted.items():
                some[number].exhausted = missing > 0
