"""Consuming continues while the broker refuses writes."""

import asyncio
import re
from collections import defaultdict
from contextlib import suppress
from datetime import timedelta

import pytest

from postroom.brokers.redis import RedisBroker
from postroom.errors import BrokerUnavailable, DeliveryLost
from postroom.testing.conformance.broker_stage import SOON, drain, receive
from postroom.testing.conformance.partition_suite import KEYS
from tests.brokers.nats.fixtures import message, outcome
from tests.brokers.nats.own_server import TOPIC, client, opened, own, running
from tests.brokers.redis.fixtures import ask, ids
from tests.support.waiting import until

__all__ = ["client", "own"]
pytestmark = pytest.mark.soak

LIMITS = {
    "server": "jetstream { store_dir: STORE, max_file_store: 1M }",
    "account": "accounts { shop { jetstream { max_file: 1M }, users: [{user: u, password: p}] } }\n"
    "no_auth_user: u",
}
OPTIONS = {"partitions": 4, "ack_wait": timedelta(seconds=2), "subjects": ["filler"]}


@pytest.fixture(params=LIMITS)
def url(request, tmp_path):
    request.getfixturevalue("own")
    with running(LIMITS[request.param].replace("STORE", f'"{tmp_path}"')) as server:
        yield server.url


def subscribe(broker):
    return broker.subscribe([TOPIC], group="billing", prefetch=4)


async def fill(broker):
    for size in (50_000, 1000, 0):
        while not any(await outcome(broker, message("", topic="filler", payload=b"x" * size))):
            pass
    api = await broker._consuming().api()
    with suppress(BrokerUnavailable):
        while b"error" not in (await api.connection.request("filler", b"", timeout=5)).data:
            pass


@pytest.mark.parametrize("full_from", ["start", "midway"])
async def test_nats_partitions_are_consumed_in_order_and_taken_over(url, client, full_from):
    brokers = [await opened(client(url, **OPTIONS)) for _ in range(3)]
    sent = [message(f"{key}/{n}", topic=TOPIC, key=key) for n in range(100) for key in KEYS[:4]]
    assert not any(await outcome(brokers[0], *sent))
    handled = defaultdict(dict)

    def count():
        return sum(map(len, handled.values()))

    async def consume(broker):
        async with subscribe(broker) as box:
            async for delivery in box:
                await asyncio.sleep(0.02)
                handled[delivery.message.key].setdefault(delivery.message.id)
                with suppress(DeliveryLost):
                    await delivery.ack()

    async def all_are_members():
        return [queue.consumers for queue in await brokers[0].queues()] == [2]

    if full_from == "start":
        await fill(brokers[0])
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(consume(broker)) for broker in brokers]
        await until(count)
        await fill(brokers[0])
        await until(lambda: count() >= 200)
        tasks[0].cancel()
        await until(lambda: count() == len(sent))
        await (await brokers[0]._consuming().api()).purge("postroom", "filler")
        await until(all_are_members)
        for task in tasks:
            task.cancel()

    for key, handled_ids in handled.items():
        assert list(handled_ids) == [f"{key}/{n}" for n in range(100)]


async def test_a_nats_retry_returns(url, client):
    broker = await opened(client(url, subjects=["filler"]))
    await outcome(broker, message("a", topic=TOPIC))
    await fill(broker)

    async with subscribe(broker) as box:
        await (await receive(box)).retry(SOON, "later")

        assert await drain(box, 1) == ["a"]


async def test_a_single_active_redis_consumer_starts(serve):
    server = serve()
    broker = await opened(RedisBroker(server.url))
    await outcome(broker, message("a", topic=TOPIC))
    await ask(server.url, "CONFIG", "SET", "maxmemory", 1)

    try:
        async with subscribe(broker) as box:
            await (await receive(box)).retry(SOON, "later")
            assert await drain(box, 1) == ["a"]
    finally:
        await broker.close()


async def test_redis_takes_as_much_of_a_batch_as_fits_in_order(serve):
    server = serve()
    broker = await opened(RedisBroker(server.url))
    used = re.search(rb"used_memory:(\d+)", await ask(server.url, "INFO", "memory"))
    await ask(server.url, "CONFIG", "SET", "maxmemory", int(used[1]) + 1_500_000)
    batch = [message(str(n), topic=TOPIC, key="k", payload=b"x" * 10_000) for n in range(400)]

    try:
        results = await broker.publish(batch, timeout=timedelta(seconds=30))
    finally:
        await broker.close()

    sent = results.count(None)
    assert 50 < sent < len(batch)
    assert all(isinstance(error, BrokerUnavailable) for error in results[sent:])
    assert await ids(server.url, f"postroom:{TOPIC}") == [str(n) for n in range(sent)]
