"""On every broker, messages that do not move degrade the health of a single reading."""

import asyncio
import threading
from contextlib import aclosing
from datetime import timedelta

import asyncpg
import pytest

from postroom import Consumer, Message, Postroom, Settings
from postroom.connections import asyncpg_transactions
from postroom.operations import Operations
from postroom.operations.status.reader import StatusReader
from postroom.outboxes import Outboxes
from tests.observe.monitored import consumer_in
from tests.operations.system import DAY, System
from tests.support import servers
from tests.support.postgresql import database
from tests.support.waiting import until
from tests.system.matrix.brokers import GROUPS, place

pytestmark = pytest.mark.soak

GROUP = GROUPS[0]
BROKERS = [
    pytest.param((kind, *server.values), id=kind, marks=server.marks)
    for kind in ("rabbitmq", "kafka", "nats", "redis", "servicebus", "sqs")
    for server in servers.needed(getattr(servers, f"{kind}_servers")()[:1], kind)
]


def only(*kinds):
    return [broker for broker in BROKERS if broker.id in kinds]


async def publish_directly(driver, topic, count):
    """Publish as another application does, so that no outbox has a record of it."""
    messages = [Message(type=topic, topic=topic, payload=b"{}") for _ in range(count)]
    assert not any(await driver.publish(messages, timeout=timedelta(seconds=30)))


@pytest.fixture(params=BROKERS)
def broker(request, tmp_path):
    with place(*request.param, tmp_path) as prepared:
        yield prepared


async def test_a_stopped_or_stuck_consumer_is_degraded_and_an_idle_one_is_not(broker, tmp_path):
    path, handled = tmp_path / "shop.db", []
    consumer = consumer_in(path, GROUP, mode="broker")
    consumer.on(broker.topic)(lambda message, _context: handled.append(message))
    async with Postroom(Settings(store=f"sqlite:///{path}", broker=broker.url)) as postroom:
        await postroom.store.migrate()
        system = System(postroom, tmp_path, [])

        async def problems(*consumers, max_age=timedelta(0)):
            status = await system.operations.status(*consumers, max_age=max_age)
            # Tests share the namespace and the group names of Service Bus.
            topic = broker.topic if postroom.broker.name == "servicebus" else ""
            texts = [text for text in status.problems if topic in text]
            return [text for text in texts if text.startswith(f"group {GROUP}:")]

        async def is_healthy():
            return handled and not await problems(consumer)

        await system.publish(Message(type=broker.topic, payload=b"{}"))
        async with postroom.running_consumer(consumer):
            await until(is_healthy)
        system.sql("update postroom_inbox set handled_at = handled_at / 2")
        system.sql("delete from postroom_outbox")
        await system.publish(*(Message(type=broker.topic, payload=b"{}") for _ in range(20)))

        await until(problems)
        assert await problems(consumer)
        async with postroom.broker.subscribe([broker.topic], group=GROUP, prefetch=1) as deliveries:
            await asyncio.wait_for(anext(deliveries), 60)
            (problem,) = await problems(consumer)
            assert "has waited for" in problem
            # It has handled nothing for years, but these messages have only just arrived.
            assert await problems(consumer, max_age=DAY) == []


@pytest.mark.parametrize("broker", only("redis"), indirect=True)
async def test_redis_does_not_count_a_killed_consumer(broker):
    settings = Settings(store="memory:", broker=f"{broker.url}&lease=1s")
    async with Postroom(settings) as postroom:
        driver = postroom.broker
        stream = driver._names.stream(broker.topic)
        await driver._consuming().call("XGROUP", "CREATECONSUMER", stream, GROUP, "killed")

        async def is_forgotten():
            return {queue.consumers for queue in await driver.queues()} == {0}

        await until(is_forgotten, within=10)


@pytest.mark.parametrize("broker", only("rabbitmq"), indirect=True)
@pytest.mark.parametrize("count", [1, 5])
async def test_a_connected_consumer_without_a_heartbeat_is_degraded(broker, tmp_path, count):
    """No outbox dates these messages, and a single one is not even `ready`."""
    path, short = tmp_path / "shop.db", timedelta(microseconds=1)
    async with Postroom(Settings(store=f"sqlite:///{path}", broker=broker.url)) as postroom:
        await postroom.store.migrate()
        await postroom.store.lease("c", routes={f"inbox:{GROUP}": True}, lease=short, renewal=short)
        messages = [Message(type="t", topic=broker.topic, payload=b"") for _ in range(count)]
        await postroom.broker.publish(messages, timeout=timedelta(seconds=30))
        async with postroom.broker.subscribe([broker.topic], group=GROUP, prefetch=1) as deliveries:
            await asyncio.wait_for(anext(deliveries), 60)
            status = await Operations(postroom).status(max_age=timedelta(0))

    assert any(text.startswith(f"group {GROUP}: the oldest") for text in status.problems)


