"""The order of a quorum queue's requeued messages when consumers differ in their prefetch."""

import asyncio
import random
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest

from postroom.brokers.rabbitmq.client import consume
from postroom.testing.conformance.broker_stage import drain
from tests.brokers.rabbitmq.fixtures import (
    TOPIC,
    broker,
    client,
    count,
    exchange,
    message,
    outcome,
    raw,
    receive,
    restricted,
)

__all__ = ["broker", "client", "exchange"]

IDS = [str(number) for number in range(14)]


@pytest.fixture
def queue_type():
    return "quorum"


@pytest.fixture(autouse=True)
async def backlog(broker):
    assert not any(await outcome(broker, *(message(name, key="k") for name in IDS)))


@asynccontextmanager
async def subscribe(broker, prefetch):
    await broker.open()
    async with broker.subscribe([TOPIC], group="billing", prefetch=prefetch) as deliveries:
        yield deliveries


async def requeue(broker, prefetch):
    async with subscribe(broker, prefetch) as deliveries:
        assert (await receive(deliveries)).message.id == "0"


async def requeue_unrecorded(url, queue, prefetch):
    """Receive and requeue messages as Postroom 0.2 does."""
    async with asyncio.timeout(15), raw(url) as channel:
        await consume(channel, queue, prefetch)
        while await count(url, queue) != len(IDS) - prefetch:
            await asyncio.sleep(0.01)


async def disconnect(broker):
    (await broker._connect()).abort("cut by the test")


async def test_standbys_keep_the_order_after_lost_connections(client):
    async with AsyncExitStack() as stack:
        waiting = {}
        for prefetch in (2, 10, 3, 4):
            broker = client()
            deliveries = await stack.enter_async_context(subscribe(broker, prefetch))
            waiting[asyncio.create_task(receive(deliveries))] = broker, deliveries

        while waiting:
            [first], _ = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            broker, deliveries = waiting.pop(first)
            assert first.result().message.id == "0"
            if waiting:
                await disconnect(broker)

        assert await drain(deliveries, 13) == IDS[1:]


async def test_a_wider_window_keeps_the_limit_and_the_position_of_a_release(broker):
    await requeue(broker, 10)

    async with subscribe(broker, 2) as deliveries:
        first, second = await receive(deliveries), await receive(deliveries)
        waiting = asyncio.create_task(receive(deliveries))
        await broker.ping_passively()
        assert not waiting.done()
        await first.ack()
        await (await waiting).release()
        await second.release()

        assert await drain(deliveries, 13) == IDS[1:]


async def test_the_window_shrinks_if_nothing_was_requeued(broker, caplog):
    await broker._prefetch_record("billing", 0).raise_to(await broker._connect(), 10)
    await requeue(broker, 3)

    async with subscribe(broker, 3) as deliveries:
        assert (await receive(deliveries)).properties.number(b"x-delivery-count") == 1
        assert deliveries.unacknowledged == 3
    assert not caplog.records


async def test_a_user_without_markers_keeps_the_order_within_its_process(client, rabbit, exchange):
    with restricted(rabbit, read=f"^{exchange}") as url:
        broker = client(url)
        await requeue(broker, 10)
        await requeue(broker, 3)

        async with subscribe(broker, 3) as deliveries:
            assert await drain(deliveries, 14) == IDS


@pytest.mark.parametrize(("prefetch", "overtaken"), [(20, []), (2, ["0", "1", "2"])])
async def test_an_unrecorded_prefetch_is_sorted_or_reported(
    broker, rabbit, exchange, caplog, prefetch, overtaken
):
    for earlier in (14, 3):
        await requeue_unrecorded(rabbit.url, f"{exchange}.billing", earlier)

    async with subscribe(broker, prefetch) as deliveries:
        received = await drain(deliveries, 14)

    assert received == IDS[len(overtaken) :] + overtaken
    assert [entry.args[1] for entry in caplog.records if entry.levelname == "ERROR"] == overtaken
    assert ("more requeued messages" in caplog.text) == bool(overtaken)


async def test_the_record_holds_the_largest_number_until_its_group_is_dropped(broker):
    connection = await broker._connect()
    record = broker._prefetch_record("billing", 0)

    for prefetch in (80, 1000, 48):
        await record.raise_to(connection, prefetch)
    assert await record.read(connection) == 1000
    await record.lower_to(connection, 48)
    assert await record.read(connection) == 48
    await broker.drop_group("billing")
    assert await record.read(connection) == 0


@pytest.mark.soak
@pytest.mark.parametrize("size", [2, 100_000])
@pytest.mark.one_case
async def test_random_prefetches_and_endings_keep_the_order(broker, client, caplog, size):
    chance = random.Random(size)  # noqa: S311
    handled = []
    for number in range(14, 400):
        await outcome(broker, replace(message(str(number), key="k"), payload=b"x" * size))

    while len(handled) < 400:
        consumer = client()
        async with subscribe(consumer, chance.choice([1, 3, 7, 40, 200])) as deliveries:
            for name in await drain(deliveries, min(chance.choice([0, 1, 20]), 400 - len(handled))):
                if name not in handled:  # an acknowledgement can be lost
                    handled.append(name)
            await asyncio.sleep(chance.random() / 50)
            if chance.random() < 0.5:
                await disconnect(consumer)

    assert handled == [str(number) for number in range(400)]
    assert "more requeued messages" not in caplog.text
