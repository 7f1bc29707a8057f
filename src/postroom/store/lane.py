"""Lanes: the partitions of a route that relays divide among themselves."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import IntEnum
from typing import Literal
from zlib import crc32

LANES = 64
"""Lanes per route. Fixed, because writers in any language must agree with every relay."""
type PauseCause = Literal[
    "operator", "failover", "unfinished_move", "missing_move", "older_code", "pruned_ids"
]
"""`older_code` is a worker that has started with the handlers from before a move, and `pruned_ids`
a delivery that is older than the consumer's inbox."""


@dataclass(frozen=True, slots=True, order=True)
class Lane:
    """A lane as held by its owner; `epoch` increases with every change of owner."""

    route: str
    number: int
    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause:
    """A pause of a route or, on its inbox route, of a consumer."""

    route: str
    since: datetime
    actor: str
    reason: str = ""
    """For people; code decides by `cause`."""
    cause: PauseCause = "operator"

    @property
    def is_for_move(self) -> bool:
        """Whether `postroom move` should end it: a resume could repeat or reorder messages."""
        return self.cause in {"unfinished_move", "missing_move", "older_code"}


class Load(IntEnum):
    """Whether a process has room for more messages; its heartbeat stores the number."""

    AVAILABLE = 1
    BUSY = 2
    """Every slot is in use."""
    STALLED = 3
    """Every slot has a slow handler."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lease:
    """The result of a renewal."""

    lanes: Sequence[Lane]
    """All that the relay now owns."""
    abandoned: frozenset[Lane] = frozenset()
    """The lanes that this renewal took from an owner whose lease had expired."""
    surplus: int = 0
    """How many lanes above its share the owner keeps, because they are busy."""
    pauses: Sequence[Pause] = ()
    """All current pauses, so that a relay needs no query for them."""
    relays: frozenset[str] = frozenset()
    """The names of all live relays and workers."""


def lane_of(key: str | None, message_id: str) -> int:
    """Return the lane of a key: the CRC-32 of its UTF-8 bytes modulo 64.

    Without a key, the id is hashed, in its canonical text form (lower case, with hyphens).
    """
    return crc32((message_id if key is None else key).encode()) % LANES
