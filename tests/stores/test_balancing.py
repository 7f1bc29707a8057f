"""Lanes are divided evenly among any number of processes."""

from collections import Counter

import pytest

from postroom.store.lane import LANES
from postroom.stores.balancing import share


def renew_all(live, owners):
    """Renew each relay once; return how many lanes changed their owner."""
    moved = 0
    for relay in live:
        shares = share(relay, live, owners)
        owners |= dict.fromkeys(shares.give) | dict.fromkeys(shares.take, relay)
        moved += len(shares.give) + len(shares.take)
    return moved


def balanced(count):
    live, owners = {}, {("route", number): None for number in range(LANES)}
    for number in range(count):
        live[f"relay-{number}"] = {"route": True}
        renew_all(live, owners)
    return live, owners


@pytest.mark.parametrize("count", [3, 9, 24, 40, 64, 70])
def test_shares_differ_by_one_lane_at_most(count):
    live, owners = balanced(count)

    counts = Counter(owners.values())

    assert None not in counts
    assert {counts[relay] for relay in live} <= {LANES // count, LANES // count + 1}
    assert renew_all(live, owners) == 0


@pytest.mark.parametrize("count", [3, 9, 24, 40])
def test_one_renewal_each_takes_over_the_lanes_of_a_dead_relay(count):
    live, owners = balanced(count)
    orphaned = Counter(owners.values())["relay-0"]

    del live["relay-0"]

    assert renew_all(live, owners) == orphaned
    assert set(owners.values()) == set(live)
