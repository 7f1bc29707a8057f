"""Prepare a consumer's stored messages for a replay; PostgreSQL does this in SQL."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from postroom.message import State
from postroom.store import consumer_of
from postroom.stores.actions import set_back
from postroom.stores.rows import message_mark, seen_key
from postroom.stores.sql.dialect import Transaction


class _Stored(NamedTuple):
    consumer: str
    id: str
    state: str
    key: str | None
    version: object  # SQLite allows any type

    @property
    def mark(self) -> Mapping[str, object]:
        return message_mark(self.consumer, self.id)


async def lock(tx: Transaction, seqs: Sequence[int]) -> list[_Stored]:
    """Lock and return the rows among these that a consumer has stored."""
    rows = await tx.rows("lock-stored", seqs=list(seqs))
    return [_Stored(consumer_of(route) or "", *rest) for route, *rest in rows]


async def reset_versions(tx: Transaction, seqs: Sequence[int]) -> None:
    """Lower the key versions of the handled messages among these rows."""
    replayed: dict[tuple[str, str], set[int]] = defaultdict(set)
    for row in await lock(tx, seqs):
        if row.state == State.SENT and row.key is not None and isinstance(row.version, int):
            replayed[row.consumer, row.key].add(row.version)
    for (consumer, key), versions in sorted(replayed.items()):
        values = seen_key(consumer, key)
        for last, gapless in await tx.rows("lock-version", **values):
            if (version := set_back(last, versions, gapless=bool(gapless))) is not None:
                await tx.change("set-version", version=version, **values)


async def unmark(tx: Transaction, seqs: Sequence[int]) -> None:
    """Delete the start counts of these rows, and the inbox rows of the handled ones."""
    stored = await lock(tx, seqs)
    await tx.change_many("delete-start", [row.mark for row in stored])
    await tx.change_many("delete-mark", [row.mark for row in stored if row.state == State.SENT])
