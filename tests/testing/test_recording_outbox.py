"""The fake outbox records events, refuses what the real one refuses, and models rollbacks."""

from dataclasses import dataclass, field
from datetime import timedelta

import pytest

from postroom import Limits, Message, Route, Routes, message
from postroom.codecs import decode
from postroom.errors import InvalidMessage, MessageTooLarge, PutRefused
from postroom.testing.clock import ManualClock
from postroom.testing.recording import RecordingOutbox, SyncRecordingOutbox

HOUR = timedelta(hours=1)


@message("recording.placed", key="order")
@dataclass
class Placed:
    order: str
    items: list = field(default_factory=list)


@message("recording.paid")
@dataclass(eq=False)
class Paid:
    order: str


@pytest.fixture
def outbox():
    return SyncRecordingOutbox()


def failure(assertion, *arguments):
    with pytest.raises(AssertionError) as caught:
        assertion(*arguments)
    return str(caught.value)


def test_events_are_encoded_and_routed_and_recorded_once():
    routes = Routes([Route(topic="orders", consumers=("mail",), publish=True)])
    outbox = SyncRecordingOutbox(routes=routes)

    (put,) = outbox.put(Placed("1"), headers={"tenant": "a"})

    assert outbox.messages == [put]
    assert (put.key, put.topic, put.headers["tenant"]) == ("1", "orders", "a")
    assert outbox.events == outbox.of(Placed) == [decode(put, Placed)]


def test_a_change_after_the_put_is_not_recorded(outbox):
    placed, paid = Placed("1", ["tea"]), Paid("1")
    outbox.put(placed, paid)

    placed.items.append("milk")

    outbox.assert_put(Placed("1", ["tea"]), paid)
    outbox.assert_put(Placed, Paid)
    assert outbox.one(Placed).items == ["tea"]


@pytest.mark.parametrize(
    ("event", "error"),
    [
        (object(), InvalidMessage),
        (Placed("1", [object()]), InvalidMessage),
        (Placed("1", ["x" * 2000]), MessageTooLarge),
        (Paid("1"), PutRefused),
    ],
)
def test_a_refused_put_records_nothing(event, error):
    routes = Routes([Route(types=("*.placed",))])
    outbox = SyncRecordingOutbox(routes=routes, limits=Limits(max_payload_bytes=1000))

    with pytest.raises(error):
        outbox.put(Placed("0"), event)

    outbox.assert_nothing_put()


def test_an_id_can_be_put_again_only_after_a_rollback(outbox):
    raw = Message(type="raw", payload=b"{}")
    outbox.put(raw)
    outbox.rollback()
    outbox.put(raw)

    with pytest.raises(InvalidMessage, match="this id"):
        outbox.put(raw)

    outbox.assert_put(raw)


def test_failures_list_the_events(outbox):
    assert failure(outbox.one, Paid) == "expected one Paid, found 0\nput: nothing"
    outbox.put(Placed("1"), Placed("2"))
    put = "put:\n  1. Placed(order='1', items=[])\n  2. Placed(order='2', items=[])"

    assert failure(outbox.assert_put, Placed, Paid("2")) == (
        f"event 2 differs\nexpected:\n  1. any Placed\n  2. Paid(order='2')\n{put}"
    )
    assert failure(outbox.assert_put, Placed).startswith("the number of events is 2, not 1\n")
    assert failure(outbox.assert_put, Placed, Placed, Paid).startswith("the number of events")
    assert failure(outbox.assert_nothing_put) == f"expected no events\n{put}"
    assert failure(outbox.one, Placed) == f"expected one Placed, found 2\n{put}"


def fail_after(outbox, *steps):
    def work():
        with outbox.transaction():
            for step in steps:
                step()
            raise KeyError

    with pytest.raises(KeyError):
        work()


def test_transactions_and_savepoints(outbox):
    with outbox.transaction():
        outbox.put(Placed("kept"))
        fail_after(outbox, lambda: outbox.put(Placed("savepoint")))

    def nested():
        with outbox.transaction():
            outbox.put(Placed("released"))

    fail_after(outbox, nested)
    outbox.put(Placed("never committed"))
    outbox.rollback()

    outbox.assert_put(Placed("kept"))


def test_a_commit_inside_a_failing_block_stays(outbox):
    fail_after(
        outbox, lambda: outbox.put(Placed("1")), outbox.commit, lambda: outbox.put(Placed("2"))
    )

    outbox.assert_put(Placed("1"))


def test_a_rollback_undoes_a_cancel():
    clock = ManualClock()
    outbox = SyncRecordingOutbox(clock=clock)
    (later,) = outbox.put(Placed("1"), deliver_at=clock.now() + HOUR)

    fail_after(outbox, lambda: outbox.cancel(later.id))

    assert outbox.messages == [later]
    assert outbox.move(later.id, deliver_at=clock.now() + 2 * HOUR) == 1
    assert outbox.cancel(later.id) == 1


async def test_only_scheduled_messages_are_moved_and_cancelled():
    clock = ManualClock()
    outbox, then = RecordingOutbox(clock=clock), clock.now() + 2 * HOUR
    (now,) = await outbox.put(Placed("now"))
    (later,) = await outbox.put(Placed("later"), deliver_at=clock.now() + HOUR)

    assert await outbox.move(now.id, later.id, later.id, deliver_at=then) == 1
    assert [one.deliver_at for one in outbox.messages] == [None, then]
    assert await outbox.cancel(now.id, later.id, later.id) == 1
    outbox.assert_put(Placed("now"))
