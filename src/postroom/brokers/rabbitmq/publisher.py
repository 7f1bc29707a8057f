"""Encode batches and publish them with confirms, an in-flight limit and one deadline per call.

Messages are mandatory. A missing or forbidden exchange is an outage, unless any route of the broker
names an exchange or a queue. In that case only the messages for that destination wait, with no
attempt counted. `allow_no_subscribers` hides neither a missing exchange nor a full queue. A direct
reply (`amq.rabbitmq.reply-to.*`) counts as sent even if its requester has left.

The relay, `topology` and `doctor` test each exchange and routing key with an empty message, in a
transaction that they roll back. No queue receives that message, but a plugin's exchange that caches
the last value may keep it.

`max_in_flight` should not exceed the relay's batch. A classic queue confirms when it goes idle, so
a second batch in flight delays the confirms of the first.
"""

import asyncio
import time
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from pamqp import commands

from postroom.broker import APPLY, Destination
from postroom.broker_fields import BrokerFields
from postroom.brokers.mapping import decode_text, invalid_unicode, too_large
from postroom.brokers.rabbitmq import frames, mapping
from postroom.brokers.rabbitmq.channel import Channel, Closed, RawMessage
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.fields import DIRECT_REPLY, ROUTING_KEY
from postroom.brokers.rabbitmq.mapping import Copy
from postroom.brokers.rabbitmq.nacks import NACKED, Nacks
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.message import FIELDS, Message

_PENDING = object()
_NACK = RefusedForNow(NACKED)
"""Stands for a negative confirm until `Nacks` has classified it."""
_NO_FIELDS = BrokerFields()
_MAX_FRAME = 2**32 - 1
MAX_CACHED_TOPICS = 10_000
FIX_ROUTE = "have its owner create it, or correct the route or the URL's virtual host"


class Target(NamedTuple):
    """What decides whether RabbitMQ permits a publish, or closes the channel."""

    exchange: str
    routing_key: str = ""
    user_id: str | None = None


class Outgoing(NamedTuple):  # built per message, in a third of a dataclass's time
    """An encoded message, with the names that identify it if it is returned."""

    data: bytes
    id: str
    routing_key: str
    body_size: int = 0
    exchange: str = ""
    user_id: str | None = None

    @property
    def address(self) -> tuple[str, str]:
        """What decides which queues get it."""
        return self.exchange, self.routing_key

    @property
    def target(self) -> Target:
        """Its target; the default exchange has no permissions by routing key."""
        return Target(self.exchange, self.routing_key if self.exchange else "", self.user_id)


class _Batch:
    """Messages sent in one write, and the result of each."""

    __slots__ = ("_index", "done", "first", "low", "missing", "outgoing", "results", "returned")

    def __init__(
        self, first: int, outgoing: Sequence[Outgoing], done: asyncio.Future[None]
    ) -> None:
        self.first = first
        self.outgoing = outgoing
        self.done = done
        self.missing = len(outgoing)
        self.results: list[BrokerError | object | None] = [_PENDING] * len(outgoing)
        self.low = 0
        self.returned: dict[int, BrokerError] = {}
        self._index: dict[tuple[str, str, str], deque[int]] | None = None

    def settle(self, position: int, *, positive: bool) -> None:
        if self.results[position] is _PENDING:
            self.missing -= 1
            if positive:
                self.results[position] = self.returned.get(position) if self.returned else None
            else:
                self.results[position] = _NACK

    def settle_up_to(self, position: int, *, positive: bool) -> None:
        end = min(position + 1, len(self.outgoing))
        unread = self.results[self.low : end].count(_PENDING)
        if positive and not self.returned and unread == end - self.low:
            self.results[self.low : end] = [None] * unread
            self.missing -= unread
        else:
            for each in range(self.low, end):
                self.settle(each, positive=positive)
        self.low = max(self.low, end)

    def record_return(self, content: RawMessage, error: BrokerError) -> bool:
        """Record a returned message; return whether it belongs to this batch.

        It is matched by id, exchange and routing key, because AMQP omits its delivery tag.
        """
        try:
            _, properties = frames.read_header(content.header)
            message_id = mapping.own_value(properties, frames.MESSAGE_ID) or ""
        except frames.Malformed:
            return False
        name = message_id, decode_text(content.exchange), decode_text(content.routing_key)
        if self._index is None:
            self._index = {}
            for position, each in enumerate(self.outgoing):
                key = each.id, each.exchange, each.routing_key
                self._index.setdefault(key, deque()).append(position)
        waiting = self._index.get(name)
        while waiting:
            position = waiting.popleft()
            if self.results[position] is _PENDING:
                self.returned[position] = error
                return True
        return False


