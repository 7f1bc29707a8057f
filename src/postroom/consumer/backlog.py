"""Process the messages that a consumer has stored in its inbox.

The rows are in the outbox table and a relay processes them, which provides lanes shared between
processes, fencing, backoff and held successors. Instead of publishing to a broker, this relay calls
the consumer's handlers.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta

from postroom import events
from postroom._tasks import task_group
from postroom.consumer.attempt import Away, Failed, Trying
from postroom.consumer.deduplication import Applying
from postroom.consumer.failures import UnclearError, failed, pause_reason
from postroom.consumer.options import Declaration
from postroom.consumer.ordering import ActiveTasks
from postroom.consumer.versions import SOON, EarlyError, Versions, waits
from postroom.errors import (
    BrokerUnavailable,
    NotAttempted,
    SettingsError,
    StoreError,
    StoreUnavailable,
)
from postroom.events import Event, Observer
from postroom.lane import Lane
from postroom.message import Entry, Message, State
from postroom.observers import Observers
from postroom.outcome import Dead, Retry
from postroom.relay import Answer, Relay, RelayOptions
from postroom.route import Route
from postroom.store import Query, Store, inbox_route

_AT_ONCE = timedelta(0)
_SELDOM = timedelta(seconds=30)
_PAGE = 200


class Gaps:
    """Schedules stored messages that arrived before the previous version.

    The transaction that applies a version makes the next one due, if it is already stored. That
    misses a row that is being stored concurrently, so each row is checked again once it is stored.
    Each row is also retried on a timer: soon at first, then after as long as it has already waited.
    """

    def __init__(
        self,
        consumer: str,
        store: Store,
        applying: Applying,
        versions: Versions,
        *,
        observers: Observers,
    ) -> None:
        """Read from `store`, and write through the consumer's own transactions."""
        self._consumer = consumer
        self._store = store
        self._versions = versions
        self._applying = applying
        self._observers = observers
        self._stored: asyncio.Queue[Message] = asyncio.Queue()
        versions.stored = self._stored.put_nowait

    def observe(self, event: events.Event) -> None:
        """Queue a check for each row that the relay has set to wait for a version again."""
        if isinstance(event, events.Retried) and waits(event.error):
            self._stored.put_nowait(event.entry.message)

    async def looked_after(self, work: Awaitable[None]) -> None:
        """Await `work`, and meanwhile wake rows stored while their predecessor was committing."""
        async with task_group() as group:
            looking = group.create_task(self._look_after())
            await work
            looking.cancel()

    async def _look_after(self) -> None:
        while True:
            message = await self._stored.get()
            with suppress(Exception):  # the row has its own retry time
                await self._call(message)

    async def _call(self, message: Message) -> None:
        key, version = message.key, message.version
        if key is None or version is None:
            return
        write = self._applying.write
        # Blocks on any open transaction that is applying the previous version.
        if await write(self._store.passed(self._consumer, key, version - 1)):
            await write(self._store.hurry(self._consumer, key, up_to=version))
            self._versions.wake()

    async def wait(self, entry: Entry, early: EarlyError) -> Retry:
        """Return the message's next retry; skip the gap if it is too old or too large."""
        now = await self._store.now()
        if not early.is_told_by(entry.error):
            self._observers.emit(events.Stored(consumer=self._consumer, message=entry.message))
        since = early.since(entry.error) or now
        left = since + self._versions.patience - now
        delay = min(max(now - since, SOON), _SELDOM)
        if early.far or left <= timedelta(0):
            delay = min(delay, await self._go_on(entry))
        else:
            delay = min(delay, max(left, _AT_ONCE))
        return early.waiting(delay, since)

    async def _go_on(self, entry: Entry) -> timedelta:
        """Skip the versions missing before the lowest stored one; return the next retry delay."""
        first = await self._first(entry)
        key, version = first.message.key, first.message.version
        if key is None or version is None:
            return _SELDOM
        write = self._applying.write
        if await write(self._store.advance(self._consumer, key, version - 1)):
            self._observers.emit(events.GapSkipped(consumer=self._consumer, message=first.message))
        if first.seq == entry.seq:
            return _AT_ONCE
        called = await write(self._store.hurry(self._consumer, key, up_to=version))
        return SOON if called else _SELDOM

    async def _first(self, entry: Entry) -> Entry:
        """Return the key's stored entry with the lowest version, ignoring non-blocking dead ones.

        Continuing with any other entry would make the lower versions stale.
        """
        first, after = entry, 0
        states = (State.READY, State.WAITING, State.HELD, State.DEAD)
        while True:
            query = Query(route=entry.route, key=entry.message.key, states=states, after_seq=after)
            found = await self._store.find(query, limit=_PAGE)
            candidates = (one for one in found if one.blocks or one.state is not State.DEAD)
            first = min((first, *candidates), key=_version)
            if len(found) < _PAGE:
                return first
            after = found[-1].seq


