"""Read ready rows, dividing the batch evenly among the owned lanes."""

import json
from collections.abc import Collection, Iterator, Sequence
from itertools import islice
from typing import Any

from postroom.message import Entry
from postroom.store.lane import Lane
from postroom.stores.rows import entry_of
from postroom.stores.sqlite.session import Session

_PAYLOAD = 19


def read(
    session: Session,
    lanes: Sequence[Lane],
    *,
    limit: int,
    per_lane: int,
    max_bytes: int,
    skip: Collection[int],
) -> list[Entry]:
    """Return entries, oldest first, from one snapshot and without locking."""
    with session.reading():
        seqs = choose(session, lanes, limit=limit, per_lane=per_lane, skip=skip)
        if not seqs:
            return []
        rows = session.fetch(session.sql["ready-rows"], {"seqs": json.dumps(seqs)})
        return [entry_of(row) for row in _within(max_bytes, rows)]


def choose(
    session: Session, lanes: Sequence[Lane], *, limit: int, per_lane: int, skip: Collection[int]
) -> list[int]:
    """Return the sorted seqs to read. Lanes get equal shares, and unused ones are redistributed."""
    chosen: list[int] = []
    last = dict.fromkeys(lanes, 0)
    taken = dict.fromkeys(lanes, 0)
    places = json.dumps([(lane.route, lane.number) for lane in lanes])
    unfilled = [lanes[index] for (index,) in session.rows("lanes-with-ready", places=places)]
    while unfilled and len(chosen) < limit:
        quota = max(1, (limit - len(chosen)) // len(unfilled))
        for lane in list(unfilled):
            wanted = min(quota, per_lane - taken[lane], limit - len(chosen))
            seqs = _ready_seqs(session, lane, after=last[lane], count=wanted, skip=skip)
            chosen += seqs
            taken[lane] += len(seqs)
            if len(seqs) < wanted or taken[lane] >= per_lane:
                unfilled.remove(lane)
            if seqs:
                last[lane] = seqs[-1]
            if len(chosen) >= limit:
                break
    return sorted(chosen)


def _ready_seqs(
    session: Session, lane: Lane, *, after: int, count: int, skip: Collection[int]
) -> list[int]:
    rows = session.connection.execute(session.sql["ready-seqs"], (lane.route, lane.number, after))
    fresh = (seq for (seq,) in rows if seq not in skip)
    try:
        return list(islice(fresh, count))
    finally:
        rows.close()


def _within(max_bytes: int, rows: Iterator[Sequence[Any]]) -> Iterator[Sequence[Any]]:
    """Yield rows while their payloads fit in `max_bytes`, but at least one."""
    room, first = max_bytes, True
    for row in rows:
        payload = row[_PAYLOAD]
        room -= len(payload) if isinstance(payload, bytes | str) else 0
        if room < 0 and not first:
            return
        first = False
        yield row
