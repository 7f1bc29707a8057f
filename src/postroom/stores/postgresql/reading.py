"""Read the ready rows of the owned lanes, starting at each lane's low-water mark."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from operator import attrgetter

from postroom.message import Entry
from postroom.store.lane import Lane
from postroom.stores.postgresql.low_water_marks import Candidate, Mark, Marks, Seen, Snapshot
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.rows import entry_of

_LANE = 24
"""The index of the column that describes a lane and the snapshot; NULL in the rows of entries."""
_VERIFIED_AT_ONCE = 16
"""Lanes per statement, so that none times out on a bloated index."""


async def read(
    tx: Transaction,
    marks: Marks,
    lanes: Sequence[Lane],
    *,
    limit: int,
    per_lane: int,
    max_bytes: int,
    skip: Collection[int],
) -> list[Entry] | None:
    """Return entries, oldest first, or None if the sequence went back. Runs one statement."""
    lanes = sorted(lanes, key=attrgetter("route"))
    known, highest = marks.of(lanes), marks.highest
    resets = marks.resets
    skip = frozenset(skip)
    rows = await tx.rows(
        "read",
        served=list({lane.route for lane in lanes}),
        routes=[lane.route for lane in lanes],
        numbers=[lane.number for lane in lanes],
        marks=[mark.start(skip) for mark in known],
        nudges=[mark.nudges for mark in known],
        lookback=marks.lookback,
        limit=limit,
        per_lane=min(per_lane, limit),
        max_bytes=max_bytes,
        skip=list(skip),
    )
    entries = [entry_of(row, typed=True) for row in rows if row[_LANE] is None]
    returned: dict[tuple[str, int], set[int]] = defaultdict(set)
    for entry in entries:
        returned[entry.route, entry.lane].add(entry.seq)
    if described := [lane for row in rows if (lane := row[_LANE]) is not None]:
        seen = {}
        for place, mark, nudges, first, *_ in described:
            lane = lanes[place - 1]
            seen[lane] = Seen(mark, nudges, first, returned[lane.route, lane.number])
        *_, oldest, newest, position, file, seq_above_position = described[0]
        if seq_above_position is not None:
            return None
        restarted = position < highest or marks.sequence_file not in {None, file}
        if restarted or any(one.contradicts_mark(position) for one in seen.values()):
            return None
        if marks.resets == resets:
            marks.sequence_file = file
            marks.learn(seen, Snapshot(oldest, newest, position), skip)
    return sorted(entries, key=attrgetter("seq"))


async def any_hidden(tx: Transaction, lanes: Sequence[Lane]) -> bool:
    """Return whether any of the lanes has, or may get, a ready row up to its stored mark."""
    for start in range(0, len(lanes), _VERIFIED_AT_ONCE):
        some = lanes[start : start + _VERIFIED_AT_ONCE]
        routes, numbers = [lane.route for lane in some], [lane.number for lane in some]
        if await tx.value("hidden-by-marks", routes=routes, numbers=numbers):
            return True
    return False


async def position(tx: Transaction) -> Candidate:
    """Return a new candidate for the marks; the position must be read before the transaction id."""
    place = await tx.value("position-for-marks")
    return Candidate(place, await tx.value("own-transaction"))


async def list_holders(tx: Transaction, candidate: Candidate) -> None:
    """Clear the candidate if no transaction that could have one of its seqs is still open."""
    if not await tx.value("may-list-locks"):
        return
    holders = {name for (name,) in await tx.rows("sequence-holders")}
    if None in holders:
        return
    candidate.narrow_holders(holders)
    if not candidate.holders:
        candidate.cleared_by = await tx.value("own-transaction")


async def keep(tx: Transaction, marks: Sequence[tuple[Lane, Mark]]) -> None:
    """Save these marks in their lanes' rows, unless `nudges` has changed since."""
    await tx.change(
        "keep-marks",
        routes=[lane.route for lane, _ in marks],
        numbers=[lane.number for lane, _ in marks],
        epochs=[lane.epoch for lane, _ in marks],
        marks=[mark.place for _, mark in marks],
        nudges=[mark.nudges for _, mark in marks],
    )