def _unroutable(content: RawMessage, destination: Destination | None) -> RefusedForNow:
    key = decode_text(content.routing_key)
    reply = f"({content.code} {content.text})"
    if not destination:
        reason = f"no queue is bound to the topic {key!r} {reply}; {APPLY}"
    elif content.exchange:
        exchange = decode_text(content.exchange)
        reason = f"no queue is bound to the exchange {exchange!r} for the key {key!r} {reply}"
    else:
        reason = f"the queue {key!r} does not exist {reply}"
        if destination.queue is not None:
            return RefusedForNow(f"{reason}; {FIX_ROUTE}", count_attempt=False)
    return RefusedForNow(reason, no_subscribers=True)


class Publisher:
    """A channel in confirm mode that allows concurrent `publish` calls."""

    def __init__(
        self,
        connection: Connection,
        *,
        window: int,
        nacks: Nacks | None = None,
        destination: Destination | None = None,
    ) -> None:
        """Allow at most `window` unconfirmed messages; `nacks` outlasts the channel."""
        self.connection = connection
        self.timed_out = False
        """Whether a call has timed out."""
        self.permitted: set[Target] = set()
        """The targets that have passed a probe since the channel was opened."""
        self._destination = destination
        self._nacks = nacks or Nacks()
        self._window = window
        self._batches: deque[_Batch] = deque()
        self._published = 0
        self._in_flight = 0
        self._room = asyncio.Event()
        self._write_lock = asyncio.Lock()
        self._ended: Closed | None = None
        self._channel: Channel | None = None
        self._calls = 0
        self._retired = False

    async def open(self) -> None:
        """Open the channel. Raises BrokerUnavailable."""
        channel = await self.connection.channel(self)
        await channel.call(commands.Confirm.Select(), commands.Confirm.SelectOk)
        self._channel = channel

    @property
    def usable(self) -> bool:
        """Whether messages can be published on it."""
        return self._ended is None and self._channel is not None and not self._retired

    @property
    def number(self) -> int:
        """The channel number, for encoding frames."""
        if self._channel is None:
            raise BrokerUnavailable("the channel is not open")
        return self._channel.number

    async def publish(
        self, outgoing: Sequence[Outgoing], *, until: float
    ) -> list[BrokerError | None]:
        """Write the messages and wait for their confirms until the event loop time `until`.

        Returns one result per message. Broker errors are returned, never raised.
        """
        batches: list[_Batch] = []
        timed_out = False
        began = self._now()
        self._calls += 1
        try:
            async with asyncio.timeout_at(until):
                await self._write(outgoing, batches)
                for batch in batches:
                    await asyncio.shield(batch.done)
        except TimeoutError:
            timed_out = True
            self._retire(began)
        finally:
            for batch in batches:
                batch.done.cancel()
            self._calls -= 1
            if self._retired and not self._calls and self._channel is not None:
                self._channel.drop()
        written = sum(len(batch.outgoing) for batch in batches)
        results = [
            self._result(result, sent, timed_out=timed_out)
            for batch in batches
            for result, sent in zip(batch.results, batch.outgoing, strict=True)
        ]
        await self._classify_nacks(outgoing, results, until)
        unsent = self._unsent_error()
        return results + [unsent] * (len(outgoing) - written)

    # Channel callbacks

    def acknowledged(self, tag: int, *, multiple: bool, positive: bool) -> None:
        """Record the confirm of one message, or with `multiple` of all up to `tag`."""
        if not positive:
            # A channel that first used a quorum queue while its leader was down is refused forever.
            self._retired = True
        before = self._in_flight
        for batch in self._batches:
            position = tag - batch.first
            if position < 0:
                break
            missing = batch.missing
            if multiple:
                batch.settle_up_to(position, positive=positive)
            elif position < len(batch.outgoing):
                batch.settle(position, positive=positive)
            self._in_flight -= missing - batch.missing
            if not batch.missing and not batch.done.done():
                batch.done.set_result(None)
        while self._batches and not self._batches[0].missing:
            self._batches.popleft()
        if self._in_flight < before:
            self._room.set()

    def arrived(self, content: RawMessage) -> None:
        """Record an unroutable message; its confirm follows."""
        error = _unroutable(content, self._destination)
        any(batch.record_return(content, error) for batch in self._batches)

    def cancelled(self) -> None:
        """Do nothing: this channel has no consumer."""

    def channel_closed(self, how: Closed) -> None:
        """Wake all pending calls."""
        self._ended = how
        self._room.set()
        for batch in self._batches:
            if not batch.done.done():
                batch.done.set_result(None)

    async def _write(self, outgoing: Sequence[Outgoing], batches: list[_Batch]) -> None:
        async with self._write_lock:  # keeps the writes of two calls from interleaving
            at = 0
            while at < len(outgoing) and self._ended is None:
                if self.connection.blocked is not None:
                    return
                room = self._window - self._in_flight
                if room <= 0:
                    self._room.clear()
                    await self._room.wait()
                    continue
                part = outgoing[at : at + room]
                batch = _Batch(
                    self._published + 1, part, asyncio.get_running_loop().create_future()
                )
                batches.append(batch)
                self._batches.append(batch)
                self._published += len(part)
                self._in_flight += len(part)
                at += len(part)
                self.connection.write(b"".join([each.data for each in part]))

    def _retire(self, began: float) -> None:
        """Retire the channel after a timeout, and abort the connection if nothing was received.

        Messages may stay unconfirmed forever, as on a queue that lost its quorum, and must not
        occupy the window. On an unresponsive connection, resends would only queue up. A blocked
        connection is kept, because `connection.unblocked` will arrive on it.
        """
        if self.connection.blocked is not None:
            return
        self._retired = self.timed_out = True
        if self.connection.last_read_at <= began:
            self.connection.abort("the broker did not answer in time", timed_out=True)

    def _result(
        self, result: BrokerError | object | None, sent: Outgoing, *, timed_out: bool
    ) -> BrokerError | None:
        if result is None or isinstance(result, BrokerError):
            return result
        if timed_out:
            blocked = self.connection.blocked
            why = f"; it is blocking publishers ({blocked})" if blocked else ""
            return OutcomeUnknown(f"the broker did not confirm it in time{why}", timed_out=True)
        how = self._ended or Closed(reason="the publish was interrupted")
        if (limit := how.size_limit) is not None:
            if sent.body_size <= limit:
                return OutcomeUnknown(f"another message closed the channel: {how.reason}")
            return RefusedForGood(
                f"its payload of {sent.body_size} bytes exceeds the server's max_message_size of "
                f"{limit} (406 PRECONDITION_FAILED)"
            )
        return OutcomeUnknown(how.reason, error_reply=how.error_reply, timed_out=how.timed_out)

    async def _classify_nacks(
        self, outgoing: Sequence[Outgoing], results: list[BrokerError | None], until: float
    ) -> None:
        if None in results:
            self._nacks.confirmed(
                sent.address for sent, result in zip(outgoing, results, strict=False) if not result
            )
        if _NACK in results:
            for position, result in enumerate(results):
                if result is _NACK:
                    results[position] = await self._nacks.error_of(
                        outgoing[position].address, until
                    )

    def _unsent_error(self) -> BrokerError:
        if self._ended is not None:
            return BrokerUnavailable(self._ended.reason)
        if self.connection.blocked is not None:
            return BrokerUnavailable(
                f"the broker is blocking publishers: {self.connection.blocked}"
            )
        return BrokerUnavailable("the broker confirms too slowly: max_in_flight is reached")

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()


