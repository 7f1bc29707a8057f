"""On every broker, messages that do not move degrade the health of a single reading."""

import asyncio
from datetime import timedelta

import asyncpg
import pytest

from postroom import Consumer, Message, Postroom, Settings
from postroom.connections import asyncpg_transactions
from postroom.operations import Operations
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
    for kind in ("rabbitmq", "kafka", "nats", "redis", "servicebus")
    for server in servers.needed(getattr(servers, f"{kind}_servers")()[:1], kind)
]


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


@pytest.mark.parametrize("broker", [each for each in BROKERS if each.id == "redis"], indirect=True)
async def test_redis_does_not_count_a_killed_consumer(broker):
    settings = Settings(store="memory:", broker=f"{broker.url}&lease=1s")
    async with Postroom(settings) as postroom:
        driver = postroom.broker
        stream = driver._names.stream(broker.topic)
        await driver._consuming().call("XGROUP", "CREATECONSUMER", stream, GROUP, "killed")

        async def is_forgotten():
            return {queue.consumers for queue in await driver.queues()} == {0}

        await until(is_forgotten, within=10)


@pytest.mark.parametrize(
    "broker", [kind for kind in BROKERS if kind.id == "rabbitmq"], indirect=True
)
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
    monkeypatch.setattr("postroom.observe.health._SLOW", 0.01)
    monkeypatch.setattr("postroom.observe.stalls._TICK", 0.01)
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
                return any("a handler has been running" in text for text in status.problems)

            async def is_over():
                return not await is_reported()

            await postroom.broker.publish([Message(type="t", topic="t", payload=b"")], timeout=DAY)
            async with postroom.running_consumer(consumer):
                await until(is_reported)
                release.set()
                await until(is_over)
