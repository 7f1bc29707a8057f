"""Who works off stored messages, while lanes go to other processes and come back."""

import asyncio
from collections.abc import Sequence
from datetime import timedelta
from types import SimpleNamespace
from typing import Any, cast

from postroom.consumer.backlog import InboxWorker
from postroom.consumer.ordering import ActiveTasks
from postroom.consumer.result import Result
from postroom.errors import NotAttempted
from postroom.lane import Lane
from postroom.message import Entry, Message, State
from postroom.observers import Observers
from postroom.relay import Answer
from tests.brokers.timing import paused_loop_clock

ENTRY = Entry(
    seq=7,
    route="inbox:billing",
    lane=3,
    state=State.READY,
    message=Message(type="t", payload=b"", key="ann"),
)


class Slow:
    """Handles a message for as long as the test wants."""

    def __init__(self) -> None:
        """Begin with nothing handled."""
        self.begun = 0
        self.may_end = asyncio.Event()

    async def attempt(self, _message: Message, _attempt: int, *, suspect: bool) -> Result:
        """Handle it."""
        del suspect
        self.begun += 1
        await self.may_end.wait()
        return Result.DONE


async def carried(worker: InboxWorker, *, epoch: int) -> Sequence[Answer]:
    """Have the message handled by the owner of that epoch, with a short timeout."""
    lanes = {ENTRY.lane: Lane(ENTRY.route, ENTRY.lane, epoch)}
    return await worker.carry([ENTRY], lanes, timeout=timedelta(milliseconds=20))


def inbox_worker(attempts: Slow, *, capacity: asyncio.Semaphore | None = None) -> InboxWorker:
    """Return an inbox worker where only the handler matters."""
    declared = cast("Any", SimpleNamespace(name="billing", failures=None, stalled_after=1.0))
    nothing = cast("Any", None)
    return InboxWorker(
        declared,
        cast("Any", SimpleNamespace(stopping=False)),
        cast("Any", attempts),
        nothing,
        capacity=capacity or asyncio.Semaphore(4),
        active=ActiveTasks(),
        observers=Observers(()),
    )


async def test_a_slow_handler_answers_the_next_call_for_its_message() -> None:
    attempts = Slow()
    worker = inbox_worker(attempts)

    (first,) = await carried(worker, epoch=1)
    attempts.may_end.set()
    await worker.end()

    assert isinstance(first, NotAttempted)
    with paused_loop_clock():
        assert await carried(worker, epoch=1) == [None]
    assert attempts.begun == 1


async def test_what_was_begun_before_a_lane_was_lost_answers_for_nobody() -> None:
    """The row may have been settled and replayed meanwhile: it has to be tried again."""
    attempts = Slow()
    worker = inbox_worker(attempts)

    await carried(worker, epoch=1)
    attempts.may_end.set()
    await worker.end()

    with paused_loop_clock():
        assert await carried(worker, epoch=3) == [None]
    assert attempts.begun == 2
    assert not worker._running


async def test_a_stored_message_keeps_its_turn_among_those_that_arrive() -> None:
    """It was there first; what arrives without an end would else always go before it."""
    attempts, capacity = Slow(), asyncio.Semaphore(1)
    worker = inbox_worker(attempts, capacity=capacity)
    await capacity.acquire()

    await carried(worker, epoch=1)
    arrived = asyncio.ensure_future(capacity.acquire())
    await asyncio.sleep(0)
    capacity.release()
    while not (attempts.begun or arrived.done()):
        await asyncio.sleep(0)

    assert (attempts.begun, arrived.done()) == (1, False)
    attempts.may_end.set()
    await worker.end()
    await arrived
