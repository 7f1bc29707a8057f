"""What a consumer makes of messages that other programs have sent, on every broker.

None of them stops the next one, none vanishes: each takes effect or is dead with a reason.
"""

import asyncio
import re
import sqlite3
from collections.abc import AsyncIterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import pytest

from postroom import Consumer, Context, Message, events, ids
from postroom.broker import Broker, HasDeadLetters, HasTopology
from postroom.brokers.kafka import KafkaBroker
from postroom.brokers.kafka.mapping import message_of
from postroom.brokers.nats import NatsBroker
from postroom.brokers.rabbitmq import RabbitmqBroker, frames
from postroom.brokers.redis import RedisBroker
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import sqlite3_transactions
from postroom.consumer.receiving.identity import fit_to_row
from postroom.events import Event
from postroom.ids import Ids
from postroom.stores.sqlite import SqliteStore
from postroom.testing.conformance.broker_stage import SOON, receive
from tests.brokers.kafka import fixtures as log
from tests.brokers.rabbitmq import fixtures as rabbit
from tests.brokers.redis import fixtures as streams
from tests.support import kafka, nats
from tests.support.rabbitmq import Sandbox

LONGEST = 255
"""Bytes of an id on RabbitMQ."""


@dataclass(frozen=True, slots=True)
class Odd:
    """What another program sends, in bytes; None is what it leaves out."""

    known_as: str | None
    """The id by which the inbox knows it; None where it has none and must be dead."""
    id: bytes | None = None
    type: bytes | None = None
    key: bytes | None = None
    body: bytes | None = b"{}"
    headers: Mapping[str, bytes] = field(default_factory=dict)
    event: Mapping[str, str] = field(default_factory=dict)
    """Attributes of a CloudEvent."""
    content_type: str | None = None


_MASSTRANSIT = b'{"messageId": "1", "messageType": ["urn:message:Shop:OrderPlaced"], "message": {}}'
_MASSTRANSIT_TYPE = "application/vnd.masstransit+json"
_ONE, _MANY = "application/cloudevents+json", "Application/CloudEvents-Batch+JSON; charset=UTF-8"
_ENVELOPE = b'{"specversion": "1.0", "id": "8", "source": "/theirs", "type": "theirs", "data": 1}'
_EVENT = {"specversion": "1.0", "id": "7", "source": "/theirs", "type": "theirs"}
ODD = {
    "nothing but a body": Odd(None),
    "nothing at all": Odd(None, body=None),
    "an empty id": Odd(None, id=b""),
    "an id": Odd("7", id=b"7"),
    "its copy": Odd("7", id=b"7"),
    "an id in other letters": Odd("A7", id=b"A7"),
    "the same in small ones": Odd("a7", id=b"a7"),
    "a long id": Odd("x" * LONGEST, id=b"x" * LONGEST),
    "an id that is no text": Odd("\\xff\\xfe", id=b"\xff\xfe"),
    "an id with a NUL": Odd("a\0b", id=b"a\0b"),
    "a type": Odd("t", id=b"t", type=b"theirs"),
    "an empty type": Odd("e", id=b"e", type=b""),
    "a payload that is no text": Odd("p", id=b"p", body=bytes(range(256))),
    "no payload": Odd("n", id=b"n", body=None),
    "a key that is no text": Odd("k", id=b"k", key=b"\xff\0" + b"k" * 2000),
    "odd headers": Odd("h", id=b"h", headers={"h\xe4": b"\xff\0", "postroom-version": b"many"}),
    "an envelope of another library": Odd(None, body=_MASSTRANSIT, headers={"MT-Host": b"x"}),
    "one with its content type": Odd("1", body=_MASSTRANSIT, content_type=_MASSTRANSIT_TYPE),
    "its resend": Odd("1", body=_MASSTRANSIT, content_type=_MASSTRANSIT_TYPE),
    "a cloud event": Odd("/theirs 7", event=_EVENT),
    "a cloud event of another source": Odd("/other 7", event={**_EVENT, "source": "/other"}),
    "one in an envelope": Odd("/theirs 8", body=_ENVELOPE, content_type=_ONE),
    "its copy without": Odd("/theirs 8", body=b"1", event={**_EVENT, "id": "8"}),
    "a batch of cloud events": Odd(None, body=b"[%b]" % _ENVELOPE, content_type=_MANY),
    "half an envelope": Odd(None, body=_ENVELOPE[:40], content_type=_ONE),
}


