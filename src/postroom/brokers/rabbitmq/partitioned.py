"""Consume this member's share of a group's partitions, and hand partitions over in order.

Each partition is consumed on its own channel. A new owner subscribes at once, as a standby. The old
owner closes its channel when the application has finished what it holds; RabbitMQ then requeues
the prefetched messages and activates the standby. `basic.cancel` would activate it while those are
still unacknowledged, and so reorder them.

RabbitMQ flags every requeued message as redelivered, and a consumer has to count their starts.
So the old owner announces the messages that it had only prefetched.

The partitions of a process that has been silent for 3 s move to other processes. They deliver
nothing until RabbitMQ drops the silent process's connection. The application has at most `prefetch`
messages, but each partition buffers up to that many. Buffered messages do not count as ready in
`postroom status`.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any
from zlib import crc32

from postroom._internal.logs import get_logger
from postroom._internal.tasks import wait_at_most
from postroom.brokers.partitions import partition_of
from postroom.brokers.rabbitmq import mapping
from postroom.brokers.rabbitmq.assignment import assign
from postroom.brokers.rabbitmq.client import Client
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.mapping import Copy
from postroom.brokers.rabbitmq.membership import Membership, Unseen
from postroom.brokers.rabbitmq.redeliveries import PrefetchRecord
from postroom.brokers.rabbitmq.subscription import (
    PublishCopy,
    QueueLimit,
    RabbitmqDelivery,
    Subscription,
)
from postroom.brokers.rabbitmq.topology import Names
from postroom.brokers.subscription import BufferedSubscription

_log = get_logger(__name__)

HANDOVER_TIMEOUT = 30.0
"""Seconds that a handover waits for the deliveries that the application holds."""
_ACK_GRACE = 0.1
"""Seconds for a quorum queue to apply acknowledgements; closing a channel drops buffered ones."""
_ANNOUNCEMENT_LEAD = 0.05
"""Seconds by which the announcement of unseen messages precedes their redelivery."""
_CHECK_INTERVAL = 0.25
_CLOSE_TIMEOUT = 5.0


class _Partition(Subscription):
    """The subscription to one partition's queue."""

    def __init__(self, owner: PartitionedSubscription, number: int) -> None:
        super().__init__(
            owner.names, owner.group, self._publish_copy, owner.prefetch_record(number), number
        )
        self.handover: asyncio.Task[None] | None = None
        self._owner = owner
        self.limit = owner.limit
        self.is_counted = owner.is_counted
        self._changed = owner.changed
        self._copying = 0

    @property
    def held(self) -> int:
        """The number of deliveries that are in flight, or wait for the confirm of their copy."""
        return len(self._in_flight) + self._copying

    def take(self) -> RabbitmqDelivery | None:
        if not self._ready or self.handover is not None or self.ended:
            return None
        delivery = self._next()
        if delivery is not None:
            self._clear_if_unseen(delivery)
        return delivery

    def unseen(self) -> list[int]:
        """Return the fingerprints of the buffered messages that no application has received."""
        for delivery in self._ready:
            self._clear_if_unseen(delivery)
        return [_fingerprint(one) for one in self._ready if not one.redelivered]

    def _clear_if_unseen(self, delivery: RabbitmqDelivery) -> None:
        unseen = self._owner.unseen.get(self.partition)
        if unseen and delivery.redelivered and (found := _fingerprint(delivery)) in unseen:
            unseen.remove(found)
            delivery.mark_unseen()

    def untrack(self, delivery: RabbitmqDelivery) -> None:
        super().untrack(delivery)
        self._changed.set()

    def fail(self, reason: str) -> None:
        self._owner.fail(reason)

    async def wait_idle(self) -> None:
        while self.held:
            self._changed.clear()
            await self._changed.wait()

    async def _publish_copy(self, exchange: str, key: str, copy: Copy) -> None:
        self._copying += 1
        try:
            await self._owner.publish_copy(exchange, key, copy)
        finally:
            self._copying -= 1
            self._changed.set()


def _fingerprint(delivery: RabbitmqDelivery) -> int:
    return crc32(delivery.message.payload, crc32(delivery.message.id.encode(errors="replace")))


