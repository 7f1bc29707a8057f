"""Record a group's live subscriptions and their partitions, and divide the partitions evenly.

The record is one JSON document in the broker, which every member changes by compare-and-set.
"""

import json
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Protocol

from postroom.broker import QueueStatus
from postroom.brokers.client import StorageFull
from postroom.brokers.partitions import fair_share, interleaved


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One subscription of a group."""

    name: str
    until: int
    """When its lease ends, in milliseconds since 1970 by the broker's clock."""
    owns: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """A group's record as read from the broker."""

    data: bytes
    now: int
    """The broker's time, in milliseconds since 1970."""
    revision: int = 0
    """For a broker that compares revisions instead of contents."""

    def members(self) -> list[Member]:
        """Return the live members in the order of joining; none if the record is unreadable."""
        try:
            found = [
                Member(
                    name=str(one["name"]), until=int(one["until"]), owns=(*map(int, one["owns"]),)
                )
                for one in json.loads(self.data)
            ]
        except ValueError, TypeError, KeyError, OverflowError:
            return []
        return [one for one in found if one.until > self.now]

    def describe(self, queue: QueueStatus) -> QueueStatus:
        """Return the group's queue with its live members and their partitions."""
        owners = {member.name: sorted(member.owns) for member in self.members()}
        return replace(queue, consumers=len(owners), owners=owners)


class MemberStore(Protocol):
    """Keeps a group's record. Both methods raise BrokerUnavailable."""

    async def read(self) -> Snapshot:
        """Return the record, which is empty if it does not exist."""
        ...

    async def replace(self, old: Snapshot, data: bytes) -> bool:
        """Write the record unless it has changed since `old`; return whether it was written."""
        ...


class NoMemberStore:
    """For a group that has no place for its record; its members take abandoned partitions."""

    async def read(self) -> Snapshot:
        """Return an empty record."""
        return Snapshot(data=b"", now=0)

    async def replace(self, old: Snapshot, data: bytes) -> bool:  # noqa: ARG002 - not stored
        """Raise StorageFull."""
        raise StorageFull("there is no place for leases")


def encode(members: Sequence[Member]) -> bytes:
    """Return the record of these members."""
    return json.dumps([asdict(one) for one in members]).encode() if members else b""


def assignment(
    partitions: int, members: Sequence[Member], rank: int, reading: Collection[int]
) -> list[int]:
    """Return the partitions that the member at `rank` should read: its own first, then free ones.

    Ranks follow the order of joining. So a join never raises another member's share and a leave
    never lowers one, and only the partitions that must move do so.
    """
    taken = {number for one in members for number in one.owns}
    order = interleaved(partitions)
    own = [number for number in order if number in members[rank].owns]
    own.sort(key=lambda number: number not in reading)
    free = [number for number in order if number not in taken]
    return [*own, *free][: fair_share(partitions, len(members), rank)]
