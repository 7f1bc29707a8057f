"""Keep the order of a quorum queue's requeued messages when the prefetch shrinks.

A quorum queue delivers requeued messages first, but appends them to those requeued earlier. If
0..9 are requeued, and a consumer receives and requeues only 0..2, the next one gets 3..9, 0..2.
Requeued messages thus take turns, so an older one is either ahead or has a higher delivery count,
and a stable sort by that count restores the order.

The sort needs all of them. They are at most as many as the last active consumer's prefetch, which
is therefore recorded in RabbitMQ.

A successor restores the order with the larger of the two prefetch values, which counts against the
queue's delivery limit. On a foreign quorum queue, a worker first receives up to 2,000 requeued
messages. They do not count as ready, and until they are handled, RabbitMQ may count that worker as
several consumers.
"""

import asyncio
from contextlib import suppress

from pamqp import commands
from pamqp.base import Frame

from postroom._internal.logs import get_logger
from postroom.brokers.rabbitmq.bindings import declare_marker
from postroom.brokers.rabbitmq.channel import ChannelLost
from postroom.brokers.rabbitmq.client import MAX_PREFETCH, REFUSED, exchange_exists
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.topology import Binding, Names, route
from postroom.message import Message

_log = get_logger(__name__)

_WRITE_TIMEOUT = 2.0
_BITS = [1 << shift for shift in reversed(range(MAX_PREFETCH.bit_length()))]
_FIX = (
    "upgrade all of the group's processes and give their user the configure permission on "
    "postroom.GROUP.bound.*, or give them the same `prefetch` and lower it only on an empty queue"
)


class PrefetchRecord:
    """The largest prefetch with which a queue's requeued messages may have been received.

    AMQP can only test whether a name exists. So a number has one marker exchange for each of its
    binary prefixes (8, 12 and 13 for 13), and a binary search finds the largest number. A user
    who may not create markers keeps the number only in this object.
    """

    def __init__(self, names: Names, group: str, partition: int) -> None:
        """Record the prefetch of a group's queue, or of one partition's."""
        self._names = names
        self._group = group
        self._partition = partition
        self._local = 0
        self._refused_on: Connection | None = None

    async def read(self, connection: Connection) -> int:
        """Return the number, or 0 if none is recorded. Raises BrokerUnavailable."""
        largest = 0
        for bit in _BITS:
            if await exchange_exists(connection, self._marker(largest | bit)):
                largest |= bit
        return largest if self._refused_on is None else max(largest, self._local)

    async def raise_to(self, connection: Connection, prefetch: int) -> None:
        """Record at least this number. Raises BrokerUnavailable."""
        self._local = max(self._local, prefetch)
        markers = [self._marker(prefetch & -bit) for bit in _BITS if prefetch & bit]
        if await self._write(connection, [declare_marker(marker) for marker in markers]):
            # Optional: the bindings only make RabbitMQ delete the markers with the group.
            bindings = [
                route(self._names, self._group, Binding(marker, "")).method for marker in markers
            ]
            with suppress(ChannelLost):
                await _send(connection, bindings)

    async def lower_to(self, connection: Connection, prefetch: int) -> None:
        """Forget larger numbers. Only a consumer that holds all requeued messages may do that."""
        self._local = prefetch
        markers = [self._marker(prefetch & -bit | bit) for bit in _BITS if not prefetch & bit]
        await self._write(connection, [commands.Exchange.Delete(exchange=name) for name in markers])

    async def _write(self, connection: Connection, methods: list[Frame]) -> bool:
        if connection is self._refused_on:
            return False
        try:
            await _send(connection, methods)
        except ChannelLost as lost:
            if lost.closed.code != REFUSED:
                raise
            self._refused_on = connection
            return False
        return True

    def _marker(self, number: int) -> str:
        return self._names.prefetch_marker(self._group, self._partition, number)


async def _send(connection: Connection, methods: list[Frame]) -> None:
    """Wait only briefly: a cluster with an unreachable node delays topology changes."""
    channel = await connection.channel()
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(_WRITE_TIMEOUT):
                for reply in [channel.begin(method) for method in methods]:
                    await reply
    finally:
        channel.drop()


class OrderCheck:
    """Reports redeliveries that missed the sort, because a larger prefetch was not recorded."""

    def __init__(self, queue: str) -> None:
        """Check the redeliveries with which a subscription to this queue begins."""
        self._queue = queue
        self._newest: dict[str, tuple[int, str]] = {}
        """The lowest delivery count of each key so far, with the id of its message."""
        self._warned = False

    def add(self, message: Message, count: int) -> None:
        """Note the next message in the order of handling, and its delivery count."""
        if message.key is None:
            return
        lowest, newer_id = self._newest.get(message.key, (count, ""))
        if count <= lowest:
            self._newest[message.key] = count, message.id
            return
        _log.error(
            "queue %s redelivered message %r out of order, after the newer message %r of its key: "
            "check their effects. To prevent this, %s",
            self._queue,
            message.id,
            newer_id,
            _FIX,
        )

    def add_late(self, message: Message, count: int) -> None:
        """Note a redelivery that arrived after the sort."""
        if not self._warned:
            self._warned = True
            _log.warning(
                "queue %s has more requeued messages than this consumer received at its start, so "
                "a key's messages can be reordered: an earlier consumer did not record its larger "
                "prefetch. To prevent this, %s",
                self._queue,
                _FIX,
            )
        self.add(message, count)
