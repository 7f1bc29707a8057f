"""Gaps that need a closer look at a driver than the rows of `test_gap_table.py` can take."""

import asyncio
import logging
from contextlib import closing
from datetime import timedelta
from functools import partial
from unittest.mock import AsyncMock

import pytest
import redis
from confluent_kafka import Consumer as KafkaConsumer
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from postroom import Source
from postroom.brokers.nats import NatsBroker
from postroom.errors import StoreUnavailable
from postroom.operations import Operations
from postroom.policies.retry import Backoff, RetryPolicy
from tests.brokers.kafka.fixtures import committed, make_topic
from tests.brokers.shop import Shop, opened
from tests.support.waiting import until


class KafkaShop(Shop):
    async def delete_all(self):
        admin = AdminClient({"bootstrap.servers": self.log.servers})
        for future in admin.delete_records([TopicPartition(self.topic, 0, -1)]).values():
            await asyncio.to_thread(future.result, 20)

    async def commit(self, offset, topic=None):
        """Commit as another client, or an older release, does."""
        config = {"bootstrap.servers": self.log.servers, "group.id": f"{self.log.prefix}billing"}
        with closing(KafkaConsumer(config)) as client:
            offsets = [TopicPartition(topic or self.topic, 0, offset)]
            await asyncio.to_thread(client.commit, offsets=offsets, asynchronous=False)

    def committed(self):
        return asyncio.to_thread(
            committed, self.log.servers, f"{self.log.prefix}billing", self.topic
        )


class NatsShop(Shop):
    async def delete_all(self):
        async with self.jetstream.jetstream() as context:
            await context.purge_stream(self.jetstream.stream)

    async def limit(self, messages):
        async with self.jetstream.jetstream() as context:
            config = (await context.stream_info(self.jetstream.stream)).config
            await context.update_stream(config, max_msgs=messages, discard="old")


class RedisShop(Shop):
    async def delete_all(self):
        with redis.Redis.from_url(self.url) as client:
            for key in client.scan_iter(f"{self.prefix}*", _type="stream"):
                client.xtrim(key, 0, approximate=False)


@pytest.fixture
async def kafka(log, kafka_client):
    shop = KafkaShop(kafka_client(), make_topic(log.servers, f"{log.prefix}orders"))
    shop.log = log
    async with shop.app:
        yield shop


@pytest.fixture(params=[None, 2], ids=["plain", "partitions"])
def partitions(request):
    return request.param


@pytest.fixture
async def nats(jetstream, partitions):
    broker = NatsBroker(jetstream.url, stream=jetstream.stream, partitions=partitions)
    shop = NatsShop(broker, jetstream.topic)
    shop.jetstream = jetstream
    async with opened(shop):
        yield shop


@pytest.fixture
async def streams(redis_url, client, prefix, partitions):
    shop = RedisShop(client(redis_url, partitions=partitions), "orders")
    shop.url, shop.prefix = redis_url, prefix
    async with opened(shop):
        yield shop


@pytest.mark.soak
async def test_kafka_commits_past_a_gap_only_after_it_is_recorded(kafka, monkeypatch):
    await kafka.consume_one()
    await kafka.send(10)
    await kafka.delete_all()

    async def fail(*_, **__):
        raise StoreUnavailable("the database is down")

    with monkeypatch.context() as patch:
        patch.setattr(kafka.store, "record", fail)
        await kafka.consume_one()
    assert await kafka.committed() == 1

    await kafka.consume_one()
    assert (await kafka.recorded(), await kafka.committed()) == ([10], 13)


async def _is(pending, expected):
    return await pending == expected


@pytest.mark.soak
@pytest.mark.parametrize("start", ["earliest", "latest"])
async def test_kafka_history_before_a_new_group_is_no_gap(kafka, start):
    kafka.declare(source=Source(start=start))
    await kafka.send(10)
    await kafka.delete_all()
    await kafka.send(3)
    assert await kafka.losses() == []

    async with kafka.running():
        await until(lambda: _is(kafka.committed(), 13))

    assert await kafka.losses() == []


async def test_kafka_offset_in_a_topic_that_may_be_unused_is_no_certain_loss(kafka):
    await kafka.consume_one()
    kafka.topic = make_topic(kafka.log.servers, f"{kafka.topic}-unused")
    await kafka.commit(0)
    await kafka.send(10)
    await kafka.delete_all()

    assert await kafka.losses() == await kafka.losses(named=False) == []
    assert (await kafka.possible_losses(), await kafka.possible_losses(named=False)) == ([], [10])
    kafka.declare()
    assert await kafka.losses() == kafka.loss_of(10)


