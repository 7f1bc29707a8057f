"""Dividing partitions among the members of a group."""

from dataclasses import replace

import pytest

from postroom.brokers.membership import Member, Snapshot, assignment, encode


def settled(partitions, members):
    members = list(members)
    for _ in range(2):  # one round to give up, and one to take
        for rank, one in enumerate(members):
            members[rank] = replace(one, owns=(*assignment(partitions, members, rank, one.owns),))
    shares = [len(one.owns) for one in members]
    assert sorted(number for one in members for number in one.owns) == list(range(partitions))
    assert max(shares) - min(shares) <= 1
    return members


@pytest.mark.parametrize("partitions", [1, 5, 12, 64])
def test_a_join_or_leave_moves_only_that_members_partitions(partitions):
    members = []
    for name in "abcdefg":
        after = settled(partitions, [*members, Member(name=name, until=1, owns=())])
        assert all(set(new.owns) <= set(old.owns) for old, new in zip(members, after, strict=False))
        members = after
    for rank in (3, 0, 4, 1, 0, 1):
        del members[rank]
        after = settled(partitions, members)
        assert all(set(old.owns) <= set(new.owns) for old, new in zip(members, after, strict=True))
        members = after


def test_partitions_with_one_more_lane_go_to_different_members():
    members = settled(12, [Member(name=name, until=1, owns=()) for name in "abc"])

    lanes = [sum(lane % 12 in one.owns for lane in range(64)) for one in members]

    assert sorted(lanes) == [21, 21, 22]


def test_a_member_whose_lease_has_ended_is_left_out():
    members = [Member(name="a", until=10, owns=(0,)), Member(name="b", until=11, owns=(1,))]

    assert Snapshot(data=encode(members), now=10).members() == members[1:]


@pytest.mark.parametrize("data", [b"", b"\xff", b"7", b"[7]", b'[{"name": "a"}]'])
def test_an_unreadable_record_has_no_members(data):
    assert Snapshot(data=data, now=0).members() == []
