"""AMQP properties and tables give a message or Malformed; bad frames only end the connection."""

import asyncio
from contextlib import suppress

from pamqp import commands, frame

from postroom.brokers.rabbitmq import frames, mapping
from postroom.brokers.rabbitmq.channel import Channel, RawMessage
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.dead_letters import FetchedLetter
from postroom.brokers.rabbitmq.url import parse
from postroom.message import FIELDS


def sized(kind: bytes, data: bytes) -> bytes:
    return kind + len(data).to_bytes(4) + data


def nested(depth: int) -> bytes:
    value = b"V"
    for _ in range(depth):
        value = sized(b"A", value)
    return value


_DEATH = b"\4time" + sized(b"S", b"today") + b"\x0crouting-keys" + sized(b"A", sized(b"S", b"k"))
SEEDS = [
    b"\1aV\1bt\1\1cD\xff\0\0\0\1\1dT" + b"\xff" * 8 + b"\1ef\x7f\xc0\0\0",
    b"\7x-death" + sized(b"A", sized(b"F", _DEATH)),
    b"\x10postroom-died-at" + frames.number_value(2**63 - 1),
    b"\1a" + sized(b"A", b"l\0"),
    b"\1a" + sized(b"A", b"S\0"),
    b"\1a" + nested(1500),
    bytes(12) + b"\xc0\x80\3a/b\4gzip\1m",
    frames.frame(frames.METHOD, 0, b"\0\x0a\0\x0a\0\x09" + sized(b"", b"\1a" + nested(1500))),
    frame.marshal(commands.Connection.Start(0, 9, {"version": "4.2.0", "list": [1, 0.5]}), 0),
    frame.marshal(commands.Channel.Close(406, "no", 60, 40), 1),
    frame.marshal(commands.Basic.Deliver("c", 1, exchange="e", routing_key="k"), 1)
    + frames.content_frames(1, b"", 0, b"body", 4096),
]


def check(data: bytes) -> None:
    """Read the data as a content header, as a table of headers, and as a stream of frames."""
    for header in (data, bytes(12) + sized(frames.HEADERS.to_bytes(2), data)):
        content = RawMessage(method=frames.GET_OK, routing_key=b"queue", header=header, body=b"")
        with suppress(frames.Malformed):
            properties = mapping.read_properties(content, ["queue"])
            message = mapping.message_of(properties, b"queue", b"", ["queue"])
            texts = dict(message.headers)
            assert message.broker_fields.is_received == bool(texts.pop(FIELDS, None))
            assert sum(map(len, texts.values())) <= 10 * len(header)
        held = FetchedLetter(content, "group", ["queue"])
        assert held.letter.died_at.tzinfo is not None
        assert list(held.copies())
    loop = asyncio.new_event_loop()
    try:
        loop.run_until_complete(_receive(data))
    finally:
        loop.close()


async def _receive(data: bytes) -> None:
    connection = Connection(parse("amqp://localhost", {}), heartbeat=0)
    connection._channels[1] = Channel(connection, 1, None)
    connection.data_received(data[: len(data) // 2])
    connection.data_received(data[len(data) // 2 :])
