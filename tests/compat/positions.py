"""Replay sent messages, so that the store records their original positions."""

import json

from postroom.operations import Operations, Selection
from tests.compat import data

ORDER = ("first", "second", "third")
"""The messages of one key, as they were put. All have the same time."""
_QUERIES = {
    "positions": "select * from {}postroom_position order by seq",
    "audit log": "select action, count, detail from {}postroom_audit order by number",
}


async def _names_by_seq(store, prefix):
    entries = await data.entries(store)
    return {entry.seq: f"{prefix} seq of {data.name_of(entry.message)}" for entry in entries}


async def fill(database):
    """Leave the order third, second, first; return the positions and the replays' records."""
    store = database.store
    messages = [data.message(name, key="Köln") for name in ORDER]
    for message in messages:
        await data.send(store, database.begin, message)
    names = await _names_by_seq(store, "original")

    # The second replay of a row must keep its first position.
    first, second, _ = messages
    operations = Operations(database.application())
    for message in (first, second, first):
        replay = operations.replay_sent(Selection(ids=[message.id]))
        assert (await replay.apply(actor="Zoë")).count == 1
        await data.mark_sent(store)
    names = await _names_by_seq(store, "current") | names

    rows = database.read_rows(_QUERIES)
    positions = [row for row in rows["positions"] if row["seq"] in names]
    return {
        "positions": [{column: names[seq] for column, seq in row.items()} for row in positions],
        "audit log": [row | {"detail": json.loads(row["detail"])} for row in rows["audit log"]],
    }
