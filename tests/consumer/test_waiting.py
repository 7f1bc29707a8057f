"""Waits of minutes and hours, on virtual time: for a missing version, and for stored messages."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import pytest

from postroom import Consumer, Message
from postroom.broker import HasBacklog
from postroom.brokers.memory import MemoryBroker
from postroom.consumer import ParkGaps
from postroom.policies.route import Route, Routes
from postroom.store import Addressed
from postroom.stores.memory import MemoryStore
from tests.sweep.loop import LoopClock, virtual_time

PATIENCE = ParkGaps(patience=timedelta(seconds=30))


class CountsOnly(HasBacklog):
    """Reports no age, like Kafka."""

    drop_group = None

    def __init__(self, broker):
        self.subscribe, self._broker = broker.subscribe, broker

    async def backlog(self, groups):
        return [replace(queue, oldest_at=None) for queue in await self._broker.backlog(groups)]


class Shop:
    def __init__(self, reports):
        self.clock = LoopClock()
        self.store = MemoryStore(clock=self.clock)
        self.broker = broker = MemoryBroker(clock=self.clock)
        self.versions = []
        self._subscriber = {
            "queues": broker,
            "lag": CountsOnly(broker),
            "nothing": SimpleNamespace(subscribe=broker.subscribe),
        }[reports]

    async def publish(self, *versions):
        """None stands for a message without a key, which takes a second."""
        messages = [
            Message(type="t", topic="t", payload=b"", key=version and "ann", version=version)
            for version in versions
        ]
        await self.broker.publish(messages, timeout=timedelta(seconds=1))

    @asynccontextmanager
    async def consuming(self, **options):
        store, stop = self.store, asyncio.Event()
        consumer = Consumer(
            "billing", begin=store.begin, store=store, clock=self.clock, concurrency=1, **options
        )

        @consumer.on("t")
        async def handle(message, _context):
            if message.version is None:
                await asyncio.sleep(1)
            else:
                self.versions.append(message.version)

        task = asyncio.create_task(consumer.run(self._subscriber, stop))
        yield
        stop.set()
        await task

    async def consume(self, seconds, versions=PATIENCE):
        async with self.consuming(versions=versions):
            await asyncio.sleep(seconds)


@pytest.fixture
def shop(request):
    shop = Shop(getattr(request, "param", "queues"))
    with virtual_time(shop.clock, 1) as runner:
        shop.run = runner.run
        yield shop


@pytest.mark.parametrize("shop", ["queues", "lag", "nothing"], indirect=True)
def test_neither_downtime_nor_a_backlog_uses_up_the_patience(shop):
    shop.run(shop.publish(1, 3))
    shop.run(shop.consume(5))
    shop.run(shop.publish(*[None] * 90, 2))
    shop.clock.advance(3600)

    shop.run(shop.consume(130))

    assert shop.versions == [1, 2, 3]


def test_a_broker_outage_does_not_use_up_the_patience(shop):
    async def scenario():
        await shop.publish(1, 3)
        async with shop.consuming(versions=PATIENCE):
            await asyncio.sleep(5)
            await shop.broker.close()
            await asyncio.sleep(90)
            await shop.broker.open()
            await asyncio.sleep(15)
            await shop.publish(2)
            await asyncio.sleep(5)

    shop.run(scenario())

    assert shop.versions == [1, 2, 3]


def test_a_large_gap_is_not_skipped_while_its_versions_wait_in_the_broker(shop):
    shop.run(shop.publish(1, 5, *[None] * 30, 2, 3, 4))

    shop.run(shop.consume(60, ParkGaps(most=2)))

    assert shop.versions == [1, 2, 3, 4, 5]


def test_the_patience_adds_up_over_restarts(shop):
    shop.run(shop.publish(1, 3))

    for _ in range(4):
        shop.run(shop.consume(20))
        shop.clock.advance(600)

    assert shop.versions == [1, 3]


@pytest.mark.parametrize("shop", ["queues", "lag"], indirect=True)
def test_the_patience_runs_under_steady_load(shop):
    async def scenario():
        await shop.publish(1, 3, None, None)
        async with shop.consuming(versions=PATIENCE):
            for _ in range(90):
                await shop.publish(None)
                await asyncio.sleep(1)

    shop.run(scenario())

    assert shop.versions == [1, 3]


@pytest.mark.parametrize("routes", [None, Routes([Route(consumers=("billing",))])])
def test_broker_mode_handles_what_a_local_route_stores_after_its_start(shop, routes):
    async def scenario():
        message = Message(type="t", payload=b"", version=1)
        async with shop.consuming(mode="broker", routes=routes):
            await asyncio.sleep(10)
            async with shop.store.begin() as transaction:
                transaction.run(shop.store.insert([Addressed("inbox:billing", message)]))
            await asyncio.sleep(10)

    shop.run(scenario())

    assert shop.versions == [1]