def _version(entry: Entry) -> float:
    version = entry.message.version
    return math.inf if version is None else version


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


class Backlog:
    """Handles the stored messages, concurrently with new deliveries."""

    def __init__(
        self,
        declared: Declaration,
        applying: Applying,
        trying: Trying,
        versions: Versions,
        *,
        room: asyncio.Semaphore,
        active: ActiveTasks,
        observers: Observers,
    ) -> None:
        """Handle stored messages like deliveries, sharing the concurrency limit `room`."""
        name, store = declared.name, declared.store
        if not isinstance(store, Store):
            raise SettingsError(
                f"consumer {name} cannot work off its inbox through a {type(store).__name__}; "
                "give it the store itself, or mode='broker'"
            )
        self._gaps = Gaps(name, store, applying, versions, observers=observers)
        self._workbench = Workbench(
            declared, applying, trying, self._gaps, room=room, active=active, observers=observers
        )
        self._relay = Relay(
            store,
            self._workbench,
            routes=[Route(name=inbox_route(name), on_dead=declared.on_dead)],
            options=_options_of(declared),
            observers=[told(name, observers), self._gaps.observe],
            clock=declared.clock,
        )
        versions.wake = lambda: self._relay.wake(due=True)

    async def run(self, stop: asyncio.Event) -> None:
        """Run until `stop` is set, then wait for the running handlers."""
        try:
            await self._gaps.looked_after(self._relay.run(stop))
        finally:
            await self._workbench.end()


async def left_over(declared: Declaration, stop: asyncio.Event) -> bool:
    """Return whether the inbox has stored messages, as it may after a change of `mode`.

    Waits while the database is unavailable.
    """
    store = declared.store
    while isinstance(store, Store) and not stop.is_set():
        try:
            return bool(await store.find(Query(route=inbox_route(declared.name)), limit=1))
        except StoreUnavailable:
            with suppress(TimeoutError):
                async with asyncio.timeout(declared.poll.total_seconds()):
                    await stop.wait()
        except StoreError:
            break  # not open, or not readable: this consumer stored nothing there
    return False


def _options_of(declared: Declaration) -> RelayOptions:
    third = declared.lease / 3
    return RelayOptions(
        lease=declared.lease,
        renewal=third,
        publish_timeout=third,
        poll=declared.poll,
        sweep=declared.poll,
        probe=declared.probe,
        batch=max(50, declared.concurrency * 4),
        keep_sent=declared.keep_handled,
    )


def told(consumer: str, observers: Observers) -> Observer:
    """Return an observer that translates the inbox relay's events into consumer events."""

    def tell(event: Event) -> None:
        match event:
            case events.Dead(entry=entry, error=error):
                event = events.DeadLettered(consumer=consumer, message=entry.message, error=error)
            case (
                events.Paused(error=error, delay=delay) | events.StoreLost(error=error, delay=delay)
            ):
                event = events.ConsumerPaused(
                    consumer=consumer, error=error, delay=delay, stored=True
                )
            case events.Resumed() | events.StoreBack():
                event = events.ConsumerResumed(consumer=consumer, stored=True)
            case _ if isinstance(event, _UNTOLD):
                return
        observers.emit(event)

    return tell


_UNTOLD = (
    events.RelayStarted,
    events.RelayStopped,
    events.Read,
    events.Publishing,
    events.Published,
    events.Sent,
    events.Retried,
)
"""Relay events that are dropped: consumer events cover them, or they are of no interest."""