@pytest.mark.soak
async def test_kafka_gap_of_a_running_consumer_that_has_stopped_fetching(kafka):
    await kafka.send(5000)
    gaps = asyncio.Queue()
    kafka.broker.report_gaps("billing", gaps.put)
    received = 0
    async with kafka.broker.subscribe([kafka.topic], group="billing", prefetch=1) as deliveries:
        delivery = await anext(deliveries)
        await until(lambda: delivery.partition.paused)
        await kafka.delete_all()
        (last,) = await kafka.send(1)
        while delivery.message.id != last:
            received += 1
            await delivery.ack()
            delivery = await anext(deliveries)
        gap = await gaps.get()

    assert (gap.start, gap.end) == (received, 5000)


async def test_kafka_warns_when_a_failing_key_stops_its_partition(kafka, caplog):
    hour = timedelta(hours=1)
    kafka.declare(mode="broker", retry=RetryPolicy(backoff=Backoff(initial=hour, maximum=hour)))
    await kafka.send(1200, key="failing")

    def warnings():
        records = (record for record in caplog.records if record.levelno == logging.WARNING)
        texts = (record.getMessage() for record in records)
        return [text for text in texts if "stopped for all keys" in text]

    async with kafka.running():
        (warning,) = await until(warnings)

    assert f"partition 0 of {kafka.topic}" in warning
    assert 'mode="direct"' in warning


async def check_failing_key_stops_no_other(shop):
    hour = timedelta(hours=1)
    shop.declare(mode="broker", retry=RetryPolicy(backoff=Backoff(initial=hour, maximum=hour)))
    await shop.send(1200, key="failing")
    others = [(await shop.send(1, key=str(key)))[0] for key in range(10)]

    async with shop.running():
        await until(lambda: len(shop.handled) == 10, within=120)

    assert sorted(shop.handled) == others


@pytest.mark.soak
@pytest.mark.parametrize("partitions", [2])
async def test_nats_failing_key_stops_no_other(nats):
    await check_failing_key_stops_no_other(nats)


@pytest.mark.soak
@pytest.mark.parametrize("partitions", [2])
async def test_redis_failing_key_stops_no_other(streams):
    await check_failing_key_stops_no_other(streams)


@pytest.mark.parametrize(("acknowledged", "counts"), [(2, [5]), (10, [])])
async def test_nats_counts_what_was_deleted_before_its_return(nats, acknowledged, counts):
    record = AsyncMock()
    nats.broker.report_gaps("billing", record)
    await nats.send(10, key="one")

    async with nats.broker.subscribe([nats.topic], group="billing", prefetch=20) as deliveries:
        held = [await anext(deliveries) for _ in range(10)]
        await nats.limit(3)
        for delivery in held[:acknowledged]:
            await delivery.ack()

    gaps = [call.args[0] for call in record.await_args_list]
    assert [gap.count for gap in gaps if gap.is_certain] == counts


async def test_nats_counts_the_deleted_part_of_the_returned_messages(nats):
    nats.broker.report_gaps("billing", asyncio.Queue().put)
    await nats.send(10, key="one")
    async with nats.broker.subscribe([nats.topic], group="billing", prefetch=20) as deliveries:
        for _ in range(10):
            await anext(deliveries)
    assert await nats.losses() == []

    await nats.limit(3)

    assert (await nats.losses(), await nats.possible_losses()) == (nats.loss_of(7), [])


@pytest.mark.parametrize("partitions", [None])
async def test_nats_deleted_deliveries_of_a_crashed_consumer_may_be_lost(nats):
    await nats.consume_one()
    await nats.send(10)
    nats.broker._gap_recorders.clear()  # a crash writes no checkpoint
    async with nats.broker.subscribe([nats.topic], group="billing", prefetch=10) as deliveries:
        for _ in range(10):
            await anext(deliveries)

    await nats.limit(3)

    assert (await nats.losses(), await nats.possible_losses()) == ([], [7])


@pytest.mark.parametrize("partitions", [None])
async def test_nats_message_that_is_deleted_while_it_is_held_may_be_lost(nats):
    other = f"{nats.topic}-other"
    await nats.broker.apply_topology({"mail": [other]})
    nats.broker.report_gaps("billing", asyncio.Queue().put)
    await nats.send(5, topic=other)
    subscribe = partial(nats.broker.subscribe, [nats.topic], group="billing", prefetch=9)

    async with subscribe() as deliveries:
        await nats.send(1)
        await anext(deliveries)
        async with subscribe():  # writes a checkpoint
            await nats.limit(1)
            assert await nats.possible_losses() == [], "only older subjects were deleted"
            await nats.send(1, topic=other)
            assert await nats.possible_losses() == [1]


