"""Let messages that may have crashed the process run one at a time, to find the one at fault.

A crash ends all consumers of a process, so they share the turns. A slow or hung handler must not
block all the others, so after a while the next turn starts anyway, and a crash then counts against
both. Only a message's last start never runs beside another message that a crash has ended.
"""

import asyncio
import math
import time
from enum import Enum, auto
from functools import partial
from weakref import WeakValueDictionary

from postroom._internal.tasks import wait_at_most
from postroom.consumer.attempts.admission import Admission, NotAdmittedError

_MAX_HOLD = 1.0
"""Seconds after which the next turn starts even if the current one is still running."""
_LAST_HOLD_FACTOR = 10
"""A last start is protected this many times as long."""
_POLL = 0.005
_RECHECK = 0.2
"""Seconds after which a waiting message notices a slow holder, a pause or a stop."""


class Turn(Enum):
    """With which other handlers a counted start may run."""

    SHARED = auto()
    EXCLUSIVE = auto()
    """Waits for all holders except slow ones."""
    ALONE = auto()
    """Also waits for slow holders."""


class Turns:
    """A readers-writer lock that stops waiting for a holder that is slow."""

    def __init__(self) -> None:
        self._queue = asyncio.Lock()
        self._holders: dict[object, tuple[Turn, float, asyncio.Future[None]]] = {}
        """Each holder's turn, when it counts as slow, and the future of its end."""
        self._uncounted: dict[object, float] = {}
        """When each holder from `share` began."""
        self._writer_queued = False
        """The queue has at most one writer, so that other messages run between two turns."""
        self._turn_ended = asyncio.Event()

    async def share(self, holder: object) -> None:
        """Take a shared turn, but cheaply; no other turn waits for it once it is slow."""
        if self._holders or self._queue.locked():
            await self._wait(Turn.SHARED)
        self._uncounted[holder] = time.monotonic()

    async def take(self, holder: object, turn: Turn, admission: Admission) -> None:
        """Wait for the turn; raises NotAdmittedError."""
        if turn is Turn.SHARED:
            await self._wait(turn)
        else:
            await self._wait_as_writer(turn, admission)
        seconds = _MAX_HOLD * (_LAST_HOLD_FACTOR if turn is Turn.ALONE else 1)
        ended = asyncio.get_running_loop().create_future()
        self._holders[holder] = turn, time.monotonic() + seconds, ended

    def end(self, holder: object) -> None:
        """End the holder's turn, if it has one."""
        self._uncounted.pop(holder, None)
        if holder in self._holders:
            _, _, ended = self._holders.pop(holder)
            ended.set_result(None)
            self._turn_ended.set()

    async def _wait_as_writer(self, turn: Turn, admission: Admission) -> None:
        while True:
            while self._is_blocked(turn):
                await admission.wait_without_slot(
                    partial(self._wait_while_blocked, turn, admission)
                )
                if not admission.is_open():
                    raise NotAdmittedError
            self._writer_queued = True
            try:
                await self._wait(turn)
            finally:
                self._writer_queued = False
            if not admission.is_open():
                raise NotAdmittedError
            if turn is Turn.EXCLUSIVE or not self._holders:
                return

    async def _wait_while_blocked(self, turn: Turn, admission: Admission) -> None:
        while self._is_blocked(turn) and admission.is_open():
            self._turn_ended.clear()
            await wait_at_most(self._turn_ended.wait(), _RECHECK)

    def _is_blocked(self, turn: Turn) -> bool:
        """Return whether a writer would wait in the queue for more than recent readers."""
        now = time.monotonic()
        for held, slow_at, _ in self._holders.values():
            if held is Turn.ALONE:
                return True
            if held is Turn.EXCLUSIVE and now < slow_at:
                return True
            if turn is Turn.ALONE and now >= slow_at:
                return True
        return self._writer_queued

    async def _wait(self, turn: Turn) -> None:
        async with self._queue:
            for held, slow_at, ended in tuple(self._holders.values()):
                remaining = slow_at - time.monotonic()
                if remaining > 0 and not (turn is held is Turn.SHARED):
                    await asyncio.wait((ended,), timeout=remaining)
            while turn is not Turn.SHARED and self._is_shared():  # noqa: ASYNC110 - rare
                await asyncio.sleep(_POLL)

    def _is_shared(self) -> bool:
        return time.monotonic() < max(self._uncounted.values(), default=-math.inf) + _MAX_HOLD


_by_process: WeakValueDictionary[object, Turns] = WeakValueDictionary()


def _process() -> object:
    return asyncio.get_running_loop()  # Postroom runs all consumers of a process on one loop


def process_turns() -> Turns:
    """Return the turns that the consumers of this process share."""
    return _by_process.setdefault(_process(), Turns())
