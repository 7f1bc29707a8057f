"""Order the scheduled rows that became due while nobody swept their lanes.

A sweep puts a due row at the end, which would be behind the rows that were put since it became
due. Instead, the rows of its key exchange their seqs. No other row gets a higher one, so none can
fall behind a put that has yet to commit.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from postroom.message import State

MAX_ROWS = 10_000
"""How many rows of each state are compared."""


class KeyedRow(NamedTuple):
    """An unsent row with a key."""

    seq: int
    key: str
    state: State
    due_at: int
    """When it was put or, if that is later, when it became due."""


Moves = dict[int, int]
"""The new seq of each row of one key that must wait for the next sweep, by its old seq."""


def moves_by_key(rows: Iterable[KeyedRow]) -> Iterator[Moves]:
    """Take one route's overdue rows, and its ready, held, waiting and parked ones after those."""
    by_key: dict[str, list[KeyedRow]] = defaultdict(list)
    for row in sorted(rows):
        by_key[row.key].append(row)
    for of_key in by_key.values():
        if moves := _moves(of_key):
            yield moves


def _moves(rows: Sequence[KeyedRow]) -> Moves:
    scheduled = [row for row in rows if row.state is State.SCHEDULED]
    if not scheduled:
        return {}
    queued = [row for row in rows if row.state is not State.SCHEDULED and row > scheduled[0]]
    if any(row.state in {State.WAITING, State.DEAD} for row in queued):
        return {}  # that row has been attempted, and may be running
    overdue = sorted(scheduled, key=lambda row: (row.due_at, row.seq), reverse=True)
    ordered = []
    for row in queued:
        while overdue and overdue[-1].due_at < row.due_at and overdue[-1].seq < row.seq:
            ordered.append(overdue.pop())
        ordered.append(row)
    seqs = sorted(row.seq for row in ordered)
    return {
        row.seq: seq
        for row, seq in zip(ordered, seqs, strict=True)
        if row.seq != seq or row.state is State.SCHEDULED
    }
