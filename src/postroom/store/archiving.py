"""What archives ask of a store: delete archived rows, and put them back."""

from collections.abc import Sequence
from datetime import datetime
from typing import Protocol, runtime_checkable

from postroom.message import Entry
from postroom.store.reconciling import Reconcilable


@runtime_checkable
class Archivable(Reconcilable, Protocol):
    """Optional: a store whose prune can be limited to rows that the caller has saved."""

    async def entries_at(self, seqs: Sequence[int]) -> Sequence[Entry]:
        """Return the rows that have these seqs, in any state."""
        ...

    async def prune_rows(self, seqs: Sequence[int], *, before: datetime, actor: str) -> int:
        """Do what `prune` does for `sent_before`, but delete no other sent rows than these.

        The audit record's detail is that of a `PruneRecord` with `archived`.
        """
        ...

    async def restore(self, rows: Sequence[Entry], *, actor: str) -> int:
        """Add the rows as ready replays, except those that the outbox has; return how many.

        The `seq` of each is its original position, or 0 if that is unknown. Each keeps its
        `created_at`. The audit record is a `replay`, with their `ids` in its JSON detail.
        """
        ...