@pytest.mark.parametrize("partitions", [None])
async def test_nats_messages_that_a_peer_acknowledges_are_no_certain_loss(nats):
    await nats.send(3)
    subscribe = partial(nats.broker.subscribe, [nats.topic], group="billing", prefetch=9)
    async with subscribe() as without_checkpoints:
        held = [await anext(without_checkpoints) for _ in range(3)]
        nats.broker.report_gaps("billing", asyncio.Queue().put)
        async with subscribe():
            pass
        for delivery in held:
            await delivery.ack()

    await nats.delete_all()

    assert (await nats.losses(), await nats.possible_losses()) == ([], [3])


async def test_nats_deletions_of_other_subjects_are_no_certain_loss(nats):
    other = f"{nats.topic}-other"
    await nats.broker.apply_topology({"mail": [other]})
    await nats.consume_one()
    await nats.send(10, topic=other)

    await nats.delete_all()

    status = await Operations(nats.app).status(nats.consumer)
    (warning,) = [notice.message for notice in status.warnings if notice.code == "possible_gap"]
    assert warning.startswith("group billing: the broker deleted 10 messages beyond its position")
    assert await nats.losses() == []


@pytest.mark.parametrize("has_checkpoint", [False, True])
async def test_nats_replay_of_another_group_is_no_certain_loss(nats, has_checkpoint):
    broker = nats.broker
    await broker.apply_topology({"mail": [nats.topic]})
    if has_checkpoint:
        broker.report_gaps("billing", asyncio.Queue().put)
    await nats.send(1)
    async with broker.subscribe([nats.topic], group="billing", prefetch=1) as deliveries:
        await (await anext(deliveries)).ack()
    async with broker.subscribe([nats.topic], group="mail", prefetch=1) as deliveries:
        await (await anext(deliveries)).reject("it fails")
    assert await broker.replay_dead("mail") == 1

    async def billing_gaps():
        (queue,) = [queue for queue in await broker.queues() if queue.group == "billing"]
        return [(gap.count, gap.is_certain) for gap in queue.gaps]

    await nats.limit(1)
    await nats.send(1)
    assert await billing_gaps() == [(1, False)]
    await nats.send(10)
    assert await billing_gaps() == [(11, True)]


async def test_nats_single_message_of_a_shared_stream_is_a_loss(nats):
    await nats.broker.apply_topology({"mail": [nats.topic]})
    await nats.limit(1)
    await nats.send(2)

    assert nats.loss_of(1)[0] in await nats.losses()


async def test_nats_knows_the_pending_messages_of_a_filter(nats):
    other = f"{nats.topic}-other"
    await nats.broker.apply_topology({"mail": [other]})
    nats.broker.report_gaps("billing", asyncio.Queue().put)
    await nats.send(7, topic=other)
    await nats.send(10, key="one")
    async with nats.broker.subscribe([nats.topic], group="billing", prefetch=1) as deliveries:
        await anext(deliveries)

    await nats.limit(1)
    await nats.send(1, topic=other)

    assert await nats.losses() == nats.loss_of(10)


@pytest.mark.soak
@pytest.mark.parametrize("partitions", [None])
async def test_redis_burst_that_is_trimmed_while_the_consumer_waits(streams):
    async with streams.running():
        await streams.pass_one()
        with redis.Redis.from_url(streams.url) as client, client.pipeline() as transaction:
            for number in range(12):
                fields = {"id": f"burst-{number}", "type": "orders", "payload": "{}"}
                transaction.xadd(f"{streams.prefix}:orders", fields, maxlen=2, approximate=False)
            transaction.execute()
        await until(streams.recorded)

    assert await streams.losses() == streams.loss_of(10)


async def test_doctor_warns_of_a_kafka_topic_that_is_kept_forever(log, kafka_client):
    topic = make_topic(log.servers, f"{log.prefix}orders", config={"retention.ms": "-1"})
    shop = Shop(kafka_client(), topic)
    async with shop.app:
        assert [text for text in await shop.doctor_warnings() if f"age limit for {topic}" in text]


@pytest.mark.parametrize("partitions", [None])
async def test_doctor_warns_of_a_nats_stream_without_max_age(nats):
    assert [text for text in await nats.doctor_warnings() if "no age limit" in text]


@pytest.mark.parametrize("partitions", [None])
async def test_doctor_warns_of_a_redis_stream_until_it_is_trimmed(streams):
    await streams.consume_one()
    assert [text for text in await streams.doctor_warnings() if "no age limit" in text]

    await streams.delete_all()
    assert await streams.doctor_warnings() == []


@pytest.mark.soak
@pytest.mark.parametrize("partitions", [None])
async def test_redis_entries_of_a_worker_that_has_left_are_no_gap(streams):
    async with streams.running():
        for _ in range(10):
            async with streams.running():
                for _ in range(3):
                    await streams.send(30)
                    await until(lambda: len(set(streams.handled)) == streams.sent)
                    await streams.delete_all()
                    assert await streams.losses() == []
