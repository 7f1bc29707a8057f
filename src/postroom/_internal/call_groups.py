"""An internal addition to the store contract: check several calls of handlers at once."""

from collections.abc import Collection, Sequence
from typing import Protocol, runtime_checkable

from postroom.lane import Lane
from postroom.statement import Statement


@runtime_checkable
class CallGroups(Protocol):
    """Optional: without it, each call has its own lookup and its own transaction."""

    async def count_marked(self, consumer: str, message_ids: Sequence[str]) -> int:
        """Return how many of the distinct ids the consumer's inbox has."""
        ...

    def owned_many(self, lanes: Collection[Lane]) -> Statement:
        """Return the statement that counts the lanes that still have their epochs."""
        ...
