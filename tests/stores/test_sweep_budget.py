"""Searches of a sweep that walk over dead rows take a fixed share of the time, not more."""

from collections import Counter

import pytest

from postroom.stores.postgresql.search_budget import LONGEST_PAUSE, SHARE, Progress
from postroom.testing.clock import ManualClock


@pytest.mark.parametrize(("took", "pause"), [(0.01, 0.01 / SHARE), (30, LONGEST_PAUSE)])
def test_a_search_that_took_long_waits_for_its_share_or_a_minute(took: float, pause: float) -> None:
    clock = ManualClock()
    budget = Progress(clock.elapsed).of("orders").times

    with budget:
        clock.advance(took)

    clock.advance(pause - 0.001)
    assert not budget.left
    clock.advance(0.002)
    assert budget.left


@pytest.mark.parametrize("routes", ["a", "abc"])
def test_all_routes_search_equally_within_a_hundredth_of_the_time(routes: str) -> None:
    clock = ManualClock()
    progress = Progress(clock.elapsed)
    every = {route: progress.of(route) for route in routes}
    searched = Counter(dict.fromkeys(routes, 0))

    for _ in range(600):  # sweeps, a second apart
        for route, searches in every.items():
            for budget in (searches.keys.budget, searches.times, searches.below):
                if budget.left:
                    with budget:
                        clock.advance(0.04)
                    searched[route] += 1
        clock.advance(1)

    assert 0.04 * searched.total() / clock.elapsed() < 0.01
    assert max(searched.values()) - min(searched.values()) <= 3


def test_a_reason_in_the_middle_of_a_pass_takes_another_whole_one() -> None:
    search = Progress(lambda: -1.0).of("orders").keys
    search.turn("old", 5)

    for after in (None, 5, None):
        assert search.is_due("new")
        search.turn("new", after)

    assert not search.is_due("new")
