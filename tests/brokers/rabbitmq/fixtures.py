"""What the tests of the RabbitMQ driver share, and do to a server besides what it does."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from datetime import timedelta
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlsplit
from uuid import uuid4

import pytest
from pamqp import commands
from pamqp.base import Frame

from postroom.broker import Delivery
from postroom.brokers.rabbitmq import RabbitmqBroker, frames
from postroom.brokers.rabbitmq.channel import Channel, GetOk, RawMessage
from postroom.brokers.rabbitmq.client import consume
from postroom.brokers.rabbitmq.connection import Connection, open_connection
from postroom.brokers.rabbitmq.publisher import Outgoing, Publisher
from postroom.brokers.rabbitmq.topology import QueueType
from postroom.brokers.rabbitmq.url import parse
from postroom.codecs import encoding
from postroom.errors import BrokerError
from postroom.message import Message
from tests.support.rabbitmq import Sandbox

TIMEOUT = timedelta(seconds=10)
SOON = timedelta(milliseconds=50)
TOPIC = "shop.order-placed"
Client = Callable[..., RabbitmqBroker]


@asynccontextmanager
async def clients(url: str, **options: Any) -> AsyncIterator[Client]:
    """Give what makes clients, by default of that address and with these options."""
    made: list[RabbitmqBroker] = []

    def make(url: str = url, **more: Any) -> RabbitmqBroker:
        made.append(RabbitmqBroker(url, **{**options, **more}))
        return made[-1]

    try:
        yield make
    finally:
        for broker in made:
            await broker.close()


def message(name: str, *, topic: str = TOPIC, key: str | None = None, **more: Any) -> Message:
    """Return a message of this id."""
    return Message(id=name, type=TOPIC, topic=topic, payload=b"{}", key=key, **more)


def with_fields(given: Message, **properties: Any) -> Message:
    """Return the message as `put` stores it."""
    return encoding.normalized(given, properties)


def at_port(url: str, port: int, *, user: str | None = None) -> str:
    """Return the address with another port, and with another user and password."""
    parts = urlsplit(url)
    named = user or f"{parts.username}:{parts.password}"
    return f"{parts.scheme}://{named}@127.0.0.1:{port}{parts.path}"


async def outcome(
    broker: RabbitmqBroker, *messages: Message, timeout: timedelta = TIMEOUT
) -> list[BrokerError | None]:
    """Publish, and return what the driver says of each."""
    return list(await broker.publish(messages, timeout=timeout))


@asynccontextmanager
async def raw(url: str) -> AsyncIterator[Channel]:
    """Give a channel on a connection of its own."""
    connection: Connection = await open_connection(
        parse(url), tls=None, heartbeat=60, external=False, name="test"
    )
    try:
        yield await connection.channel()
    finally:
        await connection.close()


async def do(url: str, *methods: Frame) -> list[Frame]:
    """Send methods, one after the other; return the answers."""
    async with raw(url) as channel:
        return [await channel.begin(method) for method in methods]


async def get(url: str, queue: str) -> RawMessage | None:
    """Take the next message out of a queue, whatever it is."""
    [answer] = await do(url, commands.Basic.Get(queue=queue, no_ack=True))
    return answer.content if isinstance(answer, GetOk) else None


async def count(url: str, queue: str) -> int:
    """Return how many messages are ready in a queue."""
    [answer] = await do(url, commands.Queue.Declare(queue=queue, passive=True))
    assert isinstance(answer, commands.Queue.DeclareOk)
    return answer.message_count or 0


async def put(
    url: str,
    exchange: str,
    routing_key: str,
    body: bytes,
    *,
    fields: Mapping[int, bytes] | None = None,
    headers: frames.Table | None = None,
) -> None:
    """Publish as a program that knows nothing of Postroom, and wait for the confirm."""
    flags, packed = frames.Properties(fields=fields or {}, headers=headers or {}).packed()
    async with raw(url) as channel:
        # Only the confirm shows that a quorum queue has the message; later replies overtake it.
        confirms = Publisher(channel.connection, window=1)
        await confirms.open()
        data = frames.publish_method(confirms.number, exchange, routing_key, mandatory=False)
        data += frames.content_frames(confirms.number, packed, flags, body, 131_072)
        deadline = asyncio.get_running_loop().time() + 60
        assert await confirms.publish([Outgoing(data, "", routing_key)], until=deadline) == [None]


async def bound_queue(
    url: str, exchange: str, *topics: str, arguments: Mapping[str, Any] | None = None
) -> str:
    """Make a queue of somebody else's, bound to these topics."""
    queue = f"{exchange}.theirs"
    await do(
        url,
        commands.Exchange.Declare(exchange=exchange, exchange_type="direct", durable=True),
        commands.Queue.Declare(queue=queue, durable=True, arguments=dict(arguments or {})),
        *(
            commands.Queue.Bind(queue=queue, exchange=exchange, routing_key=topic)
            for topic in topics
        ),
    )
    return queue


