"""Topics and groups that others own: start positions, takeovers, samples and topology."""

import asyncio
import tracemalloc
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime, timedelta

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions
from sqlalchemy.ext.asyncio import create_async_engine

import postroom
from postroom.brokers.kafka.mapping import record_of, without_copied_identity
from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.supervisor import require_shareable
from postroom.errors import BrokerUnavailable, SettingsError
from postroom.operations import Operations
from postroom.stores.memory import MemoryStore
from postroom.testing.conformance.broker_stage import receive
from tests.brokers.kafka.fixtures import (
    dead_letters,
    delete_topic,
    drain,
    make_again,
    make_topic,
    offsets,
    put,
    until,
)
from tests.support import postgresql, waiting
from tests.support.servers import needed, postgresql_servers

soak = pytest.mark.soak
EARLIER = datetime.now(UTC).replace(microsecond=0) - timedelta(hours=1)


@pytest.fixture
def topic(log):
    return make_topic(log.servers, f"{log.prefix}orders", partitions=2)


@pytest.fixture
def group(log):
    return f"legacy {log.prefix}"


@pytest.fixture
def reader(kafka_client, topic, group):
    """Opens a broker as a new process would, whose consumer `billing` has a source."""

    async def open_reader(start="earliest", *, topics=(topic,), broker_retries=False, **options):
        broker = kafka_client(**options)
        source = postroom.Source(topics=topics, group=group, start=start)
        broker.set_source("billing", source, broker_retries=broker_retries)
        await broker.open()
        return broker

    return open_reader


def send(log, topic, minutes_by_partition):
    """Send records whose value is their time, in minutes after EARLIER."""
    producer = Producer({"bootstrap.servers": log.servers})
    for partition, minutes in minutes_by_partition.items():
        for minute in minutes:
            timestamp = int(EARLIER.timestamp() + 60 * minute) * 1000
            producer.produce(topic, str(minute), partition=partition, timestamp=timestamp)
    assert producer.flush(30) == 0


def old_consumer(log, group):
    return closing(Consumer({"bootstrap.servers": log.servers, "group.id": group}))


def subscribe(broker, *topics):
    return broker.subscribe(topics, group="billing", prefetch=10)


async def values(deliveries, count):
    return sorted([int((await receive(deliveries)).message.payload) for _ in range(count)])


async def test_latest_applies_once_even_if_the_first_start_never_joins(
    reader, log, topic, group, monkeypatch, caplog
):
    send(log, topic, {0: [1, 2]})
    first = await reader("latest")
    assert await first.unfinished([topic], group="billing") == (0, None)
    with monkeypatch.context() as patch:
        patch.setattr("postroom.brokers.kafka.poller.Consumer", None)
        with pytest.raises(BrokerUnavailable):
            await subscribe(first, topic).__aenter__()
    assert offsets(log.servers, group, topic, partitions=2) == [2, 0]
    assert "skips 2 records" in caplog.text

    admin = AdminClient({"bootstrap.servers": log.servers})
    admin.create_partitions([NewPartitions(topic, 3)])[topic].result(30)
    await until(lambda: len(admin.list_topics(topic).topics[topic].partitions) == 3)
    send(log, topic, {0: [3], 1: [4], 2: [5]})
    second = await reader("latest")

    [queue] = await second.backlog({"billing": [topic]})
    assert (queue.group, queue.ready) == ("billing", 3)
    async with subscribe(second, topic) as deliveries:
        assert await values(deliveries, 3) == [3, 4, 5]


async def test_a_group_starts_at_a_time(reader, log, topic, group):
    send(log, topic, {0: [1, 5, 6], 1: [2]})

    async with subscribe(await reader(EARLIER + timedelta(minutes=5)), topic) as deliveries:
        assert await values(deliveries, 2) == [5, 6]

    assert offsets(log.servers, group, topic, partitions=2) == [1, 1]


async def test_a_takeover_skips_the_history_but_not_the_downtime(reader, log, topic, group):
    send(log, topic, {0: [1, 4, 5], 1: [2, 3, 6]})
    with old_consumer(log, group) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, 2)], asynchronous=False)

    [warning] = await (await reader()).check_subscription("billing", [topic], repair=False)
    async with subscribe(await reader("latest"), topic) as deliveries:
        assert await values(deliveries, 2) == [5, 6]

    assert warning.advisory
    assert "all of their records (3)" in warning.problem


