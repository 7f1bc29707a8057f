"""The embedded broker's API: publish, subscribe and inspect the queues."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Collection, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from sqlite3 import Connection
from uuid import uuid4

from postroom._internal.clock import LONGEST_TIMEOUT, Clock, SystemClock, check_span, to_micros
from postroom._internal.tasks import discard_error
from postroom.broker import (
    BrokerFeatures,
    DeadLetter,
    Delivery,
    Destination,
    HasDeadLetters,
    QueueStatus,
)
from postroom.brokers.client import check_positive
from postroom.brokers.results import attempt_in_order
from postroom.brokers.sqlite import admin, deliveries, erasing, publisher
from postroom.brokers.sqlite.deliveries import Consumer
from postroom.brokers.sqlite.file import SCHEMA_VERSION, check_library
from postroom.brokers.sqlite.heartbeats import Heartbeats
from postroom.brokers.sqlite.mapping import refusal
from postroom.brokers.sqlite.publisher import PruneCutoffs
from postroom.brokers.sqlite.subscription import Subscription
from postroom.brokers.sqlite.watcher import Watcher
from postroom.brokers.sqlite.worker import Work, Worker
from postroom.errors import BrokerError, BrokerUnavailable, OutcomeUnknown
from postroom.message import Message
from postroom.store.erasing import BrokerCopy, Subject

_ABANDONED: list[Worker] = []
_HEARTBEATS_PER_LEASE = 4
_SHORTEST_LEASE = timedelta(milliseconds=100)
_PRUNE_EVERY = 60.0
_CHECKPOINT_TIMEOUT = 2.0
_CHECKPOINT_PAUSE = 0.01
_LARGEST_LIMIT = 500_000_000  # SQLite's own row limit is just under 1 GB


class EmbeddedBroker(HasDeadLetters):
    """Durable topics and consumer groups in one SQLite file, for the processes of one machine.

    A confirmed message is committed and synced to disk. Every group receives every message of its
    topics until it acknowledges it. The consumers of a group share the messages, with one message
    per key in flight, in order. If a consumer sends no heartbeat for `lease`, its deliveries go to
    other consumers.

    A new group receives all retained messages. Messages that all their groups have finished are
    retained for `retention`, and those of topics without a group for `unclaimed_retention`.

    Example:
        broker = EmbeddedBroker("broker.db")
        await broker.open()
        async with broker.subscribe(["shop.order-placed"], group="billing", prefetch=8) as box:
            async for delivery in box:
                ...
                await delivery.ack()
    """

    name = "sqlite"

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        clock: Clock | None = None,
        lease: timedelta = timedelta(seconds=15),
        max_message_bytes: int = 1_048_576,
        busy_timeout: timedelta = timedelta(seconds=5),
        retention: timedelta = timedelta(days=1),
        unclaimed_retention: timedelta = timedelta(days=7),
    ) -> None:
        """Validate and store the settings; the file is created on first use.

        `max_message_bytes` limits the payload. `busy_timeout` is how long an operation waits while
        another process holds the file's write lock.
        """
        if str(path) == ":memory:":
            raise ValueError(
                "the embedded broker needs a file; use MemoryBroker to keep messages in memory"
            )
        if not 0 < max_message_bytes <= _LARGEST_LIMIT:
            raise ValueError(f"max_message_bytes must be from 1 to {_LARGEST_LIMIT}")
        check_span("lease", lease, least=_SHORTEST_LEASE)
        check_span("busy_timeout", busy_timeout, most=LONGEST_TIMEOUT)
        check_span("retention", retention)
        check_span("unclaimed_retention", unclaimed_retention)
        self.path = Path(path).absolute()
        self.place = str(self.path)
        self._clock = clock or SystemClock()
        self._lease = lease
        self._limit = max_message_bytes
        self._lock_timeout = busy_timeout.total_seconds()
        self._retention = retention
        self._unclaimed_retention = unclaimed_retention
        self._interval = lease.total_seconds() / _HEARTBEATS_PER_LEASE
        self._heartbeats = Heartbeats(late=self._interval * 2)
        self._worker: Worker | None = None
        self._pid = os.getpid()
        self._watcher: Watcher | None = None
        self._closed = False
        self._subscriptions: tuple[Subscription, ...] = ()  # immutable: other threads read it
        self._prune_at = 0.0

    @property
    def features(self) -> BrokerFeatures:
        """What this broker can do."""
        return BrokerFeatures(
            durable=True,
            refusal_stops_key=True,
            ordered_by_key=True,
            spreads_keys=True,
            retry_holds_key=True,
            counts_attempts=True,
            delays_retry=True,
            dead_letters=True,
            reports_unroutable=False,
            max_message_bytes=self._limit,
            browses_dead_letters=True,
        )

    async def open(self) -> None:
        """Open the broker; idempotent. Does not access the file: use `ping` to test it."""
        self._abandon_if_forked()
        self._closed = False

    async def close(self) -> None:
        """End all subscriptions, requeue their deliveries and stop the threads; idempotent."""
        self._abandon_if_forked()
        self._closed = True
        for subscription in self._subscriptions:
            subscription.fail(BrokerUnavailable("the embedded broker was closed"))
            self._requeue(subscription)
        watcher, self._watcher = self._watcher, None
        worker, self._worker = self._worker, None
        if watcher is not None:
            await asyncio.to_thread(watcher.stop)
        if worker is not None:
            await asyncio.to_thread(worker.stop)

    async def ping(self) -> None:
        """Raise BrokerUnavailable if the file is not writable now; never creates the file."""
        check_library(self.path)
        if not await self._is_unused(os.W_OK | os.X_OK):
            await self._change(_test_write)

    def check_fields(self, message: Message, destination: Destination | None = None) -> None:
        """Accept all broker fields, which stay in their header."""

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Commit the messages in one transaction; the result is None for each one on disk."""
        refused = attempt_in_order(messages, lambda message: refusal(message, self._limit))
        good = [message for message, error in zip(messages, refused, strict=True) if error is None]
        if not good:
            return refused
        result = await self._publish(good, timeout.total_seconds())
        return [result if error is None else error for error in refused]

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Receive the messages of these topics, shared among the consumers of the group.

        Entering and iterating raise BrokerUnavailable if the file cannot be used.
        """
        check_positive(prefetch=prefetch)
        consumer = Consumer(
            name=uuid4().hex,
            group=group,
            topics=tuple(dict.fromkeys(topics)),
            lease=self._lease // timedelta(microseconds=1),
        )
        return self._subscribe(consumer, prefetch)

    async def kept_for(self, topics: Sequence[str]) -> timedelta | None:  # noqa: ARG002 - one for all
        """Return the retention of messages that all their groups have finished."""
        return self._retention

    async def queues(self) -> Sequence[QueueStatus]:
        """Return the status of topics without a group, then that of each group by topic."""
        if await self._is_unused():
            return ()
        return await self._read(partial(admin.queues, now=self._now()))

    async def dead_letters(
        self, group: str | None = None, *, limit: int = 100
    ) -> Sequence[DeadLetter]:
        """Return the dead letters, oldest first."""
        if await self._is_unused():
            return ()
        return await self._read(partial(admin.dead_letters, group=group, limit=limit))

    async def dead_letters_with(self, group: str, ids: Collection[str]) -> Sequence[DeadLetter]:
        """Return the group's dead letters with these message ids, oldest first."""
        if await self._is_unused():
            return ()
        return await self._read(partial(admin.dead_letters_with, group=group, ids=ids))

    async def replay_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Append dead letters to their group's queue with zero attempts; return how many."""
        now = self._now()
        return await self._change(
            partial(admin.replay_dead, group=group, positions=positions, limit=limit, now=now)
        )

    async def discard_dead(
        self, group: str, positions: Sequence[int] | None = None, *, limit: int = 1000
    ) -> int:
        """Delete dead letters permanently; return how many."""
        return await self._change(
            partial(admin.discard_dead, group=group, positions=positions, limit=limit)
        )

    async def drop_group(self, group: str, topics: Sequence[str] | None = None) -> int:
        """Unsubscribe a group from all or these topics; return the number of deleted messages."""
        return await self._change(partial(admin.drop_group, group=group, topics=topics))

    async def key_copies(self, key: str) -> Sequence[BrokerCopy] | None:
        """Return the key's copies, newest first; None if the broker has no data on this machine."""
        if not await asyncio.to_thread(self.path.exists):
            return None
        return await self._read(partial(erasing.copies, key=key))

    async def erase_copies(self, copies: Sequence[BrokerCopy]) -> int:
        """Delete them in one transaction, except any that was queued since; return how many."""
        count = await self._change(partial(erasing.delete, chosen=copies))
        await self._empty_log()
        return count

    async def erase_mentions(self, subject: Subject, *, dry_run: bool) -> int:
        """Replace the key in the errors of other keys' messages; return how many have it."""
        mentions = await self._read(partial(erasing.mentions, subject=subject))
        if mentions and not dry_run:
            await self._change(partial(erasing.redact, subject=subject, chosen=mentions))
            await self._empty_log()
        return len(mentions)

    async def _empty_log(self) -> None:
        """Wait for brief readers, such as the watchers; a longer one keeps the old pages."""
        # SQLite's busy handler would block this broker's thread, and all writers, while it waits.
        deadline = time.monotonic() + _CHECKPOINT_TIMEOUT
        while not await self._read(erasing.empty_log) and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_CHECKPOINT_PAUSE)

    async def _publish(self, messages: Sequence[Message], seconds: float) -> BrokerError | None:
        work = partial(publisher.publish, messages=messages, now=self._now())
        lock_timeout = min(seconds * 0.9, self._lock_timeout)  # fail before the caller's timeout
        try:
            job = self._get_worker().write(work, lock_timeout=lock_timeout, durable=True)
        except BrokerUnavailable as closed:
            return closed
        future = _wrapped(job)
        try:
            await asyncio.wait({future}, timeout=seconds)
        except asyncio.CancelledError:
            job.cancel()
            raise
        if future.done():
            return self._result(future)
        if job.cancel():
            return BrokerUnavailable(f"{self.path}: the write did not start within the timeout")
        return OutcomeUnknown(
            f"{self.path}: the write did not finish within the timeout", timed_out=True
        )

    def _result(self, future: asyncio.Future[None]) -> BrokerError | None:
        failure = future.exception()
        if failure is None:
            self._prune_if_due()
            return None
        if isinstance(failure, BrokerError):
            return failure
        raise failure

    @asynccontextmanager
    async def _subscribe(
        self, consumer: Consumer, prefetch: int
    ) -> AsyncIterator[AsyncIterator[Delivery]]:
        worker = self._get_worker()
        join = partial(deliveries.join, consumer=consumer, now=self._now())
        await self._change(join)
        self._prune_if_due()
        subscription = Subscription(
            worker, consumer, prefetch=prefetch, clock=self._clock, lock_timeout=self._lock_timeout
        )
        self._subscriptions = (*self._subscriptions, subscription)
        if self._watcher is None:
            self._watcher = Watcher(self.path, self._notify)
        try:
            yield subscription
        finally:
            left = self._requeue(subscription)
            with suppress(BrokerError):  # the deliveries are then requeued when the lease expires
                await asyncio.shield(left)

    def _requeue(self, subscription: Subscription) -> asyncio.Future[None]:
        others = (one for one in self._subscriptions if one is not subscription)
        self._subscriptions = tuple(others)
        return _wrapped(subscription.leave())

    async def _is_unused(self, access: int = os.X_OK) -> bool:
        """Return whether the file is absent from a folder with this access; it is not created."""
        self._get_worker()
        return await asyncio.to_thread(_is_absent, self.path, access)

    async def _read[T](self, work: Work[T]) -> T:
        return await _wrapped(self._get_worker().read(work, lock_timeout=self._lock_timeout))

    async def _change[T](self, work: Work[T]) -> T:
        job = self._get_worker().write(work, lock_timeout=self._lock_timeout, durable=True)
        try:
            return await _wrapped(job)
        except OutcomeUnknown as unknown:
            raise BrokerUnavailable(unknown.reason) from unknown

    def _get_worker(self) -> Worker:
        if self._closed:
            raise BrokerUnavailable("the embedded broker is closed")
        if self._worker is not None and self._pid != os.getpid():
            raise BrokerUnavailable(
                "the embedded broker was used before the fork: open it in the child, too"
            )
        if self._worker is None:
            self._pid = os.getpid()
            self._worker = Worker(
                self.path,
                heartbeat=self._heartbeat,
                interval=self._interval,
                committed=self._notify,
            )
        return self._worker

    def _abandon_if_forked(self) -> None:
        """After a fork, drop the parent's worker and watch unclosed; their threads are gone."""
        if self._worker is None or self._pid == os.getpid():
            return
        _ABANDONED.append(self._worker)
        self._worker = self._watcher = None
        self._subscriptions = ()

    def _now(self) -> int:
        return to_micros(self._clock.now())

    # These run on the worker thread or the watch thread.

    def _notify(self) -> None:
        for subscription in self._subscriptions:
            subscription.notify()

    def _heartbeat(self) -> Work[None] | None:
        ours = [subscription.consumer for subscription in self._subscriptions]
        if not ours:
            return None

        def heartbeat(connection: Connection) -> None:  # read the time once the lock is held
            self._heartbeats.heartbeat(connection, ours, now=self._now(), elapsed=time.monotonic())

        return heartbeat

    def _prune_if_due(self) -> None:
        if time.monotonic() >= self._prune_at:
            self._prune_at = time.monotonic() + _PRUNE_EVERY
            self._prune(0)

    def _prune(self, low: int) -> None:
        if (worker := self._worker) is None:
            return
        now = self._clock.now()
        cutoffs = PruneCutoffs(
            claimed_before=to_micros(now - self._retention),
            unclaimed_before=to_micros(now - max(self._retention, self._unclaimed_retention)),
        )
        work = partial(publisher.prune, low=low, cutoffs=cutoffs)
        worker.write(work, lock_timeout=self._lock_timeout).add_done_callback(self._pruned)

    def _pruned(self, job: Future[int | None]) -> None:
        if job.cancelled() or job.exception() is not None:
            return  # the next periodic prune retries
        if (low := job.result()) is not None:
            self._prune(low)


def _wrapped[T](job: Future[T]) -> asyncio.Future[T]:
    """Wrap the job in an asyncio future whose exception need not be retrieved."""
    future = asyncio.wrap_future(job)
    future.add_done_callback(discard_error)
    return future


def _is_absent(path: Path, access: int) -> bool:
    return os.access(path.parent, access) and not path.exists()


def _test_write(connection: Connection) -> None:
    connection.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")
