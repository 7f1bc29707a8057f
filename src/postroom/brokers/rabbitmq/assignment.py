"""Divide a group's partitions among its members. Pure functions."""

from collections.abc import Mapping, Sequence

from postroom.brokers.partitions import fair_share, interleaved


def assign(partitions: int, claims: Mapping[str, Sequence[int]]) -> dict[str, list[int]]:
    """Return the partitions of each member, given those that it claims now, oldest claim first.

    Members rank by id. Each keeps its oldest claims up to its share, unless a member before it
    keeps the same partition; the free partitions then fill the shares.
    """
    members = sorted(claims)
    shares = {one: fair_share(partitions, len(members), rank) for rank, one in enumerate(members)}
    free = set(range(partitions))
    owned: dict[str, list[int]] = {}
    for member in members:
        owned[member] = [one for one in claims[member][: shares[member]] if one in free]
        free -= set(owned[member])
    remaining = (one for one in interleaved(partitions) if one in free)
    for member in members:
        owned[member] += [next(remaining) for _ in range(shares[member] - len(owned[member]))]
    return owned
