"""Partitions of a consumer group, for brokers that have none of their own."""

from collections.abc import Sequence
from dataclasses import replace

from postroom.broker import QueueStatus
from postroom.message import Message
from postroom.store.lane import LANES, lane_of

MAX_PARTITIONS = LANES
"""A partition is a set of lanes, so there cannot be more."""
LAYOUT_MAX_AGE = 1.0
"""Seconds for which a publisher without the option assumes that a topic has no partitions."""
MOVE = (
    "correct the URL, or stop the relays, let the consumers finish, and move the group with "
    "`postroom topology MODULE:CONSUMER --apply`"
)


def check_partitions(partitions: int | None) -> None:
    """Raise ValueError unless this is a valid value of the option `partitions`."""
    if partitions is not None and not 1 <= partitions <= MAX_PARTITIONS:
        raise ValueError(
            f"partitions must be from 1 to {MAX_PARTITIONS}, not {partitions}; leave the option "
            "out to have none"
        )


def partition_of(message: Message, partitions: int) -> int:
    """Return a message's partition. Part of the wire format: all releases must agree."""
    return lane_of(message.key, message.id) % partitions


def fair_share(partitions: int, members: int, rank: int) -> int:
    """Return how many partitions a member should own. `rank` counts the members from 0."""
    each, extra = divmod(partitions, members)
    return each + (rank < extra)


def interleaved(partitions: int) -> list[int]:
    """Order the partitions so that those with one more lane are spread evenly among the others."""
    larger = LANES % partitions

    def position(number: int) -> float:
        if number < larger:
            return (number + 0.5) / larger
        return (number - larger + 0.5) / (partitions - larger)

    return sorted(range(partitions), key=position)


def total(parts: Sequence[QueueStatus]) -> QueueStatus:
    """Return the first status with the backlog of all these partitions."""
    return replace(
        parts[0],
        ready=sum(one.ready for one in parts),
        out=sum(one.out for one in parts),
        delayed=sum(one.delayed or 0 for one in parts),
        oldest_at=min((one.oldest_at for one in parts if one.oldest_at), default=None),
        was_read=any(one.was_read for one in parts),
        gaps=tuple(gap for part in parts for gap in part.gaps),
    )


def describe(partitions: int | None) -> str:
    """Return a value of the option `partitions` for a message."""
    return "no partitions" if partitions is None else f"partitions={partitions}"


def mismatch(what: str, found: int | None, wanted: int | None) -> str:
    """Describe how a client's `partitions` differs from the topology; `MOVE` is the fix."""
    return f"{what} has {describe(found)} in the broker, but the URL has {describe(wanted)}"


def unfinished(group: str, count: int, found: int | None, wanted: int | None) -> str:
    """Return the reason for refusing to move a group that has unfinished messages."""
    return (
        f"the group {group!r} cannot move from {describe(found)} to {describe(wanted)} while it "
        f"has {count} unfinished message{'' if count == 1 else 's'}, delayed retries included: "
        "stop the relays, let the consumers finish with the old URL, stop them, and apply again"
    )