@soak
async def test_a_topic_added_to_a_running_group_gets_the_start(reader, log, topic, group):
    added = make_topic(log.servers, f"{log.prefix}added", partitions=2)
    send(log, added, {0: [1], 1: [2, 3]})
    old, new = await reader("latest"), await reader("latest", topics=[topic, added])

    async with subscribe(old, topic), subscribe(new, topic, added) as deliveries:
        await until(lambda: offsets(log.servers, group, added, partitions=2) == [1, 2])
        send(log, added, {0: [4], 1: [5]})

        assert await values(deliveries, 2) == [4, 5]


@soak
async def test_latest_is_refused_after_kafka_has_forgotten_the_group(reader, log, topic, group):
    store, handled, seen = MemoryStore(), [], []

    async def run(start, condition):
        source, stop = postroom.Source(topics=[topic], group=group, start=start), asyncio.Event()
        consumer = postroom.Consumer(
            "billing",
            begin=store.begin,
            store=store,
            source=source,
            ids=postroom.ids.position,
            observers=[seen.append],
        )
        consumer.on(topic)(lambda message: handled.append(int(message.payload)))
        running = asyncio.create_task(consumer.run(await reader(start), stop))
        await waiting.until(lambda: running.done() or condition())
        stop.set()
        await running

    send(log, topic, {0: [1]})
    await run("latest", lambda: any(isinstance(one, postroom.events.Subscribed) for one in seen))
    send(log, topic, {0: [2]})
    await run("latest", lambda: handled)
    send(log, topic, {0: [3], 1: [4]})
    admin = AdminClient({"bootstrap.servers": log.servers})
    await waiting.until(lambda: not admin.delete_consumer_groups([group])[group].exception(30))

    with pytest.raises(SettingsError, match="would skip 4 of"):
        await run("latest", lambda: False)
    await run(EARLIER + timedelta(minutes=2), lambda: len(handled) >= 3)

    assert sorted(handled) == [2, 3, 4]


async def test_latest_skips_nothing_in_a_recreated_topic(reader, log, topic):
    broker = await reader("latest", config={"group.instance.id": "pod-0"})
    async with subscribe(broker, topic):
        pass
    await make_again(log.servers, topic, b"1")

    async with subscribe(broker, topic) as deliveries:
        assert await values(deliveries, 1) == [1]


@soak
async def test_a_member_with_another_strategy_is_explained(kafka_client, log, topic):
    await (broker := kafka_client()).open()
    with old_consumer(log, f"{log.prefix}billing") as consumer:
        consumer.subscribe([topic])
        await until(lambda: consumer.poll(0.05) or consumer.assignment())

        with pytest.raises(BrokerUnavailable, match="stop all of the old consumers"):
            async with subscribe(broker, topic) as deliveries:
                await drain(deliveries)

    send(log, topic, {0: [1]})
    async with subscribe(broker, topic) as deliveries:
        assert await values(deliveries, 1) == [1]


@soak
async def test_a_deleted_topic_does_not_stop_the_other(kafka_client, log, topic, monkeypatch):
    monkeypatch.setattr("postroom.brokers.kafka.broker._CHECK_INTERVAL", 0.1)
    other = make_topic(log.servers, f"{log.prefix}other")
    await (broker := kafka_client()).open()
    async with subscribe(broker, topic, other) as deliveries:
        await delete_topic(log.servers, other)
        with pytest.raises(BrokerUnavailable):
            await drain(deliveries)
    send(log, topic, {0: [1]})

    async with subscribe(broker, topic, other) as deliveries:
        assert await values(deliveries, 1) == [1]
        [problem] = await broker.check_subscription("billing", [topic, other], repair=True)
        assert f"there is no topic {other}" in problem.problem
        put(log.servers, make_topic(log.servers, other), b"2")
        with pytest.raises(BrokerUnavailable, match="has become available"):
            await drain(deliveries)

    async with subscribe(broker, topic, other) as deliveries:
        assert await values(deliveries, 2) == [1, 2]


def test_workers_may_not_share_a_static_member_id(tmp_path):
    broker = "kafka://127.0.0.1?group.instance.id=pod-0"
    app = postroom.Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=broker)
    consumer = app.consumer("billing")

    require_shareable(app, [], unordered=False)
    with pytest.raises(InvalidUsage, match=r"same group\.instance\.id"):
        require_shareable(app, [consumer], unordered=True)


