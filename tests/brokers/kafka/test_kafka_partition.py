"""What a partition knows: the position over everything that is done, order, and holding back."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from postroom.brokers.kafka.partition import (
    Partition,
    commit_metadata,
    delivered_below,
    is_stale_commit,
    parse_markers,
    parse_reserve,
)
from tests.brokers.kafka.fixtures import partition, record


@given(st.permutations(range(8)), st.integers(0, 8), st.integers(1, 50))
def test_the_position_never_passes_what_is_not_done(
    order: list[int], count: int, step: int
) -> None:
    """Also where offsets have gaps, as after compaction or a transaction."""
    mine = partition()
    records = [record(number * step) for number in range(8)]
    for one in records:
        mine.receive(one)

    done = order[:count]
    for number in done:
        mine.done(records[number])

    left = [number for number in range(8) if number not in done]
    assert mine.position == (left[0] * step if left else 7 * step + 1)


def test_nothing_is_handed_out_before_kafka_was_told() -> None:
    mine = Partition(topic="t", number=0, start=None, seen=0, ahead=10)
    mine.receive(record(0))

    assert mine.take() is None
    asked = mine.desired()
    assert asked == (0, 11)
    mine.confirm(asked)

    assert mine.take() is not None
    assert mine.desired() is None


def test_at_the_end_kafka_is_told_exactly_what_was_handed_out() -> None:
    mine = partition()
    for offset in range(5):
        mine.receive(record(offset))
    first, second = mine.take(), mine.take()
    assert first is not None
    assert second is not None
    mine.done(first)

    assert mine.desired(final=True) == (1, 2)


def test_a_retry_holds_what_follows_in_its_key() -> None:
    mine = partition()
    records = [record(n, key) for n, key in enumerate((b"k", b"l", b"k", None))]
    for one in records:
        mine.receive(one)
    first = mine.take()
    assert first is records[0]

    mine.retry(first, due=10.0)
    mine.receive(record(4, b"k"))

    assert [mine.take(), mine.take(), mine.take()] == [records[1], records[3], None]
    mine.wake(9.9)
    assert mine.take() is None
    mine.wake(10.0)
    assert [one.offset for one in iter(mine.take, None)] == [0, 2, 4]


def test_a_released_record_keeps_its_place() -> None:
    mine = partition()
    for offset in range(3):
        mine.receive(record(offset))
    first = mine.take()
    assert first is not None

    mine.release(first)

    assert [one.offset for one in iter(mine.take, None)] == [0, 1, 2]
    assert first.redelivered


def test_offsets_that_begin_anew_are_taken() -> None:
    """A topic that was made again must not look as if everything were done."""
    mine = partition(start=100, seen=100)
    mine.receive(record(0))

    assert mine.position == 0
    mine.confirm((0, 10))
    assert mine.take() is not None


def test_the_note_beside_an_offset() -> None:
    assert delivered_below(commit_metadata(7, "id"), 5, prefetch=10) == 7
    assert delivered_below(commit_metadata(3, ""), 5, prefetch=10) == 5
    assert delivered_below("postroom:1:7", 5, prefetch=10) == 7
    for foreign in (None, "", "somebody's", "postroom:1:x"):
        assert delivered_below(foreign, 5, prefetch=10) == 15


def test_an_offset_outlives_its_topic_only_where_both_ids_are_known() -> None:
    assert is_stale_commit(commit_metadata(7, "old"), "new")
    for text in (
        commit_metadata(7, "new"),
        commit_metadata(7, ""),
        "postroom:1:7",
        "somebody's",
        None,
    ):
        assert not is_stale_commit(text, "new")
    assert not is_stale_commit(commit_metadata(7, "old"), "")


@pytest.mark.parametrize("reserve", [0, 7, 100])
@pytest.mark.parametrize("has_markers", [None, False, True])
def test_a_commit_notes_markers_in_digits_that_every_release_reads(reserve, has_markers):
    metadata = commit_metadata(reserve, "id", has_markers=has_markers)

    assert (parse_reserve(metadata), parse_markers(metadata)) == (reserve, has_markers)
    assert int(metadata.removeprefix("postroom:2:id:")) == reserve