class Encoder:
    """Encodes messages, and caches the method frames for Postroom's exchange."""

    def __init__(self, exchange: str, limit: int) -> None:
        """Refuse payloads over `limit` bytes."""
        self._exchange = exchange
        self._limit = limit
        self._methods: dict[tuple[int, str], bytes] = {}

    def pack(
        self,
        messages: Sequence[Message],
        *,
        channel: int,
        frame_max: int,
        destination: Destination | None = None,
    ) -> list[Outgoing | RefusedForGood]:
        """Encode each message as frames of at most `frame_max` bytes, or return its refusal."""
        stamp = frames.LONGLONG.pack(int(time.time()))
        foreign = destination or None
        return [self._packed(each, channel, stamp, frame_max, foreign) for each in messages]

    def check(self, message: Message, destination: Destination | None) -> None:
        """Raise RefusedForGood for what is wrong regardless of the server's limits."""
        self._custom(message, 0, bytes(8), _MAX_FRAME, destination)

    def _packed(
        self,
        message: Message,
        channel: int,
        stamp: bytes,
        frame_max: int,
        destination: Destination | None,
    ) -> Outgoing | RefusedForGood:
        payload, topic = message.payload, message.topic
        if len(payload) > self._limit:
            return too_large(len(payload), self._limit)
        try:
            if destination is not None or FIELDS in message.headers:
                return self._custom(message, channel, stamp, frame_max, destination)
            flags, properties = mapping.properties_of(message, stamp)
            method = self._methods.get((channel, topic)) or self._method(channel, topic)
            data = frames.message_frames(method, channel, properties, flags, payload, frame_max)
        except RefusedForGood as error:
            return error
        except ValueError:
            return RefusedForGood(f"its headers do not fit into one frame of {frame_max} bytes")
        return Outgoing(data, message.id, topic, len(payload), self._exchange)

    def _custom(
        self,
        message: Message,
        channel: int,
        stamp: bytes,
        frame_max: int,
        destination: Destination | None,
    ) -> Outgoing:
        fields = message.broker_fields if FIELDS in message.headers else _NO_FIELDS
        properties = mapping.custom_properties(message, fields, stamp, is_foreign=bool(destination))
        exchange, key = self._exchange, message.topic
        if destination is not None:
            exchange, key, _ = target_of(destination, message.type, message.topic)
        if isinstance(given_key := fields.properties.get(ROUTING_KEY), str):
            if destination is not None and destination.queue is not None and given_key != key:
                raise RefusedForGood("its route names a queue, so it cannot have a routing_key")
            key = given_key
        method = _publish_method(channel, exchange, key, "exchange, queue or topic")
        if key != message.topic:
            properties.headers[mapping.TOPIC] = frames.text_value(message.topic)
        flags, packed = properties.packed()
        data = frames.message_frames(method, channel, (packed,), flags, message.payload, frame_max)
        user_id = properties.text(frames.USER_ID)
        return Outgoing(data, message.id, key, len(message.payload), exchange, user_id)

    def _method(self, channel: int, topic: str) -> bytes:
        method = _publish_method(channel, self._exchange, topic, "topic")
        if len(self._methods) >= MAX_CACHED_TOPICS:
            self._methods.clear()
        self._methods[channel, topic] = method
        return method