def set_policy(rabbit: Sandbox, queue: str, definition: Mapping[str, object]) -> None:
    """Apply a policy to one queue."""
    policy = {"pattern": f"^{queue}$", "definition": definition, "apply-to": "queues"}
    rabbit.api("PUT", f"/policies/{{vhost}}/{queue}", policy)


@contextmanager
def restricted(
    rabbit: Sandbox, *, read: str, write: str = "^$", configure: str = "^$"
) -> Iterator[str]:
    """Yield the URL of a user who by default may not write or configure anything."""
    user = f"user-{uuid4().hex[:8]}"
    rabbit.api("PUT", f"/users/{user}", {"password": "pw", "tags": ""})
    try:
        rights = {"configure": configure, "write": write, "read": read}
        rabbit.api("PUT", f"/permissions/{{vhost}}/{user}", rights)
        yield at_port(rabbit.url, urlsplit(rabbit.url).port or 0, user=f"{user}:pw")
    finally:
        rabbit.api("DELETE", f"/users/{user}")


def kinds(results: Sequence[BrokerError | None]) -> list[type[BrokerError] | None]:
    """Return the classes of the results."""
    return [None if result is None else type(result) for result in results]


@pytest.fixture(params=[pytest.param("classic", marks=pytest.mark.soak), "quorum"])
def queue_type(request: pytest.FixtureRequest) -> QueueType:
    """Each kind of queue."""
    found: QueueType = request.param
    return found


@pytest.fixture
def exchange() -> str:
    """The name of an exchange of this test's own."""
    return f"test-{uuid4().hex[:8]}"


@pytest.fixture
async def client(rabbit: Sandbox, exchange: str, queue_type: QueueType) -> AsyncIterator[Client]:
    """Makes clients of the server, which are closed after the test."""
    async with clients(rabbit.url, exchange=exchange, queue_type=queue_type) as make:
        yield make


@pytest.fixture
async def broker(client: Client) -> RabbitmqBroker:
    """An open client, with everything in place for the group billing."""
    made = client()
    await made.open()
    await made.apply_topology({"billing": [TOPIC]})
    return made


async def receive(box: AsyncIterator[Delivery]) -> Delivery:
    """Return the next delivery, or fail if none comes."""
    async with asyncio.timeout(15):
        return await anext(box)


class OldConsumer:
    """An ordinary consumer of another program."""

    def __init__(self, channel: Channel) -> None:
        self.deliveries = asyncio.Queue[RawMessage]()
        channel.listener = Mock(arrived=self.deliveries.put_nowait)
        self._channel = channel

    async def handle(self) -> bytes:
        """Acknowledge the next message, and return its body."""
        content = await self.deliveries.get()
        ack = frames.tagged_method(frames.ACK, self._channel.number, content.tag, b"\0")
        self._channel.write(ack)
        return content.body


@asynccontextmanager
async def old_consumer(url: str, queue: str, *, prefetch: int) -> AsyncIterator[OldConsumer]:
    """Subscribe; what is unacknowledged at the end is requeued."""
    async with raw(url) as channel:
        consumer = OldConsumer(channel)
        await consume(channel, queue, prefetch)
        yield consumer
