"""Lanes: the partitions of a route that relays divide among themselves."""

from dataclasses import dataclass
from zlib import crc32

LANES = 64
"""Lanes per route. Fixed, because writers in any language must agree with every relay."""


@dataclass(frozen=True, slots=True, order=True)
class Lane:
    """A lane as held by its owner; `epoch` increases with every change of owner."""

    route: str
    number: int
    epoch: int


def lane_of(key: str | None, message_id: str) -> int:
    """Return the lane of a key: the CRC-32 of its UTF-8 bytes modulo 64.

    Without a key, the id is hashed, in its canonical text form (lower case, with hyphens).
    """
    return crc32((message_id if key is None else key).encode()) % LANES
