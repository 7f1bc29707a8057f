"""Deliveries expire by the database's clock, whatever the local one says."""

import asyncio
from datetime import timedelta

import pytest

from postroom import Message
from postroom.broker import HasTopology
from postroom.consumer import Consumer
from postroom.drivers import open_broker
from postroom.stores.memory import MemoryStore
from tests.support.broker_urls import broker
from tests.support.clocks import ShiftedClock, either_way
from tests.support.waiting import until

__all__ = ["broker"]
MARGIN = timedelta(minutes=2)


async def handled_and_dead(url, topic, shift):
    """Consume an expired message and a timely one."""
    store, driver = MemoryStore(clock=ShiftedClock(shift)), open_broker(url)
    handled, stop = [], asyncio.Event()
    consumer = Consumer("billing", begin=store.begin, store=store, observers=())
    consumer.on(topic)(lambda _message, context: handled.append(context.message.id))
    await store.open()
    await driver.open()
    if isinstance(driver, HasTopology):
        await driver.apply_topology({"billing": [topic]})
    now = await store.now()
    messages = [
        Message(id=name, type=topic, topic=topic, payload=b"{}", expires_at=now + margin)
        for name, margin in (("expired", -MARGIN), ("timely", MARGIN))
    ]

    async def dead():
        return [letter.message.id for letter in await driver.dead_letters("billing")]

    async def finished():
        return len(await dead()) + len(handled) == 2

    await driver.publish(messages, timeout=MARGIN)
    running = asyncio.create_task(consumer.run(driver, stop))
    try:
        await until(finished)
        return handled, await dead()
    finally:
        stop.set()
        await running
        await driver.close()


@either_way
@pytest.mark.parametrize("url", ["memory:", "sqlite:///{}/broker.db"])
async def test_expiry_in_a_local_broker(url, shift, tmp_path):
    outcome = await handled_and_dead(url.format(tmp_path), "orders", shift)

    assert outcome == (["timely"], ["expired"])


@either_way
@pytest.mark.soak
async def test_expiry_in_a_broker_server(broker, shift):
    url, topic = broker

    assert await handled_and_dead(url, topic, shift) == (["timely"], ["expired"])
