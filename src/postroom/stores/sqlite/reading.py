"""Read ready rows, dividing the batch evenly among the owned lanes."""

import json
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from postroom.lane import Lane
from postroom.message import Entry
from postroom.stores.rows import entry_of
from postroom.stores.sqlite.errors import code_of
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
        return [entry_of(row) for row in _within(max_bytes, _ready_rows(session, seqs))]


def choose(
    session: Session, lanes: Sequence[Lane], *, limit: int, per_lane: int, skip: Collection[int]
) -> list[int]:
    """Return the sorted seqs to read. Lanes get equal shares, and unused ones are redistributed."""
    chosen: list[int] = []
    last = dict.fromkeys(lanes, 0)
    taken = dict.fromkeys(lanes, 0)
    hungry = list(lanes)
    while hungry and len(chosen) < limit:
        quota = max(1, (limit - len(chosen)) // len(hungry))
        for lane in list(hungry):
            wanted = min(quota, per_lane - taken[lane], limit - len(chosen))
            seqs = _ready_seqs(session, lane, after=last[lane], count=wanted, skip=skip)
            chosen += seqs
            taken[lane] += len(seqs)
            if len(seqs) < wanted or taken[lane] >= per_lane:
                hungry.remove(lane)
            if seqs:
                last[lane] = seqs[-1]
            if len(chosen) >= limit:
                break
    return sorted(chosen)


def fetch(session: Session, sql: str, values: Mapping[str, object]) -> Iterator[Sequence[Any]]:
    """Yield rows; text that is not UTF-8 is returned as bytes instead of failing the query."""
    done = 0
    try:
        for row in session.connection.execute(sql, values):
            yield row
            done += 1
    except sqlite3.OperationalError as error:
        # An error without a result code means that Python could not decode a text value.
        if code_of(error) is not None:
            raise
    else:
        return
    session.connection.text_factory = _text_or_bytes
    try:
        rows = session.connection.execute(sql, values).fetchall()
    finally:
        session.connection.text_factory = str
    yield from rows[done:]


def _ready_seqs(
    session: Session, lane: Lane, *, after: int, count: int, skip: Collection[int]
) -> list[int]:
    rows = session.connection.execute(session.sql["ready-seqs"], (lane.route, lane.number, after))
    fresh = (seq for (seq,) in rows if seq not in skip)
    try:
        return list(islice(fresh, count))
    finally:
        rows.close()


def _ready_rows(session: Session, seqs: Iterable[int]) -> Iterator[Sequence[Any]]:
    sql = session.sql["ready-rows"].replace("{columns}", session.sql["columns"])
    return fetch(session, sql, {"seqs": json.dumps(seqs)})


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


def _text_or_bytes(data: bytes) -> str | bytes:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data
