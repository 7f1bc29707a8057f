"""Partitions of a consumer group, for brokers that have none of their own. Pure functions."""

from postroom.lane import LANES, lane_of
from postroom.message import Message

MAX_PARTITIONS = LANES
"""A partition is a set of lanes, so there cannot be more."""


def check_partitions(partitions: int | None) -> None:
    """Raise ValueError unless this is a valid value of the option `partitions`."""
    if partitions is not None and not 1 <= partitions <= MAX_PARTITIONS:
        raise ValueError(f"partitions must be from 1 to {MAX_PARTITIONS}, not {partitions}")


def partition_of(message: Message, partitions: int) -> int:
    """Return a message's partition. Part of the wire format: all releases must agree."""
    return lane_of(message.key, message.id) % partitions


def fair_share(partitions: int, members: int, rank: int) -> int:
    """Return how many partitions a member should own. `rank` counts the members from 0."""
    each, extra = divmod(partitions, members)
    return each + (rank < extra)
