"""The work of all routes, found at once so that idle ones cost little.

These results only decide when a route reads and sweeps, and never what it may send.
"""

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple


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


@dataclass(slots=True)
class PendingWork:
    """What some lanes have to do, by route; times are the store's, in microseconds."""

    now: int
    ready: set[str] = field(default_factory=set)
    next_due: dict[str, int] = field(default_factory=dict)
    needs_sweeps: set[str] = field(default_factory=set)
    """The routes that may have held rows to free."""
