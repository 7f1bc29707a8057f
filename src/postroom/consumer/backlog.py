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
from dataclasses import replace
from datetime import datetime, timedelta

from postroom import events
from postroom._tasks import task_group
from postroom.consumer.attempt import AttemptRunner, Failed, Locked, Unavailable
from postroom.consumer.catch_up import CatchUp
from postroom.consumer.database import ConsumerDatabase
from postroom.consumer.failures import AmbiguousError, pause_reason, retry_event
from postroom.consumer.locks import LOCKED
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.ordering import ActiveTasks
from postroom.consumer.versions import (
    FIRST_GAP_RETRY,
    GapWait,
    VersionGapError,
    VersionTracker,
    waits_for_version,
)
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

_IMMEDIATELY = timedelta(0)
_MAX_DELAY = timedelta(seconds=30)
_LAG_INTERVAL = timedelta(seconds=5)
"""The longest time for which the broker's backlog is not queried again."""
_PAGE = 200


class GapScheduler:
    """Schedules stored messages that arrived before the previous version.

    The transaction that applies a version makes the next one due, if it is already stored. That
    misses a row that is being stored concurrently, so each row is checked again once it is stored.
    Each row is also retried on a timer: soon at first, then after as long as it has already waited.
    """

    def __init__(
        self,
        consumer: str,
        store: Store,
        database: ConsumerDatabase,
        versions: VersionTracker,
        *,
        catch_up: CatchUp,
        observers: Observers,
    ) -> None:
        """Read from `store`, and write through the consumer's own transactions."""
        self._consumer = consumer
        self._store = store
        self._versions = versions
        self._catch_up = catch_up
        self._first_check: datetime | None = None
        self._database = database
        self._observers = observers
        self._stored: asyncio.Queue[Message] = asyncio.Queue()
        versions.on_stored = self._stored.put_nowait

    def observe(self, event: events.Event) -> None:
        """Queue a check for each row that the relay has set to wait for a version again."""
        if isinstance(event, events.Retried) and waits_for_version(event.error):
            self._stored.put_nowait(event.entry.message)

    async def run_beside(self, work: Awaitable[None]) -> None:
        """Await `work`, and meanwhile wake rows stored while their predecessor was committing."""
        async with task_group() as group:
            rechecking = group.create_task(self._recheck_stored())
            await work
            rechecking.cancel()

    async def _recheck_stored(self) -> None:
        while True:
            message = await self._stored.get()
            with suppress(Exception):  # the row has its own retry time
                await self._wake_if_due(message)

    async def _wake_if_due(self, message: Message) -> None:
        key, version = message.key, message.version
        if key is None or version is None:
            return
        write = self._database.write
        # Blocks on any open transaction that is applying the previous version.
        if await write(self._store.passed(self._consumer, key, version - 1)):
            await write(self._store.hurry(self._consumer, key, up_to=version))
            self._versions.wake()

    async def wait(self, entry: Entry, gap: VersionGapError) -> Retry:
        """Return the message's next retry; skip the gap if it is too old or too large."""
        now = await self._store.now()
        if not gap.is_recorded_in(entry.error):
            self._observers.emit(events.Stored(consumer=self._consumer, message=entry.message))
        since, used, counted_until = gap.wait_in(entry.error) or GapWait(now, _IMMEDIATELY, now)
        patience = self._versions.max_wait
        interval = min(patience / 10, FIRST_GAP_RETRY if gap.too_large else _LAG_INTERVAL)
        period = await self._catch_up.period(entry.message, now, interval)
        if period is not None:
            used += max(period.end - max(period.start, counted_until), _IMMEDIATELY)
            counted_until = max(period.end, counted_until)
        self._first_check = self._first_check or now
        waited = now - max(since, self._first_check)
        delay = min(max(waited, FIRST_GAP_RETRY), _MAX_DELAY)
        if period is not None and (used >= patience or (gap.too_large and period.end >= since)):
            delay = min(delay, await self._skip_gap(entry))
        else:
            delay = min(delay, max(patience - used, interval, FIRST_GAP_RETRY))
        return gap.waiting(delay, GapWait(since, used, counted_until))

    async def _skip_gap(self, entry: Entry) -> timedelta:
        """Skip the versions missing before the lowest stored one; return the next retry delay."""
        first = await self._lowest(entry)
        key, version = first.message.key, first.message.version
        if key is None or version is None:
            return _MAX_DELAY
        write = self._database.write
        if await write(self._store.advance(self._consumer, key, version - 1)):
            self._observers.emit(events.GapSkipped(consumer=self._consumer, message=first.message))
        if first.seq == entry.seq:
            return _IMMEDIATELY
        woken = await write(self._store.hurry(self._consumer, key, up_to=version))
        return FIRST_GAP_RETRY if woken else _MAX_DELAY

    async def _lowest(self, entry: Entry) -> Entry:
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


