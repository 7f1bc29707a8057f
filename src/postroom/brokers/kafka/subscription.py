"""Receive deliveries from Kafka, and acknowledge, retry, release or reject them."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from datetime import datetime, timedelta
from typing import Any

from postroom._internal.clock import LONGEST, nearest_moment
from postroom._internal.printable import printable
from postroom._internal.tasks import wait_at_most
from postroom.broker import Source
from postroom.brokers.kafka.mapping import (
    message_of,
    native_id_of,
    with_timestamp,
    without_copied_identity,
)
from postroom.brokers.kafka.partition import Partition, Received
from postroom.brokers.kafka.poller import PartitionKey, Poller
from postroom.brokers.kafka.topics import Topic
from postroom.errors import BrokerUnavailable, DeliveryLost
from postroom.message import Message

_JOIN_TIMEOUT = 3.0
"""Seconds to wait for the first partitions; a group may have more consumers than partitions."""
_LEAVE_TIMEOUT = 15.0
_ABORT_TIMEOUT = 0.5
"""Seconds to wait for the thread to leave the group: normally, and after a failure."""
_RECORD_TIMEOUT = 1.0
"""Seconds to wait, before leaving, for a gap that is being recorded."""

DeadLetterCallback = Callable[[Partition, Received, str], Awaitable[None]]
GapCallback = Callable[[Partition, str, range], Awaitable[None]]
"""Takes a partition, the id of its topic, and the deleted offsets."""
Probe = Callable[[], Awaitable[None]]


class Subscription(AsyncIterator["KafkaDelivery"]):
    """Iterates over deliveries until `leave`. Raises BrokerUnavailable if the broker is lost."""

    def __init__(
        self,
        config: Mapping[str, Any],
        topics: Mapping[str, Topic],
        *,
        source: Source,
        starts: Mapping[PartitionKey, int],
        prefetch: int,
        session_timeout: float,
        write_dead_letter: DeadLetterCallback,
        record_gap: GapCallback,
        probe: Probe,
    ) -> None:
        """Prepare to consume `topics`; `starts` are first offsets that are not yet committed.

        `probe` checks that a broker is reachable. It and `write_dead_letter` raise
        BrokerUnavailable.
        """
        self.write_dead_letter = write_dead_letter
        self.topics = topics
        self._record_gap = record_gap
        self._recording: set[asyncio.Task[None]] = set()
        self._probe = probe
        self._prefetch = prefetch
        self._loop = asyncio.get_running_loop()
        self._changed = asyncio.Event()
        self._joined = asyncio.Event()
        self._stopped = asyncio.Event()
        self._in_flight: set[KafkaDelivery] = set()
        self._losses = 0
        """`Poller.losses` when the lost partitions' deliveries were last dropped."""
        self._closed = False
        self._failure: str | None = None
        self._probing: asyncio.Task[None] | None = None
        ids = {name: topic.id for name, topic in topics.items()}
        self.poller = Poller(
            config,
            ids,
            self,
            source=source,
            starts=starts,
            prefetch=prefetch,
            session_timeout=session_timeout,
        )

    async def join(self) -> None:
        """Join the group, and wait briefly for partitions. Raises BrokerUnavailable."""
        self.poller.start()
        await wait_at_most(self._joined.wait(), _JOIN_TIMEOUT)
        if self._failure is not None:
            raise BrokerUnavailable(self._failure)

    async def leave(self) -> None:
        """Leave the group; unacknowledged messages go to other consumers."""
        self._closed = True
        self._changed.set()
        with self.poller.lock:
            self._in_flight.clear()
        # Without a broker nothing can be committed, and librdkafka takes about 15 s to time out.
        # The thread then ends on its own.
        connected = self._failure is None
        try:
            if self._recording:
                await asyncio.wait(self._recording, timeout=_RECORD_TIMEOUT)
        finally:
            self.poller.stop(commit=connected)
            for task in self._recording:
                task.cancel()  # the offset stays before the gap, so the next consumer finds it
        if self._probing is not None:
            self._probing.cancel()
        await wait_at_most(self._stopped.wait(), _LEAVE_TIMEOUT if connected else _ABORT_TIMEOUT)

    def fail(self, reason: str) -> None:
        """Make iteration raise BrokerUnavailable from now on."""
        self._failure = self._failure or reason
        self._changed.set()

    async def __anext__(self) -> KafkaDelivery:
        """Wait for the next message."""
        while True:
            if self._failure is not None:
                raise BrokerUnavailable(self._failure)
            if self._closed:
                raise StopAsyncIteration
            self._changed.clear()
            delivery, due = self._take()
            if delivery is not None:
                return delivery
            await wait_at_most(self._changed.wait(), None if due is None else max(due, 0))

    def _take(self) -> tuple[KafkaDelivery | None, float | None]:
        """Return the next delivery, or the seconds until the next retry is due."""
        now = time.monotonic()
        due: float | None = None
        with self.poller.lock:
            if self._losses != self.poller.losses:
                self._losses = self.poller.losses
                self._in_flight = {held for held in self._in_flight if not held.partition.lost}
            if len(self._in_flight) >= self._prefetch:
                return None, None
            partitions = self.poller.partitions
            for topic_partition, partition in tuple(partitions.items()):
                partition.wake(now)
                record = partition.take()
                if record is not None:
                    # Round robin: move this partition to the end.
                    partitions[topic_partition] = partitions.pop(topic_partition)
                    delivery = KafkaDelivery(self, partition, record)
                    self._in_flight.add(delivery)
                    return delivery, None
                if partition.next_due is not None:
                    due = min(due or partition.next_due, partition.next_due)
        return None, None if due is None else due - now

    def end(self, delivery: KafkaDelivery, settle: Callable[[], None]) -> None:
        """End a delivery by calling `settle` under the lock. Raises DeliveryLost."""
        with self.poller.lock:
            self._check(delivery)
            self._in_flight.discard(delivery)
            settle()
            if delivery.partition.revoking:
                self.poller.lock.notify_all()
        self._changed.set()

    def check(self, delivery: KafkaDelivery) -> None:
        """Raise DeliveryLost if this consumer no longer owns the delivery."""
        with self.poller.lock:
            self._check(delivery)

    def is_revoked(self, partition: Partition) -> bool:
        """Return whether the partition has gone or is going to another consumer."""
        if self.poller.evicted and not partition.lost:
            # The answer must not change with the next poll, or later records would overtake.
            partition.revoking = True
            self.failed("the consumer did not poll within its session timeout")
        return partition.lost or partition.revoking

    def _check(self, delivery: KafkaDelivery) -> None:
        held = delivery in self._in_flight and delivery.partition.has(delivery.record)
        if self._closed or not held or self.poller.evicted:
            raise DeliveryLost("the group has given this delivery to another consumer")

    # Callbacks from the polling thread

    def changed(self) -> None:
        """Wake the iterator."""
        self._call_in_loop(self._changed.set)

    def assigned(self) -> None:
        """Wake `join`, because partitions were assigned."""
        self._call_in_loop(self._joined.set)

    def deleted(self, partition: Partition, offsets: range) -> None:
        """Record the gap, and then let commits pass it."""
        self._call_in_loop(lambda: self._start_recording(partition, offsets))

    def failed(self, reason: str) -> None:
        """Fail the subscription."""
        self._call_in_loop(lambda: self.fail(reason))
        self._call_in_loop(self._joined.set)

    def suspect_outage(self) -> None:
        """Probe the cluster, which may be unreachable."""
        self._call_in_loop(self._start_probe)

    def ended(self) -> None:
        """Wake `leave` and `join`, because the thread has ended."""
        self._call_in_loop(self._stopped.set)
        self._call_in_loop(self._joined.set)

    def _call_in_loop(self, what: Callable[[], object]) -> None:
        try:
            self._loop.call_soon_threadsafe(what)
        except RuntimeError:
            return  # the event loop is closed

    def _start_recording(self, partition: Partition, offsets: range) -> None:
        if not self._closed:
            task = asyncio.ensure_future(self._record(partition, offsets))
            self._recording.add(task)
            task.add_done_callback(self._recording.discard)

    async def _record(self, partition: Partition, offsets: range) -> None:
        try:
            await self._record_gap(partition, self.topics[partition.topic].id, offsets)
        except Exception as error:  # noqa: BLE001 - it would be lost with this task
            self.fail(f"recording a gap failed: {error!r}")
            return
        with self.poller.lock:
            if offsets in partition.unrecorded:
                partition.unrecorded.remove(offsets)

    def _start_probe(self) -> None:
        if not self._closed and (self._probing is None or self._probing.done()):
            self._probing = asyncio.ensure_future(self._run_probe())

    async def _run_probe(self) -> None:
        try:
            await self._probe()
        except BrokerUnavailable as error:
            self.fail(error.reason)


