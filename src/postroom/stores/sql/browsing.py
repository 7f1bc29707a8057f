"""Read the few columns that lists of dead, blocking and scheduled rows need."""

import json
import re
from collections.abc import Sequence
from typing import Any

from postroom.message import Entry, State
from postroom.store import Query
from postroom.store.browsing import DeadRows, Place
from postroom.stores.rows import entry_of, text_of
from postroom.stores.sql.admin import filtered
from postroom.stores.sql.dialect import Transaction

_ESCAPED_BYTE = re.compile("[\udc80-\udcff]")


async def dead_rows(tx: Transaction, first_seq: int, last_seq: int) -> DeadRows:
    """Return the dead rows in this range."""
    values = {"first_seq": first_seq, "last_seq": last_seq}
    if "dead-columns" in tx.sql:
        # A JSON array for each column is read much faster than as many rows.
        (columns,) = await tx.fetch(tx.sql["dead-columns"], values)
        rows = DeadRows(*map(_array, columns))
    else:
        rows = DeadRows(*zip(*await tx.rows("dead-rows", **values), strict=True))
        rows = rows._replace(errors=[one.partition("\n")[0] for one in rows.errors])
    return rows


async def blocked_heads(tx: Transaction, query: Query, limit: int) -> list[Place]:
    """Return the first rows that wait or park their key, in `seq` order."""
    rows = [
        *await _places(tx, query, State.WAITING, "first-waiting", limit),
        *await _places(tx, query, State.DEAD, "first-parked", limit),
    ]
    # A row that died between the two statements is in both results.
    places = {seq: _place(created, seq, route) for seq, route, created, _ in rows}
    return [places[seq] for seq in sorted(places)[:limit]]


async def next_scheduled(tx: Transaction, query: Query, limit: int) -> list[Place]:
    """Return the scheduled rows that are due first."""
    rows = await _places(tx, query, State.SCHEDULED, "first-scheduled", limit)
    return [_place(due, seq, route) for seq, route, _, due in rows]


async def entries_at(tx: Transaction, seqs: Sequence[int]) -> list[Entry]:
    """Return the rows with these seqs."""
    if not seqs:
        return []
    sql, values = filtered(tx.sql, "find", Query(), (), seqs=seqs, more={"after_seq": None})
    return [entry_of(row) for row in await tx.fetch(sql, {**values, "limit": len(seqs)})]


async def types(tx: Transaction, query: Query, limit: int) -> list[str]:
    """Return the type of each matching row."""
    more = {"after_seq": None}
    name = "held-types" if State.HELD in query.states else "types"
    sql, values = filtered(tx.sql, name, query, query.states, page="unordered", more=more)
    return [text_of(kind) for (kind,) in await tx.fetch(sql, {**values, "limit": limit})]


async def _places(
    tx: Transaction, query: Query, state: State, page: str, limit: int
) -> Sequence[Any]:
    # Even `seq > 0` would let the planner choose the primary key.
    more = {"after_seq": query.after_seq or None}
    name = "dead-places" if state is State.DEAD else "due-places"
    sql, values = filtered(tx.sql, name, query, [state], page=page, more=more)
    return await tx.fetch(sql, {**values, "limit": limit})


def _place(at: object, seq: int, route: str | bytes) -> Place:
    """Another program may have stored text as a time."""
    return Place(at if isinstance(at, int) else 0, seq, text_of(route))


def _array(text: str | bytes | None) -> list[Any]:
    """Parse a JSON array; bytes that are not UTF-8 are escaped as `text_of` does."""
    if isinstance(text, bytes):
        text = _ESCAPED_BYTE.sub(
            lambda found: f"\\\\x{ord(found[0]) & 0xFF:02x}", text.decode(errors="surrogateescape")
        )
    values: list[Any] = json.loads(text or "[]")
    return values