_BATCH_TIMEOUT = 1.0
"""Seconds after which a batch is settled without the entries whose handlers are still running."""
_UNFINISHED = NotAttempted("its handler has not started or not finished")
STILL_RUNNING = Retry(
    delay=timedelta(milliseconds=500), error="its handler is still running", attempted=False
)
"""Makes the relay hold the later rows of the key, which would otherwise fill the lane's reads."""


class InboxWorker:
    """Handles stored messages: each key in order, and different keys concurrently.

    A handler may outlast the relay's timeout. It keeps running, and the next `carry` call that
    includes its message waits for the same task.
    """

    stops_key = True

    def __init__(
        self,
        options: ConsumerOptions,
        database: ConsumerDatabase,
        attempts: AttemptRunner,
        gaps: GapScheduler,
        *,
        capacity: asyncio.Semaphore,
        active: ActiveTasks,
        observers: Observers,
    ) -> None:
        """Limit concurrent handlers with the semaphore `capacity`."""
        self._consumer = options.name
        self._failures = options.failures
        self._database = database
        self._attempts = attempts
        self._gaps = gaps
        self._capacity = capacity
        self._active = active
        self._stalled_after = options.stalled_after
        self._started: dict[int, float] = {}
        """By seq: when the running handlers began."""
        self._observers = observers
        self._running: dict[tuple[Lane, int], asyncio.Task[Answer]] = {}
        """By lane and seq, so that a result from an earlier epoch of the lane is never used."""
        self._finished_lanes: dict[int, int] = {}
        """The lanes for which a whole batch has finished, and their epochs at that time."""

    async def carry(
        self, entries: Sequence[Entry], lanes: Mapping[int, Lane], *, timeout: timedelta
    ) -> Sequence[Answer]:
        """Handle the entries; those that do not finish in time are left unchanged.

        A lane's first batch is suspect: it may have crashed the lane's previous owner.
        """
        self._drop_stale_results(lanes)
        suspects = {
            entry.seq
            for entry in entries
            if self._finished_lanes.get(entry.lane) != lanes[entry.lane].epoch
            or entry.error == STILL_RUNNING.error
        }
        answers: dict[int, Answer] = {}
        queues: dict[str | int, list[Entry]] = {}
        for entry in entries:
            key = entry.message.key
            queues.setdefault(entry.seq if key is None else key, []).append(entry)
        if len(entries) > 1:
            answers |= {
                one[0].seq: STILL_RUNNING for one in queues.values() if self._is_stalled(one[0])
            }
        work = [
            asyncio.ensure_future(self._in_order(queue, lanes, suspects, answers))
            for queue in queues.values()
        ]
        try:
            await asyncio.wait(work, timeout=min(timeout.total_seconds(), _BATCH_TIMEOUT))
        finally:
            for task in work:
                task.cancel()
            await asyncio.wait(work)
        for task in work:
            if not task.cancelled():
                task.result()
        begun = {entry.lane for entry in entries if entry.seq not in answers}
        self._finished_lanes |= {
            number: lane.epoch for number, lane in lanes.items() if number not in begun
        }
        return [answers.get(entry.seq, _UNFINISHED) for entry in entries]

    async def ping(self) -> None:
        """Probe the database; raises BrokerUnavailable if it cannot be used."""
        if (reason := await self._database.with_timeout(self._database.probe())) is not None:
            raise BrokerUnavailable(reason)

    async def end(self) -> None:
        """Wait for the handlers that still run."""
        if self._running:
            await asyncio.wait(self._running.values())

    def _is_stalled(self, entry: Entry) -> bool:
        running = time.monotonic() - self._started.get(entry.seq, math.inf)
        return running > self._stalled_after or entry.message.id in self._active.stored

    def _drop_stale_results(self, lanes: Mapping[int, Lane]) -> None:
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
                work = self._handle_when_free(entry, suspect=entry.seq in suspects)
                task = self._running[name] = self._active.start(work)
                # Retrieve the error, or asyncio logs it if no later call waits for this task.
                task.add_done_callback(lambda done: done.cancelled() or done.exception())
            try:
                answers[entry.seq] = answer = await asyncio.shield(task)
            finally:
                if task.done():
                    self._running.pop(name, None)
            if answer is not None and not (isinstance(answer, Retry) and not answer.blocks):
                return

    async def _handle_when_free(self, entry: Entry, *, suspect: bool) -> Answer:
        """Wait for the semaphore, then handle the entry.

        The task keeps its place in the queue across `carry` calls. Otherwise, under sustained load,
        new deliveries would always get ahead of it.
        """
        if (direct := self._active.stored.get(entry.message.id)) is not None:
            await asyncio.wait((direct,))
        async with self._capacity:
            if self._database.stopping:
                return _UNFINISHED
            self._started[entry.seq] = time.monotonic()
            try:
                return await self._handle(entry, suspect)
            finally:
                self._started.pop(entry.seq, None)

    async def _handle(self, entry: Entry, suspect: bool) -> Answer:
        message, attempt = entry.message, entry.attempts + 1
        match await self._attempts.attempt(message, attempt, suspect=suspect):
            case Unavailable(reason=reason):
                return _UNFINISHED if self._database.stopping else BrokerUnavailable(reason)
            case Locked(delay=delay):
                return Retry(delay=delay, error=LOCKED, attempted=False)
            case Failed(error=VersionGapError() as gap):
                return await self._wait(entry, gap)
            case Failed(error=error):
                outcome = self._failures.store(error, attempt)
                if isinstance(outcome, Dead):
                    self._attempts.forget(message)
                elif not isinstance(error, AmbiguousError):
                    self._observers.emit(
                        retry_event(self._consumer, message, attempt, outcome, error)
                    )
                return outcome
        return None

    async def _wait(self, entry: Entry, gap: VersionGapError) -> Answer:
        try:
            return await self._gaps.wait(entry, gap)
        except Exception as error:
            return BrokerUnavailable(pause_reason(error))