class KafkaDelivery:
    """A message delivered to a consumer."""

    attempt: int | None = None
    """Always None: Kafka does not count attempts."""
    acks_locally = True
    """`ack` never waits for the broker."""

    def __init__(self, subscription: Subscription, partition: Partition, record: Received) -> None:
        """Wrap a record of the partition."""
        self.partition = partition
        self.record = record
        self.message: Message = record.message
        self.redelivered = record.redelivered
        self._subscription = subscription

    def with_timestamp(self, message: Message) -> Message:
        """Return the message with the record's time among its broker fields."""
        return with_timestamp(message, self.record.timestamp)

    @property
    def as_foreign(self) -> Message | None:
        """The message without our headers, if they were written for another value."""
        record = self.record
        headers = without_copied_identity(record.headers, record.value)
        if headers is record.headers:
            return None
        return message_of(self.partition.topic, record.key, record.value, headers)

    @property
    def native_id(self) -> str | None:
        """The topic, partition and offset, plus the timestamp in case the topic is recreated."""
        partition, record = self.partition, self.record
        return native_id_of(partition.topic, partition.number, record.offset, record.timestamp)

    @property
    def is_partitioned(self) -> bool:
        """Whether its topic has several partitions, some of which may be new."""
        partition = self.partition
        return partition.number > 0 or self._subscription.topics[partition.topic].partitions > 1

    @property
    def is_revoked(self) -> bool:
        """Whether its partition has gone or is going to another consumer."""
        return self._subscription.is_revoked(self.partition)

    @property
    def published_at(self) -> datetime | None:
        """The record's timestamp, if it has one."""
        return nearest_moment(self.record.timestamp * 1000) if self.record.timestamp > 0 else None

    @property
    def broker_position(self) -> str:
        """The topic, partition and offset."""
        partition = self.partition
        return f"topic {partition.topic}, partition {partition.number}, offset {self.record.offset}"

    async def ack(self) -> None:
        """Mark the message as done; the offset is committed once earlier ones are done too."""
        self._subscription.end(self, lambda: self.partition.done(self.record))

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Keep the message in memory for the delay, and hold later messages of its key."""
        del reason  # the caller counts attempts, and passes the reason to `reject`
        due = time.monotonic() + min(delay, LONGEST).total_seconds()
        self._subscription.end(self, lambda: self.partition.retry(self.record, due))

    async def release(self) -> None:
        """Redeliver the message, ahead of all later ones."""
        self._subscription.end(self, lambda: self.partition.release(self.record))

    async def reject(self, reason: str) -> None:
        """Copy the message to its group's dead-letter topic, then mark it as done."""
        self._subscription.check(self)
        await self._subscription.write_dead_letter(self.partition, self.record, printable(reason))
        self._subscription.end(self, lambda: self.partition.done(self.record))
