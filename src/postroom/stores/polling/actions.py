"""Replay and discard rows, with the inbox records of stored messages."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple, cast

from postroom.message import State
from postroom.store import consumer_of
from postroom.stores.actions import set_back
from postroom.stores.polling import settling
from postroom.stores.rows import message_mark, seen_key
from postroom.stores.sql.dialect import Match, Transaction


class _Stored(NamedTuple):
    consumer: str
    id: str
    state: str
    key: str | None
    version: object  # SQLite allows any type

    @property
    def mark(self) -> Mapping[str, object]:
        return message_mark(self.consumer, self.id)


async def _lock(tx: Transaction, seqs: Sequence[int]) -> list[_Stored]:
    """Lock and return the rows among these that a consumer has stored."""
    rows = await tx.rows("lock-stored", seqs=list(seqs))
    return [_Stored(consumer_of(route) or "", *rest) for route, *rest in rows]


class StepwiseActions:
    """The operator actions of a `Dialect`, in simple statements; PostgreSQL does them in SQL."""

    _mark_discarded = "mark-discarded"
    """The query that adds an inbox row, unless it exists."""

    async def reset_versions(self, tx: Transaction, seqs: Sequence[int]) -> None:
        """Lower the key versions of the handled messages among these rows."""
        replayed: dict[tuple[str, str], set[int]] = defaultdict(set)
        for row in await _lock(tx, seqs):
            if row.state == State.SENT and row.key is not None and isinstance(row.version, int):
                replayed[row.consumer, row.key].add(row.version)
        for (consumer, key), versions in sorted(replayed.items()):
            values = seen_key(consumer, key)
            for last, gapless in await tx.rows("lock-version", **values):
                if (version := set_back(last, versions, gapless=bool(gapless))) is not None:
                    await tx.change("set-version", version=version, **values)

    async def replay(self, tx: Transaction, matches: Sequence[Match]) -> int:
        """Make these rows ready, and delete their inbox rows and start counts."""
        stored = await _lock(tx, [match.seq for match in matches])
        await tx.change_many("delete-start", [row.mark for row in stored])
        await tx.change_many("delete-mark", [row.mark for row in stored if row.state == State.SENT])
        sent = sorted(match.seq for match in matches if match.state == State.SENT)
        if sent and "mark-replayed" in tx.sql:
            # A separate statement: MySQL may assign `state` before another assignment reads it.
            await tx.change("mark-replayed", seqs=sent)
        kept = {match.seq for match in matches if match.blocks or match.state == State.WAITING}
        count = await tx.change("replay-in-place", seqs=sorted(kept)) if kept else 0
        if moved := [match.seq for match in matches if match.seq not in kept]:
            new_seqs = await cast("settling.Transaction", tx).new_seqs(len(moved))
            pairs = list(zip(moved, new_seqs, strict=True))
            count += await tx.change("replay-at-end", pairs=pairs)
        return count

    async def discard(
        self,
        tx: Transaction,
        matches: Sequence[Match],
        states: Sequence[State],  # noqa: ARG002 - no row changes its state in a locked lane
    ) -> int:
        """Delete these rows, and mark stored messages in their consumer's inbox."""
        seqs = [match.seq for match in matches]
        await tx.change_many(self._mark_discarded, [row.mark for row in await _lock(tx, seqs)])
        return await tx.change("delete", seqs=seqs)
