"""The division of partitions among the members of a RabbitMQ group."""

from hypothesis import given
from hypothesis import strategies as st

from postroom.brokers.rabbitmq.assignment import assign

PARTITIONS = st.integers(1, 64)
CLAIMS = st.lists(st.lists(st.integers(0, 70), unique=True), min_size=1, max_size=8)


@given(PARTITIONS, CLAIMS)
def test_any_claims_give_an_even_and_stable_division(partitions, claims):
    owned = assign(partitions, {str(member): one for member, one in enumerate(claims)})

    sizes = [len(one) for one in owned.values()]
    assert sorted(number for one in owned.values() for number in one) == [*range(partitions)]
    assert max(sizes) - min(sizes) <= 1
    assert assign(partitions, owned) == owned


@given(PARTITIONS, st.integers(2, 9), st.integers(0, 8))
def test_only_the_partitions_of_a_joining_or_leaving_member_move(partitions, members, which):
    member = str(which % members)
    before = assign(partitions, {str(n): [] for n in range(members) if str(n) != member})

    joined = assign(partitions, {**before, member: []})
    left = assign(partitions, {one: joined[one] for one in before})

    assert all(set(joined[one]) <= set(before[one]) & set(left[one]) for one in before)


def test_members_that_join_in_turn_get_about_as_many_lanes():
    owned = {}
    for member in "abc":
        owned = assign(12, {**owned, member: []})

    assert max(sum(lane % 12 in one for lane in range(64)) for one in owned.values()) == 22
