"""Who works off stored messages, while lanes go to other processes and come back."""

import asyncio
from collections.abc import Sequence
from datetime import timedelta
from types import SimpleNamespace
from typing import Any, cast

from postroom.consumer.backlog import Workbench
from postroom.consumer.deduplication import Applied
from postroom.consumer.ordering import ActiveTasks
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

    async def attempt(self, _message: Message, _attempt: int, *, suspect: bool) -> Applied:
        """Handle it."""
        del suspect
        self.begun += 1
        await self.may_end.wait()
        return Applied.NOW


async def carried(workbench: Workbench, *, epoch: int) -> Sequence[Answer]:
    """Have the message handled by the owner of that epoch, without any patience."""
    lanes = {ENTRY.lane: Lane(ENTRY.route, ENTRY.lane, epoch)}
    return await workbench.carry([ENTRY], lanes, timeout=timedelta(milliseconds=20))


def bench(trying: Slow, *, room: asyncio.Semaphore | None = None) -> Workbench:
    """Return a workbench where only the handler matters."""
    declared = cast("Any", SimpleNamespace(name="billing", failures=None, stalled_after=1.0))
    nothing = cast("Any", None)
    return Workbench(
        declared,
        cast("Any", SimpleNamespace(stopping=False)),
        cast("Any", trying),
        nothing,
        room=room or asyncio.Semaphore(4),
        active=ActiveTasks(),
        observers=Observers(()),
    )


async def test_a_slow_handler_answers_the_next_call_for_its_message() -> None:
    trying = Slow()
    workbench = bench(trying)

    (first,) = await carried(workbench, epoch=1)
    trying.may_end.set()
    await workbench.end()

    assert isinstance(first, NotAttempted)
    with paused_loop_clock():
        assert await carried(workbench, epoch=1) == [None]
    assert trying.begun == 1


async def test_what_was_begun_before_a_lane_was_lost_answers_for_nobody() -> None:
    """The row may have been settled and replayed meanwhile: it has to be tried again."""
    trying = Slow()
    workbench = bench(trying)

    await carried(workbench, epoch=1)
    trying.may_end.set()
    await workbench.end()

    with paused_loop_clock():
        assert await carried(workbench, epoch=3) == [None]
    assert trying.begun == 2
    assert not workbench._running


async def test_a_stored_message_keeps_its_turn_among_those_that_arrive() -> None:
    """It was there first; what arrives without an end would else always go before it."""
    trying, room = Slow(), asyncio.Semaphore(1)
    workbench = bench(trying, room=room)
    await room.acquire()

    await carried(workbench, epoch=1)
    arrived = asyncio.ensure_future(room.acquire())
    await asyncio.sleep(0)
    room.release()
    while not (trying.begun or arrived.done()):
        await asyncio.sleep(0)

    assert (trying.begun, arrived.done()) == (1, False)
    trying.may_end.set()
    await workbench.end()
    await arrived
