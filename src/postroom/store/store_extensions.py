"""Internal additions to the store contract, which third-party stores need not know."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from enum import IntEnum
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from postroom.store import Query
from postroom.store.lane import Lane
from postroom.store.statement import Statement

if TYPE_CHECKING:
    from postroom.store.reconciling import SentRow

IDLE_INTERVALS = 100
"""The number of intervals in a retention window; those with an idle consumer do not count."""
POSITIONS_KEPT = "positions_kept"
"""True in the audit record of a replay that recorded the first seq of each row that it moved."""
LOAD_AWARE_DRIVERS = frozenset({"memory", "sqlite", "postgresql", "mysql", "mssql"})
"""Their `lease` takes a `Load` in place of True."""


@runtime_checkable
class CallGroups(Protocol):
    """Optional: without it, each call of a handler has its own lookup and its own transaction."""

    async def count_marked(self, consumer: str, message_ids: Sequence[str]) -> int:
        """Return how many of the distinct ids the consumer's inbox has."""
        ...

    def owned_many(self, lanes: Collection[Lane]) -> Statement:
        """Return the statement that counts the lanes that still have their epochs."""
        ...


@runtime_checkable
class MarksOnServer(Protocol):
    """Optional: without it, the check for a failover is a statement of its own."""

    def mark_on_server(self, mark: Statement, server: str) -> Statement | None:
        """Return a form of `mark` that inserts nothing on other servers; None if there is none."""
        ...


@runtime_checkable
class VersionAges(Protocol):
    """Optional: the ages of key versions, except gapless ones, for pruning without inbox rows."""

    async def consumers_with_state(self, *, before: datetime) -> Collection[str]:
        """Return the consumers that have key versions or start counts from before then."""
        ...

    async def last_version_change(self, consumer: str, *, before: datetime) -> datetime | None:
        """Return the time of the consumer's newest key version from before then."""
        ...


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


class Load(IntEnum):
    """Whether a process that can serve a route has room for more of its messages."""

    AVAILABLE = 1
    BUSY = 2
    """Every slot is in use."""
    STALLED = 3
    """Every slot has a slow handler."""


class ResumedLanes(list[Lane]):
    """The lanes of a sweep; a store that does not know this class treats it as a list."""

    def __init__(self, lanes: Iterable[Lane], *, resumed: Iterable[Lane]) -> None:
        super().__init__(lanes)
        self.resumed = list(resumed)
        """Those that are new, or were paused. Their owner has none of their rows in memory."""
