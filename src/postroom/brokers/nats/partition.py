"""Read one partition in order across owners, and keep the record of a group's members."""

import asyncio
import random
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from postroom._internal.clock import SystemClock, to_micros
from postroom._internal.logs import get_logger
from postroom.broker import APPLY
from postroom.brokers.membership import Snapshot
from postroom.brokers.nats.client import Client
from postroom.brokers.nats.failures import ApiFactory
from postroom.brokers.nats.headers import line
from postroom.brokers.nats.jetstream import JetStream, moment
from postroom.brokers.nats.publisher import Conflict
from postroom.brokers.nats.subscription import NatsDelivery, Subscription, required_consumer
from postroom.brokers.nats.topology import Names
from postroom.brokers.partitioned import PartitionReader
from postroom.errors import BrokerUnavailable, TopologyMissing

_log = get_logger(__name__)

_EXPECTED = b"Nats-Expected-Last-Subject-Sequence"
_FIRST_PAUSE, _LONGEST_PAUSE = 0.02, 0.25
"""Seconds between checks for messages that a previous owner still holds."""
_CLOCK_MAX_AGE = 5.0
"""Seconds after which the server's time is read again."""
_CLOCK = SystemClock()


class Partition(Subscription, PartitionReader[NatsDelivery]):
    """Delivers only while it holds all of the partition's unacknowledged messages.

    JetStream redelivers an abandoned message only after `ack_wait`, and sends later ones meanwhile,
    also to the open pull request of a frozen process. So a new reader first collects messages until
    it has as many as the server counts as unacknowledged, however long that takes. A gap in the
    consumer's sequence numbers shows that a message went elsewhere, and interrupts the reader.
    """

    def __init__(
        self, client: Client, names: Names, group: str, *, prefetch: int, returned: set[int]
    ) -> None:
        """Consume the partition that `names` is for."""
        super().__init__(client, names, group, prefetch=prefetch, returned=returned)
        self._collecting = True
        self._wanted = 0
        """While collecting: how many messages to pull."""
        self._arrival = asyncio.Event()
        self._redelivering = False
        """Whether the last message that arrived was a redelivery."""
        self._consumer_sequence = 0
        """The number of the server's last delivery that we know of."""
        self._left_count = self._left_up_to = 0
        """How many messages were unacknowledged at the takeover, and up to which sequence."""
        self._held: set[int] = set()
        """The stream sequences of the deliveries that are ready or in flight."""

    async def join(self) -> None:
        """Start to collect what the previous owner left. Raises as `Subscription.join` does."""
        await super().join()
        self._spawn(self._tasks, self._collect())

    def track(self, delivery: NatsDelivery) -> None:
        """Count a delivery as in flight."""
        super().track(delivery)
        self._held.add(delivery.metadata.sequence)

    def untrack(self, delivery: NatsDelivery) -> None:
        """Stop counting a delivery as in flight."""
        if delivery in self._in_flight:
            self._held.discard(delivery.metadata.sequence)
            # It cannot be released any more, and later messages must not pass it.
            self.interrupted |= delivery.lost
        super().untrack(delivery)
        self._changed.set()

    def requeue(self, delivery: NatsDelivery) -> None:
        """Redeliver a message locally, ahead of all later ones."""
        super().requeue(delivery)
        self._held.add(delivery.metadata.sequence)

    def has_revoked(self, delivery: NatsDelivery) -> bool:
        """Whether the partition may have another owner."""
        return self.closed or delivery.lost or not self.usable

    def refill(self) -> None:
        """Pull more, if `buffer_room` allows it."""
        self._schedule_pull()

    def _longest_pull(self) -> float:
        # What a frozen owner's request receives delays its successor.
        return self.ack_wait / 3

    def _next(self) -> NatsDelivery | None:
        return None if self._collecting else super()._next()

    def _drop_lost(self) -> None:
        if any(one.lost for one in self._ready):
            self.interrupted = True  # later messages must not pass it
            self._ready.clear()

    def _extend_deadlines(self) -> None:
        # After the lease has ended, the next owner waits for these messages.
        if _CLOCK.elapsed() < self.valid_until:
            super()._extend_deadlines()

    def _accept(self, delivery: NatsDelivery) -> None:
        metadata = delivery.metadata
        self._redelivering = metadata.delivered > 1
        if metadata.consumer_sequence != self._consumer_sequence + 1:
            self.interrupted = True
        self._consumer_sequence = metadata.consumer_sequence
        if metadata.sequence not in self._held:
            self._held.add(metadata.sequence)
            super()._accept(delivery)
        if self._collecting:
            self._wanted = 0
            self._arrival.set()

    def _pull(self) -> None:
        if self.usable and (self._wanted or not self._collecting):
            super()._pull()
        self._pulling = False

    def _occupied(self) -> int:
        if self._collecting:
            return self._prefetch - self._wanted
        return max(super()._occupied(), self._prefetch - self.buffer_room)

    async def _collect(self) -> None:
        """Get the messages that earlier owners left, and start to deliver in stream order."""
        takeover = await self._consumer_info()
        self._consumer_sequence = takeover["delivered"]["consumer_seq"]
        self._left_count = takeover["num_ack_pending"]
        self._left_up_to = takeover["delivered"]["stream_seq"]
        await self._pull_more(1, None)
        retrying = await self._pull_missing()
        if retrying < self._lacking() < self._left_count:
            # A former owner has acknowledged a message meanwhile. If we hold that message, it was
            # counted in place of one that is still missing.
            self.interrupted = True
        self._ready.sort(key=lambda one: one.metadata.sequence)
        self._collecting = False
        self._schedule_pull()
        self._changed.set()

    async def _pull_missing(self) -> int:
        """Pull until only messages that wait for a retry are missing; return their number."""
        overdue_at = self._loop.time() + 2 * self.ack_wait
        pause, redelivering, warned = _FIRST_PAUSE, True, False
        retrying = 0
        while self.usable and self._lacking() > 0:
            missing, floor = await self._missing()
            if missing <= 0 or self._lacking() <= 0:
                break
            if not redelivering:
                # A message that waits for a retry does not hold up its key.
                failed = await self.failure_store.failed_sequences()
                retrying = sum(sequence > floor for sequence in failed - self._held)
                if missing <= retrying:
                    return retrying
                if self._loop.time() > overdue_at:
                    if not self.leased:
                        self.interrupted = True  # a live reader may be waiting for ours
                        break
                    if not warned:
                        warned = True
                        _log.warning(
                            "the JetStream consumer %s delivers nothing until JetStream "
                            "redelivers %d earlier messages; another client holds them, or has "
                            "delayed their retry",
                            self._names.consumer(self._group),
                            missing - retrying,
                        )
                await asyncio.sleep(pause)
                pause = min(pause * 2, _LONGEST_PAUSE)
            # Redeliveries become due together. Until then, a request only gets later messages.
            count = min(missing - retrying, self._lacking()) if self._redelivering else 1
            redelivering = await self._pull_more(max(count, 1), pause)
        return 0

    async def _pull_more(self, count: int, timeout: float | None) -> bool:
        """Request messages and wait for the first; return whether a redelivered one arrived."""
        self._arrival.clear()
        self._wanted = min(count, self._prefetch)
        self._schedule_pull()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._arrival.wait()
            return self._redelivering
        return False

    def _lacking(self) -> int:
        """Return how many of the messages that were unacknowledged at the takeover we lack."""
        return self._left_count - sum(sequence <= self._left_up_to for sequence in self._held)

    async def _missing(self) -> tuple[int, int]:
        """Return the number of unacknowledged messages that we lack, and the ack floor."""
        held = tuple(self._held)  # before the request, so that the server counts all of them
        info = await self._consumer_info()
        floor = int(info["ack_floor"]["stream_seq"])
        return int(info["num_ack_pending"]) - sum(sequence > floor for sequence in held), floor

    async def _consumer_info(self) -> dict[str, Any]:
        return await required_consumer(await self._client.api(), self._names, self._group)


