"""What the tests of the NATS driver share."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import Any
from urllib.parse import urlsplit

import pytest

from postroom.broker import Delivery
from postroom.brokers.nats import NatsBroker
from postroom.errors import BrokerError
from postroom.lab.servers.proxy import Proxy
from postroom.message import Message
from tests.support.nats import Sandbox, sandbox

TIMEOUT = timedelta(seconds=10)
SHORT = timedelta(seconds=1)
LEASES = 1
"""The records that a group's leases take in the stream of failed attempts."""
SOON = timedelta(milliseconds=50)
KIND = "shop.order-placed"

Client = Callable[..., NatsBroker]


def message(name: str, *, topic: str, key: str | None = None, **more: Any) -> Message:
    """Return a message of this id."""
    fields = {"type": KIND, "payload": b"{}", **more}
    return Message(id=name, topic=topic, key=key, **fields)


@asynccontextmanager
async def slowed(client: Client, jetstream: Sandbox) -> AsyncIterator[NatsBroker]:
    """Give a broker whose every answer takes a fifth of a second."""
    await jetstream.make()
    with Proxy("127.0.0.1", urlsplit(jetstream.url).port or 0) as proxy:
        broker = client(f"nats://127.0.0.1:{proxy.port}")
        await broker.open()
        await broker.ping()
        proxy.slow(0.1)
        yield broker


async def outcome(
    broker: NatsBroker, *messages: Message, timeout: timedelta = TIMEOUT
) -> list[BrokerError | None]:
    """Publish, and return what the driver says of each."""
    return list(await broker.publish(messages, timeout=timeout))


def kinds(results: Sequence[BrokerError | None]) -> list[type[BrokerError] | None]:
    """Return the classes of the results, those of the contract."""
    return [None if result is None else _of_the_contract(type(result)) for result in results]


def _of_the_contract(kind: type[BrokerError]) -> type[BrokerError]:
    return next(one for one in kind.__mro__ if one.__module__ == "postroom.errors")


@pytest.fixture
async def client(jetstream: Sandbox) -> AsyncIterator[Client]:
    """Makes clients of the test's stream, which are closed after the test."""
    made: list[NatsBroker] = []

    def make(url: str = jetstream.url, **options: Any) -> NatsBroker:
        made.append(NatsBroker(url, stream=jetstream.stream, **options))
        return made[-1]

    yield make
    for broker in made:
        await broker.close()


@pytest.fixture
def topic(jetstream: Sandbox) -> str:
    """A topic that no other test uses."""
    return jetstream.topic


@pytest.fixture
async def broker(client: Client, topic: str) -> NatsBroker:
    """An open client, with everything in place for the group billing."""
    made = client()
    await made.open()
    await made.apply_topology({"billing": [topic]})
    return made


async def receive(box: AsyncIterator[Delivery], *, within: float = 15) -> Delivery:
    """Return the next delivery, or fail if none comes."""
    async with asyncio.timeout(within):
        return await anext(box)


@pytest.fixture
async def theirs(jetstream):
    stream = sandbox(jetstream.url)
    await stream.make(f"{stream.stream}.>")
    yield stream
    await stream.remove()