async def test_foreign_topics_are_never_created_or_compared(reader, log, topic):
    absent = f"{log.prefix}absent"
    broker = await reader(topics=[topic, absent], declare=True, partitions=7)

    await broker.apply_topology({"billing": [topic]})
    with pytest.raises(SettingsError, match="ask the topic's owner"):
        await broker.apply_topology({"billing": [topic, absent]})
    with pytest.raises(BrokerUnavailable, match="ask the topic's owner"):
        await subscribe(broker, absent).__aenter__()

    parts = await broker.inspect_topology({"billing": [topic, absent]})
    states = [(part.name, part.state, part.foreign) for part in parts]
    assert states == [(topic, "found", True), (absent, "missing", True)]


async def test_broker_mode_warns_of_a_missing_dead_letter_topic(reader, log, topic):
    broker = await reader(broker_retries=True)

    [problem] = await broker.check_subscription("billing", [topic], repair=True)
    await broker.apply_topology({"billing": [topic]})

    assert f"there is no topic {log.prefix}billing.dead" in problem.problem
    assert await broker.check_subscription("billing", [topic], repair=True) == []


async def test_a_sample_keeps_no_more_records_than_it_returns(reader, log, topic):
    producer = Producer({"bootstrap.servers": log.servers, "compression.type": "gzip"})
    for number in range(800):
        producer.produce(topic, bytes(100_000), partition=number % 2)
    assert producer.flush(60) == 0
    broker = await reader()

    tracemalloc.start()
    try:
        samples = await broker.sample([topic], group="billing", limit=200)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert len(samples) == 200
    assert peak < 65_000_000  # the sample has 20 MB, and two batches have 17 MB each


async def test_a_sample_keeps_a_partitions_order_if_its_times_go_back(reader, log, topic):
    send(log, topic, {0: [4, 1], 1: [3, 5]})

    samples = await (await reader()).sample([topic], group="billing", limit=3)

    assert [sample.message.payload for sample in samples] == [b"4", b"1", b"5"]


@soak
async def test_a_group_with_the_new_protocol_is_joined_at_once(reader, log, topic, group):
    config = {"bootstrap.servers": log.servers, "group.id": group, "group.protocol": "consumer"}
    with closing(Consumer(config)) as old:

        def has(partitions):
            old.poll(0)
            return len(old.assignment()) == partitions

        old.subscribe([topic])
        await until(lambda: has(2))
        async with subscribe(await reader(), topic):
            await until(lambda: has(1))


async def test_a_sample_has_the_newest_records_and_commits_nothing(reader, log, topic, group):
    broker = await reader()
    assert await broker.sample([topic], group="billing", limit=3) == []
    send(log, topic, {0: [1, 2, 4], 1: [3, 5]})

    samples = await broker.sample([topic], group="billing", limit=3)

    assert [sample.message.payload for sample in samples] == [b"3", b"4", b"5"]
    assert offsets(log.servers, group, topic, partitions=2) == [None, None]
    async with subscribe(broker, topic) as deliveries:
        received = [await receive(deliveries) for _ in range(5)]
    by_id = {delivery.native_id: delivery for delivery in received}
    for sample in samples:
        delivery = by_id[sample.native_id]
        assert sample.message == delivery.message
        assert sample.is_partitioned is delivery.is_partitioned is True


@soak
async def test_only_the_deliveries_of_a_moved_partition_are_revoked(reader, log, topic):
    send(log, topic, {0: [1], 1: [2]})
    async with subscribe(await reader(), topic) as first:
        held = [await receive(first), await receive(first)]
        assert not any(delivery.is_revoked for delivery in held)

        async with subscribe(await reader(), topic) as second:
            moved = await receive(second)
            revoked = [delivery.native_id for delivery in held if delivery.is_revoked]

    assert revoked == [moved.native_id]


@pytest.fixture(params=needed(postgresql_servers()[:1], "PostgreSQL"))
async def engine(request):
    with postgresql.database(request.param.url) as url:
        engine = create_async_engine(url.replace("postgresql:", "postgresql+asyncpg:", 1))
        yield engine
        await engine.dispose()


