"""An internal addition to the store contract: prune consumers that leave no inbox rows."""

from collections.abc import Collection
from datetime import datetime
from typing import Protocol, runtime_checkable

IDLE_INTERVALS = 100
"""The number of intervals in a retention window; those with an idle consumer do not count."""


@runtime_checkable
class VersionAges(Protocol):
    """Optional: a store that tells the age of key versions; gapless ones are left out."""

    async def consumers_with_state(self, *, before: datetime) -> Collection[str]:
        """Return the consumers that have key versions or start counts from before then."""
        ...

    async def last_version_change(self, consumer: str, *, before: datetime) -> datetime | None:
        """Return the time of the consumer's newest key version from before then."""
        ...
