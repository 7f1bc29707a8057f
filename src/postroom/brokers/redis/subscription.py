"""Read and claim entries, send heartbeats, and acknowledge, retry, release or reject them."""

import asyncio
from bisect import insort
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from datetime import datetime, timedelta
from typing import Any, Self

from postroom._internal.clock import LONGEST, SystemClock, nearest_moment
from postroom._internal.printable import printable
from postroom._internal.store_clock import store_now
from postroom._internal.tasks import wait_at_most
from postroom.broker import Gap
from postroom.brokers.mapping import decode_text
from postroom.brokers.redis import mapping
from postroom.brokers.redis.client import Client
from postroom.brokers.redis.consumer import AckBatcher, Consumer, Entry, GroupMissing, Trimmed
from postroom.brokers.redis.gaps import GapWatch
from postroom.brokers.redis.protocol import Reply
from postroom.brokers.subscription import BufferedSubscription
from postroom.errors import BrokerUnavailable, DeliveryLost
from postroom.message import Message

_BLOCK = 1.0
"""Seconds for which one read blocks."""
_CLAIM_INTERVAL = 1.0
"""Seconds between checks for requeued entries."""
_IDLE_LEASES = 20
"""Lease periods after which an idle consumer without pending entries is deleted."""
_MIN_IDLE = 300.0
_MILLISECOND = timedelta(milliseconds=1)
MISSING = "a stream or its group was deleted, flushed, moved, or lost in a failover"