class ForeignTests:
    """Subclassed once for each broker, with what another program would do there."""

    topic = "legacy.orders"
    names_messages = True
    position = None

    async def send(self, odd: Odd) -> None:
        """Send it as another program does."""
        raise NotImplementedError

    async def test_each_takes_effect_once_or_is_dead_with_a_reason(
        self, broker: Broker, tmp_path: Path
    ) -> None:
        """By the ids that they bring."""
        ended = await self._consumed(broker, tmp_path, ids.own)

        seen = set[str]()
        for (name, odd), end in zip(ODD.items(), ended, strict=True):
            known = odd.known_as and fit_to_row(Message(type="", payload=b""), odd.known_as).id
            expected = "dead: it has no id" if known is None else f"done: {known}"
            if known in seen:
                expected = f"copy: {known}"
            assert end.startswith(expected), name
            seen.add(known or "")

    async def test_a_native_id_lets_each_take_effect(self, broker: Broker, tmp_path: Path) -> None:
        """Where the broker names messages; RabbitMQ does not."""
        ended = await self._consumed(broker, tmp_path, ids.native)

        for (name, odd), end in zip(ODD.items(), ended, strict=True):
            has_id = odd.known_as is not None and odd.body != _MASSTRANSIT
            lives = has_id or self.names_messages
            assert end.startswith("dead: ") is not lives, name

    @pytest.mark.parametrize(
        "odd",
        [
            ODD["one in an envelope"],
            ODD["a cloud event"],
            ODD["odd headers"],
            Odd(None, body=_ENVELOPE),
        ],
        ids=["structured", "binary", "odd headers", "bare envelope"],
    )
    async def test_retry_dead_letter_and_replay_keep_the_message(self, broker, odd):
        if isinstance(broker, HasTopology):
            await broker.apply_topology({"billing": [self.topic]})
        await self.send(odd)

        async with broker.subscribe([self.topic], group="billing", prefetch=1) as box:
            first = await receive(box)
            await first.retry(SOON, "not yet")
            second = await receive(box)
            await second.reject("never")
            if isinstance(broker, HasDeadLetters):
                copies = [letter.message for letter in await broker.dead_letters("billing")]
                await broker.replay_dead("billing")
                copies.append((await receive(box)).message)
            else:
                [record] = log.everything(self.servers, self.dead)
                copies = [message_of(self.topic, record.key(), record.value(), record.headers())]

        for copy in (second.message, *copies):
            assert copy == first.message
        if self.position:
            assert re.fullmatch(self.position, second.broker_position)

    async def _consumed(self, broker: Broker, folder: Path, policy: Ids) -> list[str]:
        """Have all of them consumed, in their order; return how each has ended."""
        path = folder / "billing.db"
        store = SqliteStore(path)
        await store.open()
        await store.migrate()
        ended: list[str] = []
        stop = asyncio.Event()
        loop = asyncio.get_running_loop()

        def note(event: Event) -> None:
            match event:
                case events.Committed(message=message):
                    ended.append(f"done: {message.id}")
                case events.Duplicate(message=message):
                    ended.append(f"copy: {message.id}")
                case events.DeadLettered(error=error):
                    ended.append(f"dead: {error}")
            if len(ended) == len(ODD):
                loop.call_soon_threadsafe(stop.set)

        begin = sqlite3_transactions(path)
        consumer = Consumer(
            "billing", begin=begin, store=store, ids=policy, concurrency=1, observers=[note]
        )

        @consumer.on(self.topic, "theirs")
        def take(message: Message, context: Context[sqlite3.Connection]) -> None:
            context.connection.execute("create table if not exists effect (id text)")
            context.connection.execute("insert into effect values (?)", (message.id,))

        if isinstance(broker, HasTopology):
            await broker.apply_topology({"billing": consumer.topics})
        for odd in ODD.values():
            await self.send(odd)
        async with asyncio.timeout(60):
            await consumer.run(broker, stop)
        begin.close()
        await store.close()
        with closing(sqlite3.connect(path)) as connection:
            effects = [f"done: {name}" for (name,) in connection.execute("select id from effect")]
        assert effects == [end for end in ended if end.startswith("done")]
        return ended


class TestEmbedded(ForeignTests):
    """Another program has only our own driver, but may leave out what it likes."""

    @pytest.fixture(name="broker")
    async def _broker(self, tmp_path: Path) -> AsyncIterator[Broker]:
        self.client = EmbeddedBroker(tmp_path / "broker.db")
        await self.client.open()
        yield self.client
        await self.client.close()

    async def send(self, odd: Odd) -> None:
        """Publish what its bytes would be."""
        headers = {name: _text(data) for name, data in odd.headers.items()}
        message = Message(
            id=_text(odd.id or b""),
            type=self.topic if odd.type is None else _text(odd.type),
            topic=self.topic,
            payload=odd.body or b"",
            key=None if odd.key is None else _text(odd.key),
            headers={**headers, **{f"ce-{name}": text for name, text in odd.event.items()}},
            content_type=odd.content_type or "application/json",
        )
        assert await self.client.publish([message], timeout=timedelta(seconds=5)) == [None]


