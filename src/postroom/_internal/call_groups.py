"""An internal addition to the store contract: check several calls of handlers at once."""

from collections.abc import Collection, Sequence
from typing import Protocol, runtime_checkable

from postroom.lane import Lane
from postroom.statement import Statement


@runtime_checkable
class CallGroups(Protocol):
    """Optional: without it, each call has its own lookup and its own transaction."""

    async def any_marked(self, consumer: str, message_ids: Sequence[str]) -> bool:
        """Return whether the consumer's inbox has one of the ids."""
        ...

    def owned_many(self, lanes: Collection[Lane]) -> Statement:
        """Return the statement that counts the lanes that still have their epochs."""
        ...