class Backlog:
    """Handles the stored messages, concurrently with new deliveries."""

    def __init__(
        self,
        options: ConsumerOptions,
        database: ConsumerDatabase,
        attempts: AttemptRunner,
        versions: VersionTracker,
        *,
        capacity: asyncio.Semaphore,
        active: ActiveTasks,
        catch_up: CatchUp,
        observers: Observers,
    ) -> None:
        """Handle stored messages like deliveries, sharing the concurrency limit `capacity`."""
        name, store = options.name, options.store
        if not isinstance(store, Store):
            raise SettingsError(
                f"consumer {name} cannot process its stored messages through a "
                f"{type(store).__name__}; pass the store itself, or use mode='broker'"
            )
        self._gaps = GapScheduler(
            name, store, database, versions, catch_up=catch_up, observers=observers
        )
        self._worker = InboxWorker(
            options,
            database,
            attempts,
            self._gaps,
            capacity=capacity,
            active=active,
            observers=observers,
        )
        self._relay = Relay(
            store,
            self._worker,
            routes=[Route(name=inbox_route(name), on_dead=options.on_dead)],
            options=_relay_options(options),
            observers=[_event_translator(name, observers), self._gaps.observe],
            clock=options.clock,
        )
        versions.wake = lambda: self._relay.wake(due=True)

    async def run(self, stop: asyncio.Event) -> None:
        """Run until `stop` is set, then wait for the running handlers."""
        try:
            await self._gaps.run_beside(self._relay.run(stop))
        finally:
            await self._worker.end()


async def wait_for_stored_messages(options: ConsumerOptions, stop: asyncio.Event) -> bool:
    """Wait until the inbox needs a worker in the mode `broker`; return False if `stop` is first.

    Another mode may have left messages there, and a producer's route may write to it at any time.
    """
    store, query = options.store, Query(route=inbox_route(options.name))
    if any(options.name in route.consumers for route in options.routes or ()):
        return True
    while isinstance(store, Store) and not stop.is_set():
        interval = options.lease / 3
        try:
            if await store.find(query, limit=1):
                return True
            query = replace(query, states=(State.READY, State.SCHEDULED, State.WAITING))
        except StoreUnavailable:
            interval = options.poll
        except StoreError:  # this mode works without an open or readable store
            interval = options.lease * 4
        with suppress(TimeoutError):
            async with asyncio.timeout(interval.total_seconds()):
                await stop.wait()
    return False


def _relay_options(options: ConsumerOptions) -> RelayOptions:
    third = options.lease / 3
    return RelayOptions(
        lease=options.lease,
        renewal=third,
        publish_timeout=third,
        poll=options.poll,
        sweep=options.poll,
        idle_poll=options.idle_poll or RelayOptions().idle_poll,
        probe=options.probe,
        batch=max(50, options.concurrency * 4),
        keep_sent=options.keep_handled,
    )


def _event_translator(consumer: str, observers: Observers) -> Observer:
    """Return an observer that translates the inbox relay's events into consumer events."""

    def translate(event: Event) -> None:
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
            case _ if isinstance(event, _DROPPED_EVENTS):
                return
        observers.emit(event)

    return translate


_DROPPED_EVENTS = (
    events.RelayStarted,
    events.RelayStopped,
    events.Read,
    events.Publishing,
    events.Published,
    events.Sent,
    events.Retried,
)
"""Relay events that are dropped: consumer events cover them, or they are of no interest."""
