"""Health follows what is really there: a broker and a database are cut off, and come back."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import pytest

from postroom import events
from postroom.app import Postroom
from postroom.broker import HasTopology
from postroom.consumer import Consumer
from postroom.lab.servers.proxy import Proxy
from postroom.settings import Settings
from postroom.stores.memory import MemoryStore
from postroom.stores.postgresql import PostgresqlStore
from tests.brokers.kafka.fixtures import make_topic
from tests.support import probing
from tests.support.broker_urls import BOTH, OPTIONS, SOON, broker
from tests.support.kafka import OwnKafka
from tests.support.postgresql import sandbox
from tests.support.servers import (
    Server,
    needed,
    postgresql_servers,
)

__all__ = ["broker"]


@contextmanager
def wire(url: str) -> Iterator[tuple[Proxy, str]]:
    """Give a wire to that server that can be cut, and the address at its near end."""
    parts = urlsplit(url)
    with Proxy("127.0.0.1", parts.port or 0) as proxy:
        yield proxy, url.replace(f":{parts.port}", f":{proxy.port}", 1)


@asynccontextmanager
async def relaying(postroom: Postroom) -> AsyncIterator[str]:
    """Run a relay; give the address of the health."""
    async with postroom, postroom.health.served("127.0.0.1:0") as url, postroom.running_relay():
        yield url


@asynccontextmanager
async def consuming(postroom: Postroom, topic: str) -> AsyncIterator[None]:
    """Run a consumer, in what the broker needs for it."""
    store, stop = postroom.store, asyncio.Event()
    assert isinstance(store, MemoryStore)
    consumer = Consumer("billing", begin=store.begin, store=store, probe=SOON)
    consumer.on(topic)(lambda _message, _context: None)
    if isinstance(postroom.broker, HasTopology):
        await postroom.broker.apply_topology({"billing": consumer.topics})
    task = asyncio.ensure_future(postroom.run_consumer(consumer, stop))
    yield
    stop.set()
    await task


@pytest.mark.soak
@pytest.mark.parametrize("cut", [Proxy.refuse, Proxy.silence])
async def test_a_broker_that_is_cut_off_is_told_until_it_is_back(
    broker: tuple[str, str], cut: Callable[[Proxy], None]
) -> None:
    """There is nothing to send and nothing to handle, and yet it is seen, by both."""
    address, topic = broker
    with wire(address) as (proxy, near):
        await cut_and_restore(near, topic, proxy, cut)


@pytest.mark.soak
@pytest.mark.crash
async def test_a_kafka_that_is_cut_off_is_told_until_it_is_back(own_kafka: OwnKafka) -> None:
    topic = make_topic(own_kafka.servers, f"health-{uuid4().hex[:8]}")
    near = f"{own_kafka.proxied}?session_timeout=6s&connect_timeout=1s"

    await cut_and_restore(near, topic, own_kafka.proxy, Proxy.refuse)


async def cut_and_restore(
    near: str, topic: str, proxy: Proxy, cut: Callable[[Proxy], None]
) -> None:
    """Cut a relay and a consumer off from their broker, and see what a probe is told."""
    seen: list[events.Event] = []
    settings = Settings(store="memory:", broker=near, relay=OPTIONS)
    postroom = Postroom(settings, observers=[seen.append])
    async with relaying(postroom) as url, consuming(postroom, topic):
        await probing.until(url, lambda report: report["ready"])

        seen.clear()
        cut(proxy)
        red = await probing.until(url, lambda report: all(map(report["parts"].get, BOTH)))
        live, _ = await probing.probe(url, "live")
        async with asyncio.timeout(60):
            while sum(isinstance(event, events.ConsumerPaused) for event in seen) < 2:
                await asyncio.sleep(0.01)
        believed = [event for event in seen if isinstance(event, events.Subscribed)]
        proxy.restore()
        await probing.until(url, lambda report: report["ready"])

    assert live == 200
    assert not believed, "it was green in between"
    assert red["reasons"][0].startswith("route default cannot use its broker: ")


@pytest.mark.soak_cases("refuse")
@pytest.mark.parametrize("cut", [Proxy.refuse, Proxy.silence])
@pytest.mark.parametrize("server", needed(postgresql_servers()[-1:], "PostgreSQL"))
async def test_a_database_that_is_cut_off_is_told_until_it_is_back(
    server: Server, cut: Callable[[Proxy], None]
) -> None:
    with sandbox(server.url) as place, wire(server.url) as (proxy, near):
        store = PostgresqlStore(near, schema=place.schema)
        settings = Settings(broker="memory:", relay=OPTIONS)
        async with relaying(Postroom(settings, store=store, observers=[])) as url:
            await probing.until(url, lambda report: report["ready"])

            cut(proxy)
            red = await probing.until(url, lambda report: not report["ready"])
            proxy.restore()
            await probing.until(url, lambda report: report["ready"])

    assert "its database" in red["reasons"][0] or "its lease" in red["reasons"][0]


@pytest.mark.parametrize("server", needed(postgresql_servers()[-1:], "PostgreSQL"))
async def test_a_consumer_that_is_cut_off_from_its_own_database_is_told(server: Server) -> None:
    """No message comes, and its broker is well."""
    with sandbox(server.url) as place, wire(server.url) as (proxy, near):

        @contextmanager
        def begin() -> Iterator[Any]:
            with (
                psycopg.connect(near, options=place.options, connect_timeout=2) as connection,
                connection.transaction(),
            ):
                yield connection

        store = PostgresqlStore(near, schema=place.schema)
        consumer = Consumer("billing", begin=begin, store=store, probe=SOON, poll=OPTIONS.poll)
        consumer.on("orders")(lambda _message, _context: None)
        postroom, stop = (
            Postroom(Settings(store="memory:", broker="memory:"), observers=[]),
            asyncio.Event(),
        )
        async with postroom, postroom.health.served("127.0.0.1:0") as url:
            running = asyncio.ensure_future(postroom.run_consumer(consumer, stop))
            await probing.until(url, lambda report: report["ready"])

            proxy.refuse()
            red = await probing.until(url, lambda report: not report["ready"])
            proxy.restore()
            await probing.until(url, lambda report: report["ready"])
            stop.set()
            await running

    assert red["reasons"][0].startswith("consumer billing cannot process its stored messages: ")