class PartitionedSubscription(BufferedSubscription[RabbitmqDelivery]):
    """Iterates over the deliveries of its partitions, taking from each in turn."""

    def __init__(
        self,
        names: Names,
        group: str,
        publish_copy: PublishCopy,
        publishing: Client,
        unseen: Unseen,
        *,
        prefetch_record: Callable[[int], PrefetchRecord],
    ) -> None:
        """Consume for `group`; copies and announcements are published on another connection.

        `unseen` outlives the subscription, so that the next one in this process can use it.
        """
        super().__init__()
        self.names = names
        self.group = group
        self.publish_copy = publish_copy
        self.unseen = unseen
        self.prefetch_record = prefetch_record
        self.changed = self._changed
        self.limit: QueueLimit | None = None
        self._count = names.partitions or 1
        self._prefetch = 0
        self._partitions: deque[_Partition] = deque()
        self._stale = asyncio.Event()
        self._membership = Membership(
            names, group, publishing, unseen=unseen, changed=self._stale.set, fail=self.fail
        )
        self._balancing: set[asyncio.Task[None]] = set()
        self._warned = False

    @property
    def unacknowledged(self) -> int:
        """The number of deliveries that are in flight or prefetched."""
        return sum(one.unacknowledged for one in self._partitions)

    async def start(self, connection: Connection, prefetch: int) -> None:
        """Join the group and subscribe to a share of its partitions. Raises BrokerUnavailable."""
        self._prefetch = prefetch
        await self._membership.join(connection)
        await self._balance(connection)
        self._spawn(self._balancing, self._keep_balanced(connection))

    def flush(self) -> None:
        """Send the delayed acknowledgements."""
        for one in self._partitions:
            one.flush()

    def fail(self, reason: str) -> None:
        """Make iteration raise BrokerUnavailable, and give up the claims at once.

        Announcements use the publishing connection, which may still work. The other members would
        leave this share unread until the application has finished its handlers and leaves.
        """
        first = self._failure is None
        super().fail(reason)
        if first and not self.closed:
            self._give_up_claims()

    def _give_up_claims(self) -> None:
        for task in self._balancing:
            task.cancel()
        for one in self._partitions:
            if not one.closed:
                self._membership.announce_unseen(one.partition, one.unseen())
        self._membership.withdraw()

    async def leave(self) -> None:
        """Close all channels; RabbitMQ requeues unacknowledged deliveries."""
        self.closed = True
        self._changed.set()
        tasks = [*self._balancing, *(one.handover for one in self._partitions if one.handover)]
        for task in tasks:
            task.cancel()
        self._give_up_claims()
        leaving = self._membership.leave()
        await asyncio.gather(*(one.leave() for one in self._partitions))
        waits: list[asyncio.Future[Any]] = [*tasks, *([leaving] if leaving else [])]
        if waits:
            await asyncio.wait(waits, timeout=_CLOSE_TIMEOUT)

    def _next(self) -> RabbitmqDelivery | None:
        partitions = self._partitions
        if sum(one.held for one in partitions) >= self._prefetch:
            return None
        for _ in range(len(partitions)):
            partition = partitions[0]
            partitions.rotate(-1)
            if (delivery := partition.take()) is not None:
                if partition.partition == 0 and not self._warned:
                    self._check_partition(delivery)
                return delivery
        return None

    def _check_partition(self, delivery: RabbitmqDelivery) -> None:
        """Warn if a keyed message is in partition 0 only because it has no lane header."""
        if mapping.KEY in delivery.properties.headers and partition_of(
            delivery.message, self._count
        ):
            self._warned = True
            _log.warning(
                "group %s has partitions=%d, but message %r was published without partitions, so "
                "other messages of its key can overtake it: give every relay the option",
                self.group,
                self._count,
                delivery.message.id,
            )

    async def _keep_balanced(self, connection: Connection) -> None:
        while True:
            await wait_at_most(
                self._stale.wait(), _CHECK_INTERVAL
            )  # members expire without an event
            await self._balance(connection)

    async def _balance(self, connection: Connection) -> None:
        """Start the handover of partitions beyond this member's share, and subscribe to others."""
        self._stale.clear()
        share = assign(self._count, self._membership.claims())[self._membership.id]
        self._membership.claim(share)
        for one in self._partitions:
            if one.partition not in share and one.handover is None:
                one.handover = asyncio.create_task(self._hand_over(one))
        # A partition that returns during its handover is subscribed to again afterwards.
        present = {one.partition for one in self._partitions}
        for number in share:
            if number not in present:
                partition = _Partition(self, number)
                self._partitions.append(partition)
                await partition.start(connection, self._prefetch)

    async def _hand_over(self, partition: _Partition) -> None:
        try:
            async with asyncio.timeout(HANDOVER_TIMEOUT):
                await partition.wait_idle()
        except TimeoutError:
            _log.warning(
                "partition %d of %s is handed over with %d unfinished messages, which its next "
                "owner receives again",
                partition.partition,
                self.group,
                partition.held,
            )
        await asyncio.sleep(_ACK_GRACE)
        self._membership.announce_unseen(partition.partition, partition.unseen())
        await asyncio.sleep(_ANNOUNCEMENT_LEAD)
        await partition.leave()
        self._partitions.remove(partition)
        self._changed.set()
        self._stale.set()