@soak
async def test_the_old_owner_starts_no_record_of_a_moved_partition(
    kafka_client, log, topic, engine
):
    started = {"old": [], "new": []}
    release = asyncio.Event()

    @asynccontextmanager
    async def worker(name):
        async with postroom.Postroom.from_engine(engine, broker=kafka_client()) as app:
            await app.store.migrate()
            consumer = app.consumer("billing", concurrency=2)

            @consumer.on("shop.order-placed", topic=topic, inbox=False)
            async def handle(_payload, context):
                started[name].append(context.message.id)
                if name == "old":
                    await release.wait()

            async with app.running_consumer(consumer):
                yield

    for partition, key in enumerate("ab"):
        for number in range(5):
            headers = [
                ("postroom-id", f"{key}{number}".encode()),
                ("postroom-type", b"shop.order-placed"),
            ]
            put(log.servers, topic, b"{}", key=key.encode(), headers=headers, partition=partition)
    async with worker("old"):
        await waiting.until(lambda: len(started["old"]) == 2)
        async with worker("new"):
            await waiting.until(lambda: len(started["new"]) == 5)
            release.set()
            group = f"{log.prefix}billing"
            await until(lambda: offsets(log.servers, group, topic, partitions=2) == [5, 5])

    assert set(started["old"]) & set(started["new"]) == {started["new"][0]}


@pytest.mark.parametrize("broker_retries", [False, pytest.param(True, marks=soak)])
async def test_the_dead_letter_topic_is_created_when_it_is_needed(
    reader, log, topic, broker_retries
):
    send(log, topic, {0: [1]})

    async with subscribe(await reader(broker_retries=broker_retries), topic) as deliveries:
        await (await receive(deliveries)).reject("it cannot be handled")

    [(letter, _)] = dead_letters(log.servers, f"{log.prefix}billing.dead")
    assert letter.payload == b"1"


def test_two_consumers_may_not_split_a_topic(kafka_client):
    broker, source = kafka_client(), postroom.Source(topics=["orders"], group="legacy")
    for group in ("billing", "billing", "billing@acme"):
        broker.set_source(group, source, broker_retries=False)

    with pytest.raises(SettingsError, match="only a part of orders"):
        broker.set_source("audit", source, broker_retries=False)
    assert [part.foreign for part in broker.topology({"billing@acme": ["acme.orders"]})] == [True]


async def test_a_takeover_skips_nothing_if_the_last_handled_record_is_gone(
    reader, log, topic, group
):
    send(log, topic, {0: [1], 1: [2]})
    with old_consumer(log, group) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False)
    admin = AdminClient({"bootstrap.servers": log.servers})
    [deletion] = admin.delete_records([TopicPartition(topic, 0, 1)]).values()
    deletion.result(30)

    assert await (await reader("latest")).unfinished([topic], group="billing") == (1, None)


@pytest.mark.parametrize(("finished", "is_reported"), [(0, False), (1, True)])
async def test_a_stop_reports_records_that_the_old_consumer_would_repeat(
    reader, log, topic, caplog, finished, is_reported
):
    send(log, topic, {0: [1, 2]})

    async with subscribe(await reader(), topic) as deliveries:
        received = [await receive(deliveries), await receive(deliveries)]
        await received[finished].ack()

    assert ("would repeat them" in caplog.text) == is_reported


ORDERED = postroom.Message(
    id="m-1",
    type="ordered",
    topic="ordered",
    payload=b"1",
    version=3,
    headers={"postroom-sensitive": "true", "tenant": "acme"},
)


async def test_copied_headers_do_not_identify_a_record_with_another_value(reader, log, topic):
    for value in (b"1", b"2"):
        put(log.servers, topic, value, headers=record_of(ORDERED).headers, partition=0)
    broker = await reader()

    samples = await broker.sample([topic], group="billing", limit=2)
    async with subscribe(broker, topic) as deliveries:
        mirrored, derived = [(await receive(deliveries)).message for _ in range(2)]

    assert (mirrored.id, mirrored.type, mirrored.version) == ("m-1", "ordered", 3)
    assert (derived.id, derived.type, derived.version) == ("", topic, None)
    assert derived.headers == {**ORDERED.headers, "postroom-id": "m-1", "postroom-type": "ordered"}
    assert [sample.message for sample in samples] == [mirrored, derived]


def test_a_digest_of_another_id_is_ignored():
    headers = list((dict(record_of(ORDERED).headers) | {"postroom-id": b"m-2"}).items())

    assert without_copied_identity(headers, b"2") == headers


async def test_status_reports_one_missing_topic_among_several(kafka_client, topic, tmp_path):
    url = f"sqlite:///{tmp_path}/shop.db"
    async with postroom.Postroom.from_url(url, broker=kafka_client()) as app:
        await app.store.migrate()
        source = postroom.Source(topics=[topic, f"{topic}-gone"])
        app.consumer("billing", source=source).on("order")(lambda _: None)

        [finding] = (await Operations(app).status()).findings

    assert finding.code == "no_subscription"
    assert finding.problem.endswith(f"read: {topic}-gone")