def target_of(destination: Destination, message_type: str, topic: str) -> Target:
    """Return the exchange and the routing key of a route's message."""
    name = destination.name_for(message_type, topic)
    if destination.queue is not None:
        return Target("", name)
    return Target("" if name == "amq.default" else name, topic)


def _publish_method(channel: int, exchange: str, key: str, label: str) -> bytes:
    # RabbitMQ returns a mandatory direct reply even if it has delivered it.
    is_direct_reply = not exchange and key.startswith(DIRECT_REPLY)
    try:
        return frames.publish_method(channel, exchange, key, mandatory=not is_direct_reply)
    except UnicodeEncodeError as error:
        raise invalid_unicode(f"its {label}") from error
    except ValueError as error:
        raise RefusedForGood(f"its {label} {error}") from error


def encode_copy(
    copy: Copy, *, exchange: str, routing_key: str, channel: int, frame_max: int
) -> Outgoing | None:
    """Encode a copy as frames, or return None if its properties do not fit into one frame."""
    method = frames.publish_method(channel, exchange, routing_key, mandatory=True)
    try:
        data = frames.message_frames(
            method, channel, (copy.properties,), copy.flags, copy.body, frame_max
        )
    except ValueError:
        return None
    return Outgoing(data, copy.id, routing_key, len(copy.body), exchange)
