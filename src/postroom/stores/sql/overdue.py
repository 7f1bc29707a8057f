"""Give overdue scheduled rows their place among the later rows of their keys.

A message that is put within a second of a scheduled message's due time may go first. After a pause
or downtime, the first 10,000 overdue messages of a route still get their place in the order, unless
their key has a retry or a replay waiting.
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from postroom._internal.clock import from_micros
from postroom.message import State
from postroom.store import Query
from postroom.store.lane import Lane, lane_of
from postroom.stores.overdue import MAX_ROWS, KeyedRow, Moves, moves_by_key
from postroom.stores.rows import by_route
from postroom.stores.sql import positions
from postroom.stores.sql.admin import filtered
from postroom.stores.sql.dialect import Dialect, Transaction

_BATCH = 500


async def place_overdue(dialect: Dialect, lanes: Sequence[Lane]) -> None:
    """Run on resumed lanes, before the sweep that makes the placed rows ready."""
    for resumed in by_route(lanes).values():
        if await dialect.read(partial(_plan, lanes=resumed)):
            await dialect.write(partial(_place, lanes=resumed))


async def _place(tx: Transaction, lanes: Sequence[Lane]) -> None:
    if not tx.single_writer:
        numbers = [{"route": lane.route, "number": lane.number} for lane in lanes]
        await tx.change_many("lock-lanes", numbers)
    epochs = {(route, number): epoch for route, number, epoch, _ in await tx.rows("lanes")}
    ours = [lane for lane in lanes if epochs.get((lane.route, lane.number)) == lane.epoch]
    plan = await _plan(tx, ours, locking=True) if ours else []
    # A replayed row's position is recorded under its seq.
    replayed = await positions.first_seqs(tx, [seq for moves in plan for seq in moves]) or {}
    pairs = [pair for moves in plan if replayed.keys().isdisjoint(moves) for pair in moves.items()]
    if not pairs:
        return
    # In two steps, because each seq must be unique after each row.
    for step in ([[old, -new] for old, new in pairs], [[-new, new] for _, new in pairs]):
        for start in range(0, len(step), _BATCH):
            await tx.change("place", pairs=step[start : start + _BATCH])


async def _plan(tx: Transaction, lanes: Sequence[Lane], *, locking: bool = False) -> list[Moves]:
    """Return the moves in these lanes of one route."""
    query = Query(route=lanes[0].route)
    now = from_micros(await tx.value("store-time"))
    overdue, _ = await _read(tx, lanes, replace(query, due_before=now), State.SCHEDULED)
    if overdue and locking:
        # A caller may be moving or cancelling a row, or rely on its not having started.
        rows = await tx.rows("lock-due", seqs=[row.seq for row in overdue], state="scheduled")
        locked = {seq: due_at for due_at, seq in rows}
        overdue = [row._replace(due_at=locked[row.seq]) for row in overdue if row.seq in locked]
    if not overdue:
        return []
    later = replace(query, after_seq=overdue[0].seq)
    states = (State.READY, State.HELD, State.WAITING, State.DEAD)
    pages = [await _read(tx, lanes, later, state) for state in states]
    last_seq = min(last_seq for _, last_seq in pages)
    queued = [row for page, _ in pages for row in page if row.seq <= last_seq]
    return list(moves_by_key([*overdue, *queued]))


async def _read(
    tx: Transaction, lanes: Sequence[Lane], query: Query, state: State
) -> tuple[list[KeyedRow], float]:
    """Return the first rows that have a key, and the seq up to which none is missing."""
    more = {"after_seq": query.after_seq or None}  # `seq > 0` would choose the primary key
    sql, values = filtered(
        tx.sql, "ordered-rows", query, (state,), blocking=state is State.DEAD, more=more
    )
    page = await tx.fetch(sql, {**values, "limit": MAX_ROWS, "unsent": 0})
    numbers = {lane.number for lane in lanes}
    rows = [
        KeyedRow(seq, key, state, max(created_at, deliver_at or 0))
        for seq, message_id, _, key, _, _, created_at, deliver_at, *_ in page
        if isinstance(key, str) and lane_of(key, message_id) in numbers
    ]
    return rows, page[-1][0] if len(page) == MAX_ROWS else math.inf
