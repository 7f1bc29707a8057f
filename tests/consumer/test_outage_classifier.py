"""Which errors of a message are still nobody's fault, and for how many messages that is known."""

from postroom.consumer.attempts.classification import OutageClassifier
from postroom.testing.clock import ManualClock


def test_neither_many_errors_at_once_nor_few_over_a_long_time_are_charged() -> None:
    """Sessions that are ended again and again pass; a server that restarts every hour as well."""
    clock = ManualClock()
    outages = OutageClassifier(clock)

    assert outages.is_first("ann")
    assert not outages.is_first("ann")
    assert all(outages.is_uncounted("ann") for _ in range(100))
    assert outages.is_first("bob")
    clock.advance(3600)
    assert [outages.is_uncounted("bob") for _ in range(5)] == [True] * 4 + [False]
    assert not outages.is_uncounted("ann")


def test_what_never_came_back_is_forgotten_in_the_end() -> None:
    """Another process may have taken it; those that came last are still known."""
    clock = ManualClock()
    outages = OutageClassifier(clock)
    for number in range(10_001):
        outages.is_uncounted("stubborn")
        outages.is_uncounted(f"gone-{number}")
    clock.advance(10)

    assert not outages.is_uncounted("stubborn")
    assert len(outages._history) == 10_000
