"""Track the live members of a partitioned group, and the partitions that each one claims.

Members announce their claims on a fanout exchange. This only balances the load: single active
consumer keeps a partition with one member, whatever the others believe. A member that hears nobody,
as during a resource alarm, claims every partition and is a standby on those that have an owner.
"""

import asyncio
import secrets
import struct
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from pamqp import commands
from pamqp.base import Frame

from postroom._internal.tasks import wait_at_most
from postroom.brokers.rabbitmq import frames
from postroom.brokers.rabbitmq.channel import Channel, ChannelLost, Closed, RawMessage
from postroom.brokers.rabbitmq.client import MISSING, REFUSED, Client, translate
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.topology import Names
from postroom.errors import BrokerUnavailable

INTERVAL = 1.0
"""Seconds between a member's announcements, unless its claims change."""
EXPIRY = 3 * INTERVAL
"""Seconds of silence after which the others claim a member's partitions."""
# An announcement has the member as its routing key, and starts with one of these bytes.
_CLAIMS = b"C"
"""Followed by one byte per claimed partition."""
_UNSEEN = b"U"
"""Followed by one byte for the partition, and four for each fingerprint."""
_LEFT = b"L"
_MAX_BACKLOG = 1000
_MIN_FRAME_MAX = 4096


Unseen = dict[int, set[int]]
"""By partition, the fingerprints of messages that the last owner prefetched but never delivered."""


class _Heard(NamedTuple):
    claims: Sequence[int]
    at: float


class Membership:
    """One subscription's view of its group."""

    def __init__(
        self,
        names: Names,
        group: str,
        publishing: Client,
        *,
        unseen: Unseen,
        changed: Callable[[], None],
        fail: Callable[[str], None],
    ) -> None:
        """Announce on `publishing`, because an alarm would block acknowledgements as well."""
        # The time comes first, so that a new member ranks last and takes the smallest share.
        self.id = f"{time.time_ns():016x}{secrets.token_hex(4)}"
        self._names = names
        self._group = group
        self._publishing = publishing
        self._unseen = unseen
        self._changed = changed
        self._fail = fail
        self._claims: Sequence[int] = ()
        self._others: dict[str, _Heard] = {}
        self._heard = asyncio.Event()
        self._due = asyncio.Event()
        self._incoming: Channel | None = None
        self._outgoing: Channel | None = None
        self._announcing: asyncio.Task[None] | None = None
        self._withdrawn = False

    async def join(self, connection: Connection) -> None:
        """Start announcing, and wait briefly for the present members. Raises BrokerUnavailable."""
        members = self._names.member_count(self._group)
        exchange, own = self._names.members(self._group), self._names.member(self._group, self.id)
        channel = self._incoming = await connection.channel(self)
        try:
            counted = await channel.call(
                commands.Queue.Declare(queue=members, passive=True), commands.Queue.DeclareOk
            )
            await channel.begin(
                commands.Queue.Declare(
                    queue=own,
                    exclusive=True,
                    auto_delete=True,
                    arguments={"x-queue-type": "classic", "x-max-length": _MAX_BACKLOG},
                )
            )
            await channel.begin(commands.Basic.Consume(queue=own, no_ack=True))
            await channel.begin(commands.Queue.Bind(queue=own, exchange=exchange))
            await channel.begin(commands.Basic.Consume(queue=members))
        except ChannelLost as lost:
            raise translate(lost.closed, f"the member list of {self._group!r}") from lost
        self._announcing = asyncio.create_task(self._keep_announcing())
        with suppress(TimeoutError):
            async with asyncio.timeout(INTERVAL):
                while len(self._others) < (counted.consumer_count or 0):
                    self._heard.clear()
                    await self._heard.wait()

    def claims(self) -> Mapping[str, Sequence[int]]:
        """Return the claims of all live members, including this one."""
        oldest = time.monotonic() - EXPIRY
        for member, heard in list(self._others.items()):
            if heard.at < oldest:
                del self._others[member]
                for partition in heard.claims:  # it may have crashed on any of their messages
                    self._unseen.pop(partition, None)
        return {self.id: self._claims} | {one: heard.claims for one, heard in self._others.items()}

    def claim(self, partitions: Sequence[int]) -> None:
        """Announce these partitions from now on."""
        if partitions != self._claims:
            self._claims = partitions
            self._due.set()

    def announce_unseen(self, partition: int, fingerprints: Collection[int]) -> None:
        """Tell the partition's next owner, if possible, which messages were never delivered."""
        self._unseen[partition] = set(fingerprints)
        if self._outgoing is not None:
            packed = struct.pack(f">B{len(fingerprints)}I", partition, *fingerprints)
            with suppress(ChannelLost):
                self._send(self._outgoing, _UNSEEN + packed)

    def withdraw(self) -> None:
        """Stop announcing for good, and tell the others. Idempotent."""
        self._withdrawn = True
        if self._announcing is not None:
            self._announcing.cancel()
        if self._outgoing is not None:
            with suppress(ChannelLost):
                self._send(self._outgoing, _LEFT)
            self._outgoing.drop()

    def leave(self) -> asyncio.Future[Frame] | None:
        """Withdraw, and start closing; return a future for the broker's confirmation."""
        self.withdraw()
        incoming, self._incoming = self._incoming, None
        return None if incoming is None else incoming.drop()

    async def _keep_announcing(self) -> None:
        while not self._withdrawn:
            self._due.clear()
            with suppress(BrokerUnavailable):  # the next announcement tries again
                await self._announce()
            await wait_at_most(self._due.wait(), INTERVAL)

    async def _announce(self) -> None:
        connection = await self._publishing.connection()
        if connection.blocked is not None:
            return
        if self._outgoing is None or self._outgoing.ended is not None:
            ended = self._outgoing and self._outgoing.ended
            if ended and ended.code in {MISSING, REFUSED}:
                exchange = self._names.members(self._group)
                self._fail(translate(ended, f"the exchange {exchange!r}").reason)
                return
            self._outgoing = await connection.channel()
        self._send(self._outgoing, _CLAIMS + bytes(self._claims))

    def _send(self, channel: Channel, body: bytes) -> None:
        exchange = self._names.members(self._group)
        channel.write(
            frames.publish_method(channel.number, exchange, self.id, mandatory=False)
            + frames.content_frames(channel.number, b"", 0, body, _MIN_FRAME_MAX)
        )

    # Channel callbacks

    def arrived(self, content: RawMessage) -> None:
        """Record an announcement, and answer the first one of a new member."""
        member = content.routing_key.decode(errors="replace")
        if member == self.id:
            return
        kind, rest = content.body[:1], content.body[1:]
        if kind == _CLAIMS:
            before, claims = self._others.get(member), list(dict.fromkeys(rest))
            self._others[member] = _Heard(claims, time.monotonic())
            if before is None:
                self._due.set()
                self._heard.set()
            if before is None or before.claims != claims:
                self._changed()
        elif kind == _LEFT:
            self._others.pop(member, None)
            self._changed()
        elif kind == _UNSEEN and rest:
            self._unseen[rest[0]] = set(struct.unpack_from(f">{len(rest[1:]) // 4}I", rest, 1))

    def acknowledged(self, tag: int, *, multiple: bool, positive: bool) -> None:
        """Do nothing: this channel does not publish."""

    def cancelled(self) -> None:
        """Fail the subscription."""
        self._fail("the broker cancelled the consumer: its queue was deleted or has moved")

    def channel_closed(self, how: Closed) -> None:
        """Fail the subscription, unless `leave` closed the channel."""
        if self._incoming is not None:
            self._fail(how.reason)
