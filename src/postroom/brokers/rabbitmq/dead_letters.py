"""Read a dead-letter queue without losing or reordering its messages.

AMQP cannot browse a queue: a reader takes messages and puts them back. A quorum queue counts each
requeue against its delivery limit, which a policy can set without a client being able to see it.
There, a letter is put back by publishing a copy and acknowledging the original after the confirm.

Readers take turns through the exclusive queue `postroom.GROUP.dead.lock`. Reading a quorum queue is
refused up front without write permission on `amq.default`, or during a memory or disk alarm. Its
letters are still requeued if the reader is killed or disconnected, or if the queue refuses the
copy, which is logged. SIGKILL can also duplicate letters that RabbitMQ itself dead-lettered, or
reorder them within one second.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha256

from pamqp import commands

from postroom._internal.clock import nearest_moment, to_micros
from postroom._internal.logs import get_logger
from postroom._internal.tasks import to_its_end
from postroom.broker import DeadLetter
from postroom.brokers.rabbitmq import frames, mapping
from postroom.brokers.rabbitmq.channel import Channel, ChannelLost, GetOk, RawMessage
from postroom.brokers.rabbitmq.client import MISSING, PublishingClient
from postroom.brokers.rabbitmq.frames import Properties
from postroom.brokers.rabbitmq.mapping import Copy
from postroom.brokers.rabbitmq.publisher import Outgoing, Publisher, encode_copy
from postroom.brokers.rabbitmq.topology import Names
from postroom.errors import BrokerUnavailable, OutcomeUnknown, RefusedForGood
from postroom.message import FIELDS, Message

_log = get_logger(__name__)

_BATCH = 100
_CONFIRM_SECONDS = 30.0
_MULTIPLE_REQUEUE = b"\3"
_POLLS, _POLL_SECONDS = 500, 0.01
_REASONS = {
    "rejected": "rejected by the broker or another program, without a reason",
    "expired": "expired in the broker",
    "maxlen": "its queue was full",
    "delivery_limit": "delivered more often than its queue allows",
}


class FetchedLetter:
    """A dead letter that was delivered and is not acknowledged yet."""

    def __init__(self, content: RawMessage, group: str, queues: Sequence[str]) -> None:
        """Parse as much of it as possible."""
        self.content = content
        self.properties: Properties | None = None
        self.readable = True
        try:
            self.properties = mapping.read_properties(content, queues)
            self.letter = _letter(content, self.properties, group, queues)
        except frames.Malformed as error:
            self.readable = False
            kind = "application/octet-stream"
            message = Message(id="", type="", topic="", payload=content.body, content_type=kind)
            self.letter = DeadLetter(
                group=group,
                position=_fingerprint(message),
                message=message,
                reason=f"it cannot be read: {error}",
                attempts=0,
                died_at=nearest_moment(0),
            )

    def has(self, *headers: bytes) -> bool:
        """Whether it has any of these headers."""
        return self.properties is not None and any(h in self.properties.headers for h in headers)

    def copies(self) -> Iterator[Copy]:
        """Yield the forms in which it can be republished, the most complete first."""
        header, body = self.content.header, self.content.body
        if self.properties is None:
            yield Copy("", int.from_bytes(header[12:14]), header[14:], body)
            return
        yield mapping.republished(self.properties, body)
        # RabbitMQ's own `x-death` can push the headers over the frame size.
        topic, died_at = self.letter.message.topic, to_micros(self.letter.died_at)
        headers = mapping.extras(topic=topic, died_at=died_at)
        yield from mapping.copies_of(self.properties, body, headers)


def _letter(
    content: RawMessage, properties: Properties, group: str, queues: Sequence[str]
) -> DeadLetter:
    message = mapping.message_of(properties, content.routing_key, content.body, queues)
    death = next(iter(mapping.deaths(properties)), {})
    cause = str(death.get("reason") or "unknown")
    died_at = mapping.moment_of(properties, mapping.DIED_AT)
    if died_at is None:
        with suppress(ValueError):
            died_at = datetime.fromisoformat(str(death.get("time"))).replace(tzinfo=UTC)
    position = properties.number(mapping.POSITION)
    return DeadLetter(
        group=group,
        position=_fingerprint(message) if position is None else position,
        message=message,
        reason=properties.header(mapping.REASON) or _REASONS.get(cause, cause),
        attempts=properties.number(mapping.ATTEMPTS) or 0,
        died_at=died_at or nearest_moment(0),
    )


def _fingerprint(message: Message) -> int:
    """Return a position for a letter that RabbitMQ dead-lettered; the same at every read."""
    headers = sorted((name, text) for name, text in message.headers.items() if name != FIELDS)
    fields = (message.id, message.type, message.topic, message.key, headers)
    return int.from_bytes(sha256(ascii(fields).encode() + message.payload).digest()[:6])


def _age(held: FetchedLetter) -> tuple[datetime, int]:
    return held.letter.died_at, held.letter.position if held.has(mapping.POSITION) else 0


class DeadLetterBrowser:
    """Holds the dead letters of one group until `restore` puts back those that were not removed."""

    def __init__(
        self, channel: Channel, client: PublishingClient, names: Names, group: str, *, locked: bool
    ) -> None:
        """Read on `channel`, and republish on `client`."""
        self.locked = locked
        """Whether the caller holds the lock of this queue."""
        self._channel = channel
        self._client = client
        self._group = group
        self._queues = names.queues(group)
        self._queue = names.dead(group)
        self._quorum = names.queue_type == "quorum"
        self._held: dict[int, FetchedLetter] = {}
        self._numbered: dict[int, DeadLetter] = {}
        self._taken = 0

    async def read(self, limit: int | None = None) -> list[FetchedLetter]:
        """Take all ready letters, or `limit` more; return all that are held, oldest first.

        Raises BrokerUnavailable if a reader that does not use the lock has some of them.
        """
        expected = self._taken + await self._take_ready(limit)
        if self._held:
            # A quorum queue counts each unsettled `basic.get` as a consumer.
            _, consumers = await self._counts()
            if self._taken < expected or consumers > self._taken:
                raise BrokerUnavailable(
                    f"another reader has some of the dead letters in {self._queue!r}, or they "
                    "have just expired: try again when it has finished"
                )
        return sorted(self._held.values(), key=_age)

    async def _take_ready(self, limit: int | None) -> int:
        """Take ready letters; return how many were requested."""
        ready, _ = await self._counts()
        count = ready if limit is None else min(ready, limit)
        if count and self._quorum and not self._held:
            try:
                await self._client.probe("")
            except BrokerUnavailable as error:
                raise BrokerUnavailable(
                    f"the dead letters in {self._queue!r} were not read, because they could not "
                    f"be put back safely: {error.reason}"
                ) from error
        for start in range(0, count, _BATCH):
            await to_its_end(self._take(min(_BATCH, count - start)))
        return count

    def remove(self, held: FetchedLetter) -> None:
        """Delete a letter from the queue."""
        tag = held.content.tag
        self._channel.write(frames.tagged_method(frames.ACK, self._channel.number, tag, b"\0"))
        del self._held[tag]

    async def restore(self) -> None:
        """Put back the letters that are still held."""
        if self._quorum or any(one.has(*mapping.DELIVERY_COUNTS) for one in self._held.values()):
            if not all(one.has(mapping.POSITION) for one in self._held.values()):
                # `x-death` has whole seconds, so only queue order can sort these letters. After a
                # partial read their copies would land behind the unread ones.
                await self._take_ready(None)
            total = len(self._held)
            # A full queue refuses the last copies, so letters that were requeued before go first.
            held = sorted(
                self._held.values(), key=lambda one: (not one.content.redelivered, _age(one))
            )
            for start in range(0, total, _BATCH):
                await self._republish(held[start : start + _BATCH])
            if self._held:
                _log.warning(
                    "%s refused copies of %d dead letters (too large, or the queue is full). They "
                    "were requeued, which counts against the queue's delivery limit, if it has one",
                    self._queue,
                    len(self._held),
                )
        if self._held:
            number = self._channel.number
            self._channel.write(frames.tagged_method(frames.NACK, number, 0, _MULTIPLE_REQUEUE))
        if self._taken:
            await self._wait_until_settled()

    async def _wait_until_settled(self) -> None:
        """Wait for the queue to apply our acknowledgements, but not forever: others may read too.

        RabbitMQ buffers a burst of them for a quorum queue, and drops that buffer when the channel
        closes. The queue counts an unsettled `basic.get` as a consumer.
        """
        for _ in range(_POLLS):
            ready, consumers = await self._counts()
            if not consumers and ready >= len(self._held):
                return
            await asyncio.sleep(_POLL_SECONDS)

    async def _take(self, count: int) -> None:
        get = commands.Basic.Get(queue=self._queue)
        for call in [self._channel.begin(get) for _ in range(count)]:
            if not isinstance(answer := await call, GetOk):
                continue  # another reader has it
            self._taken += 1
            held = self._held[answer.content.tag] = FetchedLetter(
                answer.content, self._group, self._queues
            )
            if held.readable and held.has(mapping.POSITION):
                first = self._numbered.setdefault(held.letter.position, held.letter)
                if first is not held.letter and first == held.letter:
                    self.remove(held)  # a reader was killed between its copy and its ack

    async def _republish(self, letters: Sequence[FetchedLetter]) -> None:
        if self._channel.ended is not None:
            raise ChannelLost(self._channel.ended)  # the broker has requeued the originals
        confirms = await self._client.confirms(copies=True)
        packed = {one: copy for one in letters if (copy := self._packed(one, confirms))}
        until = asyncio.get_running_loop().time() + _CONFIRM_SECONDS
        results = await confirms.publish(list(packed.values()), until=until)
        unknown = {}
        for held, result in zip(packed, results, strict=True):
            if result is None:
                self.remove(held)
            elif isinstance(result, OutcomeUnknown | BrokerUnavailable):
                unknown[held] = result
        if unknown and any(isinstance(result, RefusedForGood) for result in results):
            await self._republish(list(unknown))  # an oversized letter closed the channel
        elif unknown:
            error = next(iter(unknown.values()))
            raise BrokerUnavailable(f"dead letters were requeued: {error.reason}") from error

    def _packed(self, held: FetchedLetter, confirms: Publisher) -> Outgoing | None:
        frame_max = confirms.connection.frame_max
        for copy in held.copies():
            if packed := encode_copy(
                copy,
                exchange="",
                routing_key=self._queue,
                channel=confirms.number,
                frame_max=frame_max,
            ):
                return packed
        return None

    async def _counts(self) -> tuple[int, int]:
        """Return the number of ready messages and of consumers."""
        declare = commands.Queue.Declare(queue=self._queue, passive=True)
        try:
            queue = await self._channel.call(declare, commands.Queue.DeclareOk)
        except ChannelLost as lost:
            if lost.closed.code == MISSING:
                return 0, 0
            raise
        return queue.message_count or 0, queue.consumer_count or 0
