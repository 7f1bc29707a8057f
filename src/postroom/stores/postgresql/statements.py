"""Build the statements that run in the caller's transaction."""

import os
import random
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from postroom.store import Addressed
from postroom.store.statement import Statement
from postroom.stores.rows import columns_of, new_row
from postroom.stores.sql.statements import Values

_ARRAYS = {
    "ids": "id",
    "routes": "route",
    "lanes": "lane",
    "versions": "version",
    "deliver_ats": "deliver_at",
    "expires_ats": "expires_at",
    "keys": "key",
    "types": "type",
    "topics": "topic",
    "content_types": "content_type",
    "headers": "headers",
    "payloads": "payload",
}
"""Maps each array parameter of the multi-row insert to the column that it fills."""
_LIKE_FIRST = {"route", "type", "topic", "content_type", "headers"}

_MARKS = {"mark", "mark-behind"}
_SECOND = 1_000_000
_MANY = {"cancel", "move", "overdue", "mark-many", "mark-many-behind", "keep", "has-epoch"}
_MANY |= {"lock-claimants", "free-claims"}

# Not `secrets`, whose system call releases the GIL, nor the shared generator, which users may seed.
_nonces = random.Random()  # noqa: S311


def insert(sql: Mapping[str, str], messages: Sequence[Addressed], now: int | None) -> Statement:
    """Return one statement for all rows; the database decides which of them are scheduled."""
    rows = [new_row(message, 0) for message in messages]
    if len(rows) == 1 and now is None and rows[0]["deliver_at"] is None:
        return Statement(sql["insert-one"], rows, "insert")
    if not rows:
        return Statement(sql["insert-many"], [], "insert")
    return Statement(sql["insert-many"], [{**_arrays(rows), "now": now}], "insert")


def insert_external(
    sql: Mapping[str, str], messages: Sequence[Addressed], routes: Collection[str], now: int | None
) -> Statement:
    """Return one statement for all rows, in which those of these routes are sent and marked."""
    many = _arrays([new_row(message, 0) for message in messages])
    many["externals"] = [message.route in routes for message in messages]
    return Statement(sql["insert-external"], [{**many, "now": now}], "insert")


def _arrays(rows: Sequence[Values]) -> dict[str, list[Any]]:
    """Leave out the values that `new-rows-given` can supply; psycopg converts each in Python."""
    arrays = {}
    for name, column in _ARRAYS.items():
        values = [row[column] for row in rows]
        implied = values[0] if values and column in _LIKE_FIRST else None
        arrays[name] = values[:1] if values.count(implied) == len(values) else values
    return arrays


def statement(
    sql: Mapping[str, str], name: str, rows: Sequence[Values], now: int | None
) -> Statement:
    """Return the named query with its rows; a multi-row query gets each column as an array."""
    if name in _MARKS:
        # The nonce replaces the microseconds of `handled_at`; an injected time must stay exact.
        # Forked processes draw the same numbers, so each adds its id.
        nonce = (_nonces.getrandbits(32) + os.getpid() if now is None else now) % _SECOND
        return Statement(sql[name], [{**row, "nonce": nonce, "now": now} for row in rows], name)
    if name == "has-epoch" and len(rows) == 1:  # arrays take longer to encode and to plan
        return Statement(sql["has-epoch-one"], rows, name)
    if name not in _MANY:
        return Statement(sql[name], [{**row, "now": now} for row in rows], name)
    if not rows:
        return Statement(sql[name], [], name)
    return Statement(sql[name], [{**columns_of(rows), "now": now}], name)


def mark_on_server(sql: Mapping[str, str], mark: Statement, server: str) -> Statement | None:
    """Return `mark` with the server as a condition; None if a subclass has changed its SQL."""
    if mark.name not in _MARKS or mark.sql != sql[mark.name]:
        return None
    rows = [{**row, "server": server} for row in mark.rows]
    return Statement(sql[f"{mark.name}-on-server"], rows, mark.name, mark.place)