class ActivityMonitor:
    """Finds partitions without a reader from the state of their consumers, with no write.

    A wrong answer costs only time: two readers of one partition interrupt each other.
    """

    def __init__(
        self, connect: ApiFactory, parts: Sequence[Names], group: str, lease: float
    ) -> None:
        """Count a partition as abandoned after `lease` seconds without activity."""
        self._connect = connect
        self._parts = parts
        self._group = group
        self._lease = lease
        self._check_at: dict[int, float] = {}
        self._progress: dict[int, tuple[tuple[int, int], float]] = {}
        """Each partition's counts of deliveries and pending messages, and when they changed."""

    async def is_abandoned(self, number: int) -> bool:
        """Return whether nobody seems to read the partition. Raises BrokerUnavailable."""
        now = _CLOCK.elapsed()
        later = now + random.random()  # noqa: S311 - members must not all take it at once
        if now < self._check_at.setdefault(number, later):
            return False
        self._check_at[number] = later
        info = await required_consumer(await self._connect(), self._parts[number], self._group)
        counts = info["delivered"]["consumer_seq"], info["num_ack_pending"]
        previous, since = self._progress.get(number, (None, now))
        if info["num_waiting"] or counts != previous:
            self._progress[number] = counts, now
            return False
        return not info["num_ack_pending"] or now - since > self._lease


class Members:
    """The `MemberStore` of one group: one subject of a stream that keeps each subject's newest."""

    def __init__(self, connect: ApiFactory, names: Names, group: str, partitions: int) -> None:
        """Keep the record in the stream of failed attempts."""
        self._connect = connect
        self._stream = names.attempts
        self._subject = names.members_subject(group, partitions)
        self._server_time = 0.0
        self._server_time_at = -_CLOCK_MAX_AGE

    async def read(self) -> Snapshot:
        """Return the record, with the server's time."""
        api = await self._connect()
        now = await self._now(api)
        found = await api.message(self._stream, {"last_by_subj": self._subject})
        if found is None:
            return Snapshot(data=b"", now=now)
        return Snapshot(data=found.data, now=now, revision=found.sequence)

    async def replace(self, old: Snapshot, data: bytes) -> bool:
        """Write the record unless it has changed since `old`; return whether it was written."""
        api = await self._connect()
        expected = line(_EXPECTED, b"%d" % old.revision)
        try:
            await api.store(self._stream, self._subject, expected, data)
        except BrokerUnavailable as error:
            if isinstance(error.__cause__, Conflict):
                return False
            raise
        return True

    async def _now(self, api: JetStream) -> int:
        if _CLOCK.elapsed() - self._server_time_at >= _CLOCK_MAX_AGE:
            info = await api.stream(self._stream)
            if info is None:
                raise TopologyMissing(f"the stream {self._stream!r} does not exist; {APPLY}")
            self._server_time = to_micros(moment(info["ts"])) / 1_000_000
            self._server_time_at = _CLOCK.elapsed()
        return round((self._server_time + _CLOCK.elapsed() - self._server_time_at) * 1000)