@pytest.mark.parametrize("server", servers.needed(servers.postgresql_servers()[:1], "PostgreSQL"))
async def test_a_handler_that_hangs_is_reported_until_it_returns(server, monkeypatch):
    monkeypatch.setattr("postroom.consumer.attempts.running.LONG", 0.01)
    with database(server.url) as url:
        settings, pool = Settings(store=url, broker="memory:"), asyncpg.create_pool(url, min_size=1)
        async with Postroom(settings) as postroom, pool:
            await postroom.store.migrate()
            begin, release = asyncpg_transactions(pool), asyncio.Event()
            consumer = Consumer(GROUP, begin=begin, store=postroom.store, mode="broker")

            @consumer.on("t")
            async def hang(_message, _context):
                await release.wait()

            async def is_reported():
                status = await Operations(postroom).status(consumer, max_age=timedelta(0))
                return any(each.code == "handler_slow" for each in status.findings)

            async def is_over():
                return not await is_reported()

            await postroom.broker.publish([Message(type="t", topic="t", payload=b"")], timeout=DAY)
            async with postroom.running_consumer(consumer):
                await until(is_reported)
                release.set()
                await until(is_over)


@pytest.mark.parametrize("broker", only("rabbitmq"), indirect=True)
async def test_a_handler_that_hangs_with_the_sqlite_write_lock(broker, tmp_path, monkeypatch):
    """The only message is in flight, and the consumer has neither a heartbeat nor a commit."""
    monkeypatch.setattr("postroom.consumer.attempts.running.LONG", 0.01)
    path, release = tmp_path / "shop.db", threading.Event()
    consumer = consumer_in(path, GROUP, mode="broker")
    consumer.on(broker.topic)(lambda _message, _context: release.wait(60) and None)
    settings = Settings(store=f"sqlite:///{path}", broker=broker.url)
    async with Postroom(settings) as worker, Postroom(settings) as operator:
        await worker.store.migrate()

        async def is_reported(*consumers):
            status = await Operations(operator).status(*consumers, max_age=timedelta(0))
            return any(each.code == "handler_slow" for each in status.findings)

        async def is_over():
            return not await is_reported()

        await publish_directly(worker.broker, broker.topic, 1)
        async with worker.running_consumer(consumer):
            try:
                await until(is_reported, within=15)
                assert await is_reported(consumer)
            finally:
                release.set()
            await until(is_over)


@pytest.mark.parametrize("broker", only("kafka"), indirect=True)
@pytest.mark.parametrize("group", [GROUP, f"{GROUP}@bolt"])
async def test_an_unnamed_consumer_of_one_of_many_outboxes(broker, tmp_path, group, monkeypatch):
    urls = {name: f"sqlite:///{tmp_path}/{name}.db" for name in ("acme", "bolt")}
    settings = Settings(broker=f"{broker.url}&declare=true")
    async with Outboxes(settings, discover=lambda: urls) as outboxes:
        await outboxes.migrate()
        bolt = outboxes["bolt"]
        await bolt.store.lease("c", routes={f"inbox:{GROUP}": True}, lease=DAY, renewal=DAY)
        await publish_directly(bolt.broker, broker.topic, 3)
        async with bolt.broker.subscribe([broker.topic], group=group, prefetch=1) as deliveries:
            await (await asyncio.wait_for(anext(deliveries), 60)).ack()

        async with aclosing(StatusReader(outboxes, (), max_age=timedelta(0))) as reader:
            (problem,) = (await reader.overview()).problems
        # A monitor does not wait for the search, and uses its result in a later reading.
        monkeypatch.setattr("postroom.operations.status.reader._BROKER_TIMEOUT", 0.5)
        backlog, release = bolt.broker.backlog, asyncio.Event()

        async def slow_backlog(groups):
            if groups:
                await release.wait()
            return await backlog(groups)

        async def is_listed():
            return (await reader.overview()).problems_of("bolt")

        monkeypatch.setattr(bolt.broker, "backlog", slow_backlog)
        reader = StatusReader(outboxes, (), monitoring=True, max_age=timedelta(0))
        async with aclosing(reader):
            assert not await is_listed()
            release.set()
            await until(is_listed)

    assert problem.startswith(f"outbox bolt: group {group}: the oldest message")


@pytest.mark.parametrize("broker", only("rabbitmq", "servicebus", "sqs"), indirect=True)
@pytest.mark.parametrize("moves", [False, True])
async def test_a_single_check_of_another_producers_backlog(broker, tmp_path, moves):
    path = tmp_path / "shop.db"
    consumer = consumer_in(path, GROUP, mode="broker")
    consumer.on(broker.topic)(lambda _message, _context: None)
    async with Postroom(Settings(store=f"sqlite:///{path}", broker=broker.url)) as postroom:
        await postroom.store.migrate()
        await publish_directly(postroom.broker, broker.topic, 100)
        async with postroom.broker.subscribe([broker.topic], group=GROUP, prefetch=1) as deliveries:
            delivery = await asyncio.wait_for(anext(deliveries), 60)

            check = asyncio.create_task(Operations(postroom).status(consumer))
            while moves and not check.done():
                await delivery.ack()
                delivery = await anext(deliveries)
                await asyncio.wait([check], timeout=0.5)
            status, unnamed = await check, await Operations(postroom).status()

    topic = broker.topic if broker.url.startswith("servicebus") else ""
    assert any("not moving" in text and topic in text for text in status.problems) != moves
    assert "inbox_not_found" in {notice.code for notice in unnamed.warnings}
