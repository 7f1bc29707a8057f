"""Key order in the inbox worker's memory, when a read overlaps a failure."""

from datetime import timedelta

import pytest

from postroom.consumer.stored.read_ahead import ReadAhead, Row
from postroom.message import Entry, Message, State
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Retry, Sent

LANE = Lane("inbox:billing", 3, 1)


def add(ahead, key, *seqs):
    message = Message(type="t", payload=b"", key=key)
    for seq in seqs:
        entry = Entry(seq=seq, route=LANE.route, lane=3, state=State.READY, message=message)
        ahead.add([Row(entry, LANE, key)])


def take(ahead):
    return ahead.take(1, lambda _: True)


def test_a_read_that_skipped_dropped_rows_cannot_add_their_successors():
    ahead = ReadAhead()
    add(ahead, "ann", 1, 2)
    take(ahead)

    assert ahead.begin_read([LANE]) == {1, 2}
    ahead.abort("ann")
    add(ahead, "ann", 3)

    assert not take(ahead)
    assert ahead.begin_read([LANE]) == set()
    add(ahead, "ann", 1, 2, 3)
    assert take(ahead)[0].entry.seq == 1


@pytest.mark.parametrize("outcome", [Retry(timedelta(0), "failed"), Dead("failed", blocks=False)])
def test_a_key_refuses_rows_until_its_failure_is_settled(outcome):
    ahead = ReadAhead()
    add(ahead, "ann", 1, 2)
    ahead.finish(take(ahead)[0], outcome)

    assert ahead.begin_read([LANE]) == {1}
    add(ahead, "ann", 2)

    assert not take(ahead)


def test_keys_take_turns():
    ahead, order = ReadAhead(), []
    add(ahead, "ann", 1, 2, 3)
    add(ahead, "bob", 4, 5)

    while rows := take(ahead):
        order.append(rows[0].entry.seq)
        ahead.finish(rows[0], Sent())

    assert order == [1, 4, 2, 5, 3]
