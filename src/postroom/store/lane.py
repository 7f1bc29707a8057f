"""Lanes: the partitions of a route that relays divide among themselves."""

from collections.abc import Container, Iterable
from dataclasses import dataclass
from datetime import datetime
from zlib import crc32

LANES = 64
"""Lanes per route. Fixed, because writers in any language must agree with every relay."""


@dataclass(frozen=True, slots=True, order=True)
class Lane:
    """A lane as held by its owner; `epoch` increases with every change of owner."""

    route: str
    number: int
    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause:
    """An operator's pause of a route or, on its inbox route, of a consumer."""

    route: str
    since: datetime
    actor: str
    reason: str = ""


class LeasedLanes(list[Lane]):
    """Optional: a result of `Store.lease` that also tells how lanes are changing owners."""

    def __init__(
        self,
        lanes: Iterable[Lane],
        *,
        abandoned: Container[tuple[str, int]],
        surplus: int,
        pauses: Iterable[Pause] = (),
        relays: Iterable[str] = (),
    ) -> None:
        """`abandoned` holds routes and lane numbers."""
        super().__init__(lanes)
        self.abandoned = {lane for lane in self if (lane.route, lane.number) in abandoned}
        """The lanes that this renewal took from an owner whose lease had expired."""
        self.surplus = surplus
        """How many lanes above its share the owner keeps, because they are busy."""
        self.pauses = tuple(pauses)
        """The pauses of a `Pausable` store, so that a relay needs no query for them."""
        self.relays = frozenset(relays)
        """The names of all live relays and workers, if the store tells them."""


def lane_of(key: str | None, message_id: str) -> int:
    """Return the lane of a key: the CRC-32 of its UTF-8 bytes modulo 64.

    Without a key, the id is hashed, in its canonical text form (lower case, with hyphens).
    """
    return crc32((message_id if key is None else key).encode()) % LANES
