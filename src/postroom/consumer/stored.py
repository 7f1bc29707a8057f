"""Process the messages that a consumer has stored in its inbox.

The rows are in the outbox table and a relay processes them, which provides lanes shared between
processes, fencing, backoff and held successors. Instead of publishing to a broker, this relay calls
the consumer's handlers.
"""

import asyncio
import math
import time
from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta

from postroom.consumer.active import ActiveTasks
from postroom.consumer.applying import Applying
from postroom.consumer.declaration import Declaration
from postroom.consumer.excuses import UnclearError
from postroom.consumer.failing import failed, pause_reason
from postroom.consumer.gaps import Gaps
from postroom.consumer.outcome import Away, Failed
from postroom.consumer.trying import Trying
from postroom.consumer.versions import EarlyError
from postroom.errors import BrokerUnavailable, NotAttempted
from postroom.lane import Lane
from postroom.message import Entry
from postroom.observers import Observers
from postroom.outcome import Dead, Retry
from postroom.relay import Answer

_PATIENCE = 1.0
"""Seconds after which a batch is settled without the entries whose handlers are still running."""
_LATER = NotAttempted("its handler has not ended, or not begun")
STILL_RUNNING = Retry(
    delay=timedelta(milliseconds=500), error="its handler is still running", attempted=False
)
"""Makes the relay hold the later rows of the key, which would otherwise fill the lane's reads."""


class Workbench:
    """Handles stored messages: each key in order, and different keys concurrently.

    A handler may outlast the relay's timeout. It keeps running, and the next `carry` call that
    includes its message waits for the same task.
    """

    stops_key = True

    def __init__(
        self,
        declared: Declaration,
        applying: Applying,
        trying: Trying,
        gaps: Gaps,
        *,
        room: asyncio.Semaphore,
        active: ActiveTasks,
        observers: Observers,
    ) -> None:
        """Limit concurrent handlers with the semaphore `room`."""
        self._consumer = declared.name
        self._failures = declared.failures
        self._applying = applying
        self._trying = trying
        self._gaps = gaps
        self._room = room
        self._active = active
        self._stalled_after = declared.stalled_after
        self._started: dict[int, float] = {}
        """By seq: when the running handlers began."""
        self._observers = observers
        self._running: dict[tuple[Lane, int], asyncio.Task[Answer]] = {}
        """By lane and seq, so that a result from an earlier epoch of the lane is never used."""
        self._known: dict[int, int] = {}
        """The lanes for which a whole batch has finished, and their epochs at that time."""

    async def carry(
        self, entries: Sequence[Entry], lanes: Mapping[int, Lane], *, timeout: timedelta
    ) -> Sequence[Answer]:
        """Handle the entries; those that do not finish in time are left unchanged.

        A lane's first batch is suspect: it may have crashed the lane's previous owner.
        """
        self._forget_answers_of_lost(lanes)
        suspects = {
            entry.seq
            for entry in entries
            if self._known.get(entry.lane) != lanes[entry.lane].epoch
            or entry.error == STILL_RUNNING.error
        }
        answers: dict[int, Answer] = {}
        queues: dict[str | int, list[Entry]] = {}
        for entry in entries:
            key = entry.message.key
            queues.setdefault(entry.seq if key is None else key, []).append(entry)
        if len(entries) > 1:
            answers |= {
                one[0].seq: STILL_RUNNING for one in queues.values() if self._stalls(one[0])
            }
        work = [
            asyncio.ensure_future(self._in_order(queue, lanes, suspects, answers))
            for queue in queues.values()
        ]
        try:
            await asyncio.wait(work, timeout=min(timeout.total_seconds(), _PATIENCE))
        finally:
            for task in work:
                task.cancel()
            await asyncio.wait(work)
        for task in work:
            if not task.cancelled():
                task.result()
        begun = {entry.lane for entry in entries if entry.seq not in answers}
        self._known |= {number: lane.epoch for number, lane in lanes.items() if number not in begun}
        return [answers.get(entry.seq, _LATER) for entry in entries]

    async def ping(self) -> None:
        """Probe the database; raises BrokerUnavailable if it cannot be used."""
        if (reason := await self._applying.in_time(self._applying.away())) is not None:
            raise BrokerUnavailable(reason)

    async def end(self) -> None:
        """Wait for the handlers that still run."""
        if self._running:
            await asyncio.wait(self._running.values())

    def _stalls(self, entry: Entry) -> bool:
        running = time.monotonic() - self._started.get(entry.seq, math.inf)
        return running > self._stalled_after or entry.message.id in self._active.stored

    def _forget_answers_of_lost(self, lanes: Mapping[int, Lane]) -> None:
        for lane, seq in [name for name, task in self._running.items() if task.done()]:
            if lanes.get(lane.number, lane) != lane:
                del self._running[lane, seq]

    async def _in_order(
        self,
        queue: Sequence[Entry],
        lanes: Mapping[int, Lane],
        suspects: Collection[int],
        answers: dict[int, Answer],
    ) -> None:
        if queue[0].seq in answers:
            return
        for entry in queue:
            name = lanes[entry.lane], entry.seq
            task = self._running.get(name)
            if task is None:
                work = self._when_there_is_room(entry, suspect=entry.seq in suspects)
                task = self._running[name] = self._active.start(work)
            try:
                answers[entry.seq] = answer = await asyncio.shield(task)
            finally:
                if task.done():
                    self._running.pop(name, None)
            if answer is not None and not (isinstance(answer, Retry) and not answer.blocks):
                return

    async def _when_there_is_room(self, entry: Entry, *, suspect: bool) -> Answer:
        """Wait for the semaphore, then handle the entry.

        The task keeps its place in the queue across `carry` calls. Otherwise, under sustained load,
        new deliveries would always get ahead of it.
        """
        if (direct := self._active.stored.get(entry.message.id)) is not None:
            await asyncio.wait((direct,))
        async with self._room:
            if self._applying.stopping:
                return _LATER
            self._started[entry.seq] = time.monotonic()
            try:
                return await self._handle(entry, suspect)
            finally:
                self._started.pop(entry.seq, None)

    async def _handle(self, entry: Entry, suspect: bool) -> Answer:
        message, attempt = entry.message, entry.attempts + 1
        match await self._trying.attempt(message, attempt, suspect=suspect):
            case Away(reason=reason):
                return _LATER if self._applying.stopping else BrokerUnavailable(reason)
            case Failed(error=EarlyError() as early):
                return await self._wait(entry, early)
            case Failed(error=error):
                outcome = self._failures.store(error, attempt)
                if isinstance(outcome, Dead):
                    self._trying.forget(message)
                elif not isinstance(error, UnclearError):
                    self._observers.emit(failed(self._consumer, message, attempt, outcome, error))
                return outcome
        return None

    async def _wait(self, entry: Entry, early: EarlyError) -> Answer:
        try:
            return await self._gaps.wait(entry, early)
        except Exception as error:
            return BrokerUnavailable(pause_reason(error))
