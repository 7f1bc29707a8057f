"""An internal addition to the store contract: remember where a replayed row was at first."""

from collections.abc import Mapping, Sequence
from typing import Protocol, runtime_checkable

from postroom.abilities.reconciling import SentRow
from postroom.store import Query

POSITIONS_KEPT = "positions_kept"
"""True in the audit record of a replay that recorded the first seq of each row that it moved."""


@runtime_checkable
class Positioned(Protocol):
    """Optional: a store whose replays keep the first seq of each row with a key."""

    async def ordered_rows(self, query: Query, *, limit: int) -> Sequence[SentRow]:
        """Return the matching rows that are neither scheduled nor dead, in `seq` order."""
        ...

    async def first_seqs(self, seqs: Sequence[int]) -> Mapping[int, int] | None:
        """Return the first seq of those rows that were moved; None if that cannot be read."""
        ...

    async def replay_rows(self, query: Query, seqs: Sequence[int], *, actor: str) -> int:
        """Replay those of the rows that match the query, in the given order; return how many."""
        ...
