"""How long the real servers keep messages, and what is said of those that nobody read."""

from datetime import timedelta

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from postroom.brokers.nats import NatsBroker
from tests.brokers.kafka.fixtures import Client, committed, make_topic, message, outcome, until
from tests.support import kafka
from tests.support.nats import Sandbox

DAY = timedelta(days=1)


async def test_kafka_tells_the_longest_of_the_topics(
    log: kafka.Sandbox, kafka_client: Client
) -> None:
    names = [f"{log.prefix}{name}" for name in ("week", "month", "ever")]
    for name, days in zip(names, (7, 30, None), strict=True):
        kept = "-1" if days is None else str(days * DAY // timedelta(milliseconds=1))
        make_topic(log.servers, name, config={"retention.ms": kept})
    broker = kafka_client()
    await broker.open()

    assert await broker.kept_for(names[:2]) == 30 * DAY
    assert await broker.kept_for(names) is None
    assert await broker.kept_for([f"{log.prefix}missing"]) is None


async def test_what_kafka_removed_before_the_group_read_it_is_told_in_the_log(
    log: kafka.Sandbox, kafka_client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    """By the client library, in its own words."""
    topic = make_topic(log.servers, f"{log.prefix}short")
    broker = kafka_client()
    await broker.open()
    await outcome(broker, *(message(str(n), topic=topic) for n in range(5)))
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        await (await anext(box)).ack()
        await until(lambda: committed(log.servers, f"{log.prefix}billing", topic) == 1)
    admin = AdminClient({"bootstrap.servers": log.servers})
    for future in admin.delete_records([TopicPartition(topic, 0, 4)]).values():
        future.result(20)

    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        assert (await anext(box)).message.id == "4"

    assert f"{topic} [0]: offset reset (at offset 1 " in caplog.text


async def test_nats_tells_the_age_of_the_stream(jetstream: Sandbox) -> None:
    broker = NatsBroker(jetstream.url, stream=jetstream.stream)
    await broker.open()
    try:
        missing = await broker.kept_for([jetstream.topic])
        await jetstream.make(max_age=3 * DAY.total_seconds())

        assert (missing, await broker.kept_for([jetstream.topic])) == (None, 3 * DAY)
    finally:
        await broker.close()
