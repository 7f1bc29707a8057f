"""Internal store contracts that find the work of all routes at once, so that idle ones cost little.

Their results only decide when a route reads and sweeps, and never what it may send.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple, Protocol

from postroom.store.lane import Lane


class WaitResult(Enum):
    """Why a store's `wait` has returned."""

    TIMEOUT = auto()
    POLL = auto()
    """There may have been puts that sent no notification."""
    COMMIT = auto()
    """Something has changed, perhaps an existing row."""


class NewRow(NamedTuple):
    """Where a row belongs; `due_at` is in microseconds, and None unless it waits for a time."""

    seq: int
    route: str
    lane: int
    state: str
    due_at: int | None


class ListsNewRows(Protocol):
    """A store that tells which routes a commit has put to."""

    last_wait: WaitResult

    async def new_rows(
        self, *, after: int, count: int, seqs: Collection[int]
    ) -> tuple[Sequence[NewRow], int]:
        """Return the rows of the next `count` seqs and of `seqs`, and the highest seq in use."""


@dataclass(slots=True)
class PendingWork:
    """What some lanes have to do, by route; times are the store's, in microseconds."""

    now: int
    ready: set[str] = field(default_factory=set)
    next_due: dict[str, int] = field(default_factory=dict)
    needs_sweeps: set[str] = field(default_factory=set)
    """The routes that may have held rows to free."""


class FindsWork(Protocol):
    """A store for which one poll of many routes is cheaper than a read and a sweep of each."""

    async def pending_work(self, lanes: Sequence[Lane]) -> PendingWork:
        """Return the work in these lanes; changes nothing."""
