"""Partitions that are added to a topic while its relay and its consumer run."""

import asyncio
from datetime import timedelta

import pytest
from confluent_kafka.admin import AdminClient, NewPartitions

from postroom import Message, Postroom, Relay, Settings
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from tests.brokers.kafka.fixtures import everything, make_topic, message, outcome, until

pytestmark = pytest.mark.soak

KEYS = [f"order-{number}" for number in range(20)]
PRODUCERS = 3
"""Calls take turns among the producers, and each of those must learn the old count."""


@pytest.fixture
def topic(log):
    return make_topic(log.servers, f"{log.prefix}orders")


async def add_partitions(servers, topic):
    admin = AdminClient({"bootstrap.servers": servers})
    admin.create_partitions([NewPartitions(topic, 3)])[topic].result(20)
    await until(lambda: len(admin.list_topics(topic, 20).topics[topic].partitions) == 3)


def partitions_of(servers, topic, payload):
    return {one.partition() for one in everything(servers, topic) if one.value() == payload}


async def publish(broker, topic, payload):
    messages = [message(key, topic=topic, key=key, payload=payload) for key in KEYS]
    assert not any(await outcome(broker, *messages))


async def test_the_first_publish_after_a_resume_uses_the_new_count(kafka_client, log, topic):
    store, clock = MemoryStore(), ManualClock()
    async with Postroom(Settings(), store=store, broker=kafka_client(), observers=()) as app:
        relay = Relay(store, app.broker, clock=clock)

        async def send(payload):
            with store.begin() as transaction:
                for key in KEYS:
                    order = Message(type="order", topic=topic, key=key, payload=payload)
                    app.sync_outbox.put(transaction, order)
            clock.advance(timedelta(minutes=1))  # so that the relay reads the pauses
            return (await relay.step()).sent

        for _ in range(PRODUCERS):
            assert await send(b"before") == len(KEYS)
        await store.pause("default", actor="ada", reason="")
        assert await send(b"during") == 0
        await add_partitions(log.servers, topic)
        await store.resume("default", actor="ada", reason="")
        assert await send(b"after") == 2 * len(KEYS)

    assert partitions_of(log.servers, topic, b"during") == {0, 1, 2}
    assert partitions_of(log.servers, topic, b"after") == {0, 1, 2}


async def test_the_first_publish_after_an_idle_time_uses_the_new_count(
    kafka_client, log, topic, monkeypatch
):
    broker = kafka_client()
    await broker.open()
    for _ in range(PRODUCERS):
        await publish(broker, topic, b"before")

    await add_partitions(log.servers, topic)
    monkeypatch.setattr("postroom.brokers.kafka.publisher._IDLE_AFTER", 0, raising=False)
    await publish(broker, topic, b"after")

    assert partitions_of(log.servers, topic, b"after") == {0, 1, 2}


async def test_a_running_consumer_reads_the_new_partitions(kafka_client, log, topic):
    broker, received = kafka_client(), set()
    await broker.open()

    async with broker.subscribe([topic], group="billing", prefetch=10) as deliveries:
        await add_partitions(log.servers, topic)
        await publish(broker, topic, b"after")
        async with asyncio.timeout(60):
            while len(received) < len(KEYS):
                delivery = await anext(deliveries)
                received.add(delivery.message.key)
                await delivery.ack()

    assert partitions_of(log.servers, topic, b"after") == {0, 1, 2}