class TestRabbitmq(ForeignTests):
    """By frames that no client of ours has packed."""

    names_messages = False

    @pytest.fixture(name="broker")
    async def _broker(self, rabbit: Sandbox) -> AsyncIterator[Broker]:
        self.url, self.exchange = rabbit.url, f"test-{uuid4().hex[:8]}"
        broker = RabbitmqBroker(self.url, exchange=self.exchange)
        await broker.open()
        yield broker
        await broker.close()

    async def send(self, odd: Odd) -> None:
        """Publish without confirms of ours."""
        kind = None if odd.content_type is None else odd.content_type.encode()
        properties = {
            frames.MESSAGE_ID: odd.id,
            frames.TYPE: odd.type,
            frames.CONTENT_TYPE: kind,
        }
        fields = {
            flag: bytes([len(data)]) + data for flag, data in properties.items() if data is not None
        }
        headers = {name.encode(): _value(data) for name, data in odd.headers.items()}
        for name, text in odd.event.items():
            headers[f"cloudEvents:{name}".encode()] = _value(text.encode())
        if odd.key is not None:
            headers[b"postroom-key"] = _value(odd.key)
        await rabbit.put(
            self.url, self.exchange, self.topic, odd.body or b"", fields=fields, headers=headers
        )


@pytest.mark.soak_cases(
    ("test_retry_dead_letter_and_replay_keep_the_message", "structured"),
    ("test_retry_dead_letter_and_replay_keep_the_message", "binary"),
)
class TestKafka(ForeignTests):
    """By librdkafka; what has no body is a tombstone."""

    position = r"topic \S+legacy.orders, partition 0, offset 0"

    @pytest.fixture(name="broker")
    async def _broker(self, log: kafka.Sandbox) -> AsyncIterator[Broker]:
        self.servers, self.topic = log.servers, f"{log.prefix}legacy.orders"
        self.dead = f"{log.prefix}billing.dead"
        broker = KafkaBroker(log.url, group_prefix=log.prefix, partitions=1, replication=1)
        await broker.open()
        yield broker
        await broker.close()

    async def send(self, odd: Odd) -> None:
        """Produce a record."""
        own = {"postroom-id": odd.id, "postroom-type": odd.type, **odd.headers}
        event = {f"ce_{name}": text.encode() for name, text in odd.event.items()}
        if odd.content_type is not None:
            event["content-type"] = odd.content_type.encode()
        headers: list[tuple[str, bytes | None]] = [
            (name, data) for name, data in {**own, **event}.items() if data is not None
        ]
        await asyncio.to_thread(
            log.put, self.servers, self.topic, odd.body, key=odd.key, headers=headers or None
        )


class TestNats(ForeignTests):
    """By lines that no client would write."""

    position = r"stream test-\w+, sequence 1"

    @pytest.fixture(name="broker")
    async def _broker(self, jetstream: nats.Sandbox) -> AsyncIterator[Broker]:
        self.sandbox, self.topic = jetstream, jetstream.topic
        broker = NatsBroker(jetstream.url, stream=jetstream.stream)
        await broker.open()
        yield broker
        await broker.close()

    async def send(self, odd: Odd) -> None:
        """Publish to the subject; the server drops copies by `Nats-Msg-Id`, so it is not used."""
        own = {"postroom-id": odd.id, "postroom-type": odd.type, "postroom-key": odd.key}
        event = {f"ce-{name}": text.encode() for name, text in odd.event.items()}
        if odd.content_type is not None:
            event["Content-Type"] = odd.content_type.encode()
        lines = [
            name.encode() + b": " + data + b"\r\n"
            for name, data in {**own, **odd.headers, **event}.items()
            if data is not None
        ]
        if lines:
            raw = b"NATS/1.0\r\n" + b"".join(lines) + b"\r\n"
            await self.sandbox.put_raw(raw, odd.body or b"")
        else:
            await self.sandbox.put(odd.body or b"")


class TestRedis(ForeignTests):
    """By `XADD`."""

    position = r"topic legacy.orders, entry \d+-0"

    @pytest.fixture(name="broker")
    async def _broker(self, one_redis_url: str, prefix: str) -> AsyncIterator[Broker]:
        self.url, self.stream = one_redis_url, f"{prefix}:{self.topic}"
        broker = RedisBroker(one_redis_url, prefix=prefix)
        await broker.open()
        yield broker
        await broker.close()
        streams.forget(one_redis_url, prefix)

    async def send(self, odd: Odd) -> None:
        """Add an entry, which has one field at least."""
        own = {"id": odd.id, "type": odd.type, "key": odd.key, "payload": odd.body, **odd.headers}
        event = {f"ce-{name}": text.encode() for name, text in odd.event.items()}
        if odd.content_type is not None:
            event["content_type"] = odd.content_type.encode()
        fields = [
            part
            for name, data in {"x": b"", **own, **event}.items()
            if data is not None
            for part in (name, data)
        ]
        await streams.ask(self.url, "XADD", self.stream, "*", *fields)


del ForeignTests  # its tests run in the classes above


def _text(data: bytes) -> str:
    return data.decode("utf-8", "backslashreplace")


def _value(data: bytes) -> bytes:
    return b"S" + len(data).to_bytes(4) + data
