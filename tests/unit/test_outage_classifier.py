"""Which errors of a message are still nobody's fault, and for how many messages that is known."""

from postroom.consumer.failures import Excuses
from postroom.testing.clock import ManualClock


def test_neither_many_errors_at_once_nor_few_over_a_long_time_are_charged() -> None:
    """Sessions that are ended again and again pass; a server that restarts every hour as well."""
    clock = ManualClock()
    excuses = Excuses(clock)

    assert excuses.first("ann")
    assert not excuses.first("ann")
    assert all(excuses.excuse("ann") for _ in range(100))
    assert excuses.first("bob")
    clock.advance(3600)
    assert [excuses.excuse("bob") for _ in range(5)] == [True] * 4 + [False]
    assert not excuses.excuse("ann")


def test_what_never_came_back_is_forgotten_in_the_end() -> None:
    """Another process may have taken it; those that came last are still known."""
    clock = ManualClock()
    excuses = Excuses(clock)
    for number in range(10_001):
        excuses.excuse("stubborn")
        excuses.excuse(f"gone-{number}")
    clock.advance(10)

    assert not excuses.excuse("stubborn")
    assert len(excuses._given) == 10_000
