"""Read ready rows of the owned lanes, each from its mark on."""

from collections.abc import Collection, Sequence
from typing import Any

from postroom.lane import Lane
from postroom.message import Entry
from postroom.stores.postgresql.marks import Candidate, Mark, Marks, Seen
from postroom.stores.postgresql.work import Work
from postroom.stores.rows import entry_of

_SEQ, _ROUTE, _NUMBER, _MARK, _NUDGES, _OLDEST, _POSITION, _FILE = 0, *range(21, 28)
"""Where the columns stand that are about the lane and not about the row."""
_VERIFIED_AT_ONCE = 16
"""Lanes per statement, so that none times out on a bloated index."""


async def read(
    work: Work,
    marks: Marks,
    lanes: Sequence[Lane],
    *,
    limit: int,
    per_lane: int,
    max_bytes: int,
    skip: Collection[int],
) -> list[Entry] | None:
    """Return entries, the oldest first, or None if the marks are invalid; one statement."""
    known, highest = marks.of(lanes), marks.highest
    rows = await work.rows(
        "read",
        served=list({lane.route for lane in lanes}),
        routes=[lane.route for lane in lanes],
        numbers=[lane.number for lane in lanes],
        marks=[mark.place for mark in known],
        nudges=[mark.nudges for mark in known],
        lookback=marks.lookback,
        limit=limit,
        per_lane=min(per_lane, limit),
        max_bytes=max_bytes,
        skip=list(skip),
    )
    # Of a lane without entries there is one row, with its mark alone.
    rows = sorted(rows, key=lambda row: row[_SEQ] or 0)
    if rows:
        seen, position, file = _seen(lanes, rows), rows[0][_POSITION], rows[0][_FILE]
        restarted = position < highest or marks.sequence_file not in {None, file}
        if restarted or any(one.contradicts_mark(position) for one in seen.values()):
            return None
        marks.sequence_file = file
        marks.learn(seen, rows[0][_OLDEST], skip)
    return [entry_of(row, typed=True) for row in rows if row[_SEQ] is not None]


async def any_hidden(work: Work, lanes: Sequence[Lane]) -> bool:
    """Tell whether one of the lanes has a ready row at or below its stored mark."""
    for start in range(0, len(lanes), _VERIFIED_AT_ONCE):
        some = lanes[start : start + _VERIFIED_AT_ONCE]
        routes, numbers = [lane.route for lane in some], [lane.number for lane in some]
        if await work.value("hidden-by-marks", routes=routes, numbers=numbers):
            return True
    return False


async def position(work: Work) -> Candidate:
    """Return how far marks may rise, and when; the order of the two is what matters."""
    place = await work.value("position")
    return Candidate(place, await work.value("own-transaction"))


def _seen(lanes: Sequence[Lane], rows: Sequence[Any]) -> dict[Lane, Seen]:
    """Return what was seen of each lane, from rows in order."""
    first: dict[tuple[str, int], Any] = {}
    for row in rows:
        first.setdefault((row[_ROUTE], row[_NUMBER]), row)
    places = {(lane.route, lane.number): lane for lane in lanes}
    return {
        places[place]: Seen(row[_MARK], row[_NUDGES], row[_SEQ]) for place, row in first.items()
    }


async def keep(work: Work, marks: Sequence[tuple[Lane, Mark]]) -> None:
    """Write these marks into the rows of their lanes, where nobody has nudged them."""
    await work.change(
        "keep-marks",
        routes=[lane.route for lane, _ in marks],
        numbers=[lane.number for lane, _ in marks],
        epochs=[lane.epoch for lane, _ in marks],
        marks=[mark.place for _, mark in marks],
        nudges=[mark.nudges for _, mark in marks],
    )
