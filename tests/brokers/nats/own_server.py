"""NATS servers of a test's own: started with its settings, and removed after it."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

import pytest

from postroom.brokers.nats import NatsBroker
from postroom.lab.servers.nats import NatsServer, any_server, installed
from tests.support.servers import Server, missing, needed

OWN = needed([Server("own", "nats")] if installed() else [], "NATS")
TOPIC = "shop.order-placed"
Client = Callable[..., NatsBroker]


@contextmanager
def running(config: str = "", *, user: str = "") -> Iterator[NatsServer]:
    """Give a server of the test's own."""
    made = any_server(config=config, user=user)
    try:
        made.start()
        yield made
    finally:
        made.remove()


@pytest.fixture(params=OWN)
def server() -> Iterator[NatsServer]:
    """A server as it is without settings."""
    with running() as made:
        yield made


@pytest.fixture
def own() -> None:
    """Skip, loudly, where there is no server to start."""
    if installed() is None:
        missing("NATS")


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    """Makes open clients, which are closed after the test."""
    made: list[NatsBroker] = []

    def make(url: str, **options: Any) -> NatsBroker:
        options = {"heartbeat": timedelta(seconds=1), **options}
        made.append(NatsBroker(url, **options))
        return made[-1]

    yield make
    for broker in made:
        await broker.close()


async def opened(broker: NatsBroker) -> NatsBroker:
    """Open it, make the streams for the group billing, and return it."""
    await broker.open()
    await broker.apply_topology({"billing": [TOPIC]})
    return broker