class Subscription(BufferedSubscription["RedisDelivery"]):
    """Iterates over deliveries; stops after `leave`, and raises if the broker is lost."""

    def __init__(
        self,
        consumer: Consumer,
        reader: Client,
        topics: Sequence[str],
        *,
        prefetch: int,
        lease: float,
        timeout: float,
        record_gap: Callable[[Gap], Awaitable[None]] | None = None,
    ) -> None:
        """Receive as `consumer`, over the dedicated connection `reader`."""
        super().__init__()
        self.consumer = consumer
        self._reader = reader
        self._topics = tuple(dict.fromkeys(topics))
        self._gaps = GapWatch({topic: consumer.gap(topic) for topic in self._topics}, record_gap)
        self._prefetch = prefetch
        self._lease = lease
        self._block = min(_BLOCK, lease / 3)
        self._to_sweep: set[str] = set()
        """Topics whose pending entries must be claimed after becoming the active consumer."""
        self._timeout = timeout
        self.acks = AckBatcher(consumer)
        self._room = asyncio.Event()
        self._wake = asyncio.Event()
        self._claim_due = False
        """Whether to check for claimable entries immediately."""
        self._behind = True
        """Whether older entries may be claimable; no new entries are read until they are taken."""
        self._tasks: list[asyncio.Task[None]] = []
        self._clock = SystemClock()
        self._heartbeat_at = self._clock.elapsed()
        self._claim_at = self._takeover_at = self._cleanup_at = 0.0

    async def join(self) -> None:
        """Claim available entries and start reading. Raises BrokerUnavailable or GroupMissing."""
        for topic in self._topics:
            # Requeue entries left by an earlier subscription of this name that was disconnected.
            await self.consumer.requeue(topic)
        await self._claim(takeover=True)
        self._tasks = [
            asyncio.ensure_future(self._guarded(self._read)),
            asyncio.ensure_future(self._guarded(self._maintain)),
        ]
        for task in self._tasks:
            task.add_done_callback(self._stopped)

    async def leave(self) -> None:
        """Stop, and requeue the pending entries immediately. Idempotent."""
        if self.closed:
            return
        await self._wait_for_moves(self._timeout)
        await self.acks.end(self._timeout)
        self.closed = True
        self._changed.set()
        await self.freeze()
        await self._gaps.close()
        await self._reader.close()
        try:
            for topic in self._topics:
                if not self.consumer.is_fenced:
                    await self.consumer.gap(topic).leave()
                await self.consumer.requeue(topic)
                await self.consumer.gap(topic).keep()
        except BrokerUnavailable, GroupMissing:
            return  # other consumers claim the entries when the lease expires

    async def freeze(self) -> None:
        """Stop reading and sending heartbeats, as a hung process would."""
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def _next(self) -> RedisDelivery | None:
        while self._ready and len(self._in_flight) < self._prefetch:
            if self._is_stale():
                # No heartbeat for a whole lease: first check which entries we still own.
                self._claim_now()
                return None
            delivery = self._ready.pop(0)
            if (move := delivery.expired()) is None:
                return delivery.deliver()
            self._spawn(self._moves, move)
        return None

    # Methods called by deliveries

    @property
    def is_revoked(self) -> bool:
        """Whether it has lost all its entries; a late heartbeat may still find that it has not."""
        return self.closed

    def untrack(self, delivery: RedisDelivery) -> None:
        """Stop counting the delivery as in flight."""
        self._in_flight.discard(delivery)
        self._freed()

    async def requeue(self, delivery: RedisDelivery) -> bool:
        """Requeue the delivery locally, ahead of later entries; return whether we own it."""
        entry = delivery.entry
        may_be_lost = self._is_stale() or not self._may_read()
        if may_be_lost and await self.consumer.heartbeat(entry.topic, [entry.id]):
            return False
        self._buffer([delivery.redelivery()])
        return True

    async def delay(self, entry: Entry, attempt: int, milliseconds: int) -> bool:
        """Schedule the entry for a retry; return whether we owned it."""
        ours = await self.consumer.delay(entry, attempt, milliseconds)
        self._claim_within(milliseconds / 1000)
        return ours

    # Reading

    async def _read(self) -> None:
        while True:
            while self._behind or self._capacity() <= 0 or not self._may_read():
                self._room.clear()
                await self._room.wait()
            if self._gaps.is_due:
                await self._gaps.check()
                continue  # it may have lost its room or its lease meanwhile
            count = max(1, self._capacity() // len(self._topics))
            entries = await self._fetch(count)
            self._gaps.received([entry.topic for entry in entries])
            await self._receive(entries)

    async def _fetch(self, count: int) -> list[Entry]:
        wanted = self.consumer.read(self._topics, count, int(self._block * 1000))
        return self.consumer.arrived(self._topics, await self._blocking(wanted))

    async def _blocking(self, command: bytes) -> Reply:
        [reply] = await self._reader.run(command, timeout=self._block + self._timeout)
        return self.consumer.checked(reply)

    async def _receive(self, entries: Iterable[Entry]) -> None:
        """Buffer entries for delivery; acknowledge those that were replayed for another group."""
        mine, others = [], []
        for entry in entries:
            only = mapping.named(entry.fields).get(mapping.ONLY) if entry.fields else None
            if only is None and self.consumer.partition == 0 and await self.consumer.forward(entry):
                continue
            if only is None or decode_text(only) == self.consumer.group:
                mine.append(RedisDelivery(self, entry))
            else:
                others.append(entry)
        self._buffer(mine)
        for entry in others:
            await self.consumer.ack(entry.topic, [entry.id])

    def _buffer(self, deliveries: Iterable[RedisDelivery]) -> None:
        for delivery in deliveries:
            insort(self._ready, delivery, key=lambda one: one.entry.order)
        self._changed.set()

    # Heartbeats and claims

    async def _maintain(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            self._wake.clear()
            if not self._claim_due and loop.time() < self._claim_at:
                await wait_at_most(self._wake.wait(), self._claim_at - loop.time())
                continue
            self._claim_due = False
            takeover = loop.time() >= self._takeover_at or self._is_stale()
            if takeover:
                await self._heartbeat()
            await self._claim(takeover=takeover)

    async def _heartbeat(self) -> None:
        """Send a heartbeat for our entries, and drop those that other consumers have claimed."""
        at = self._clock.elapsed()
        here: dict[str, dict[bytes, RedisDelivery]] = {topic: {} for topic in self._topics}
        for delivery in (*self._ready, *self._in_flight):
            here[delivery.entry.topic][delivery.entry.id] = delivery
        for topic, mine in here.items():
            if mine:
                for entry in await self.consumer.heartbeat(topic, tuple(mine)):
                    mine[entry].lost = True
        self._drop_lost()
        self._heartbeat_at = at
        if not self.consumer.source.stream:
            await self.consumer.check_layout(self._topics)
            for topic in self._topics:
                await self.consumer.refresh_groups(topic)
        now = asyncio.get_running_loop().time()
        if now >= self._cleanup_at:
            self._cleanup_at = now + self._lease * _IDLE_LEASES
            for topic in self._topics:
                await self.consumer.delete_idle_consumers(
                    topic, max(self._lease * _IDLE_LEASES, _MIN_IDLE)
                )

    def _drop_lost(self) -> None:
        self._ready = [one for one in self._ready if not one.lost]
        self._in_flight = {one for one in self._in_flight if not one.lost}

    async def _claim(self, *, takeover: bool) -> None:
        now = asyncio.get_running_loop().time()
        if takeover:
            self._takeover_at = now + self._lease / 3
        self._claim_at = now + min(_CLAIM_INTERVAL, self._lease / 3)
        behind = False
        for topic in self._topics:
            room = self._capacity()
            if room <= 0:
                behind = True
                break
            sweep = topic in self._to_sweep
            entries, due_in = await self.consumer.claim(
                topic, room, takeover=takeover or sweep, everything=sweep
            )
            self._to_sweep.discard(topic)
            behind = behind or len(entries) >= room
            await self._receive(entries)
            if due_in is not None:
                self._claim_within(due_in)
        self._behind = behind
        self._freed()

    def _capacity(self) -> int:
        """Return how many more entries may be read or claimed."""
        return self._prefetch - self.unacknowledged

    def _may_read(self) -> bool:
        return True

    def _freed(self) -> None:
        """If the prefetch has room, trigger a claim of older entries, or else a new read."""
        if self._capacity() > 0:
            if self._behind:
                self._claim_now()
            else:
                self._room.set()
        self._changed.set()

    def _claim_now(self) -> None:
        self._claim_due = True
        self._wake.set()

    def _claim_within(self, seconds: float) -> None:
        at = asyncio.get_running_loop().time() + seconds
        if at < self._claim_at:
            self._claim_at = at
            self._wake.set()

    def _is_stale(self) -> bool:
        return self._clock.elapsed() - self._heartbeat_at > self._lease

    async def _guarded(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except BrokerUnavailable as error:
            self.fail(error.reason)
        except GroupMissing:
            self.fail(MISSING)  # the next subscription restores all groups and partitions together

    def _stopped(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(f"receiving failed: {error!r}")


class RedisDelivery:
    """One message delivered to a consumer.

    If `ack`, `retry`, `release` or `reject` raises BrokerUnavailable, the delivery is still open.
    Call it again, or leave the subscription, which requeues the message.
    """

    def __init__(self, subscription: Subscription, entry: Entry) -> None:
        """Convert the entry to a message."""
        self.entry = entry
        self.message: Message = mapping.message_of(
            entry.topic, entry.fields, subscription.consumer.source
        )
        self.redelivered = entry.redelivered
        self.lost = False
        """Whether another consumer is known to have claimed the entry."""
        self._subscription = subscription
        self._open = False

    @property
    def attempt(self) -> int | None:
        """The attempt number: 1 plus the number of earlier `retry` calls."""
        return self.entry.attempt

    @property
    def native_id(self) -> str | None:
        """The topic, the entry id, which starts with a timestamp, and any partition but 0."""
        partition = self._subscription.consumer.partition
        return mapping.native_id(self.entry.topic, self.entry.id, partition)

    @property
    def is_partitioned(self) -> bool:
        """False in partition 0, which has all the entries of other programs in their order."""
        return bool(self._subscription.consumer.partition)

    @property
    def is_revoked(self) -> bool:
        """Whether another consumer may have the entry."""
        return self.lost or self._subscription.is_revoked

    @property
    def published_at(self) -> datetime | None:
        """The time in the entry id."""
        return nearest_moment(int(self.entry.id.partition(b"-")[0]) * 1000)

    @property
    def broker_position(self) -> str:
        """The topic, the partition if there is one, and the entry id in its stream."""
        if stream := self._subscription.consumer.source.stream:
            return f"stream {stream}, entry {self.entry.id.decode()}"
        partition = self._subscription.consumer.partition
        part = "" if partition is None else f", partition {partition}"
        return f"topic {self.entry.topic}{part}, entry {self.entry.id.decode()}"

    def deliver(self) -> Self:
        """Mark the delivery as open and in flight, and return it."""
        self._open = True
        self._subscription.track(self)
        return self

    def redelivery(self) -> RedisDelivery:
        """Return a redelivery of the same entry."""
        other = RedisDelivery(self._subscription, self.entry)
        other.redelivered = True
        return other

    def expired(self) -> Coroutine[Any, Any, None] | None:
        """Return a coroutine that dead-letters the message if it has expired, otherwise None."""
        moment = self.message.expires_at
        if moment is None or moment > store_now():
            return None
        self.deliver()
        return self._dead_letter("expired", self.entry.attempt - 1)

    async def ack(self) -> None:
        """Acknowledge the message."""
        await self._settle(lambda: self._subscription.acks.ack(self.entry.topic, self.entry.id))

    async def retry(self, delay: timedelta, reason: str) -> None:
        """Redeliver the message after the delay, and count a failed attempt."""
        milliseconds = -(-max(min(delay, LONGEST), timedelta(0)) // _MILLISECOND)

        async def wait() -> bool:
            attempt = self.entry.attempt + 1
            try:
                return await self._subscription.delay(self.entry, attempt, milliseconds)
            except Trimmed:
                why = f"trimmed or deleted before its retry; it had failed: {printable(reason)}"
                return await self._subscription.consumer.dead_letter(
                    self.entry, why, self.entry.attempt
                )

        await self._settle(wait)

    async def release(self) -> None:
        """Requeue the message within this consumer immediately, without counting an attempt."""
        await self._settle(lambda: self._subscription.requeue(self))

    async def reject(self, reason: str) -> None:
        """Move the message to its group's dead letters, with the reason."""
        await self._dead_letter(printable(reason), self.entry.attempt)

    async def _dead_letter(self, reason: str, attempts: int) -> None:
        await self._settle(
            lambda: self._subscription.consumer.dead_letter(self.entry, reason, attempts)
        )

    async def _settle(self, operation: Callable[[], Awaitable[bool]]) -> None:
        if not self._open or self.lost or self._subscription.closed:
            raise _lost()
        self._open = False
        self._subscription.untrack(self)
        try:
            ours = await operation()
        except GroupMissing as error:
            raise DeliveryLost("its stream or its group was deleted") from error
        except BaseException:
            self.deliver()
            raise
        if not ours:
            raise _lost()


def _lost() -> DeliveryLost:
    return DeliveryLost("another consumer of the group has claimed this delivery")
