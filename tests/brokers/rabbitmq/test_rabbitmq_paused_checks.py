"""A paused worker may stay subscribed to keep its messages, which no check may take for a fault."""

import asyncio
from datetime import timedelta
from functools import partial
from uuid import uuid4

import amqp
import kombu
import pytest

from postroom import Consumer, Postroom, Settings, Source, events, ids
from postroom.consumer.derived import introduce_consumer
from postroom.operations import Operations
from postroom.operations.status import health
from postroom.stores.memory import MemoryStore
from tests.support.operating import running, seen
from tests.support.waiting import until


@pytest.fixture
def queue(rabbit):
    """An existing quorum queue whose ten messages were returned once, as in a deploy."""
    name = f"orders-{uuid4().hex[:8]}"
    url = rabbit.url.partition("?")[0]
    with kombu.Connection(url, transport_options={"confirm_publish": True}) as connection:
        channel = connection.channel()
        arguments = {"x-queue-type": "quorum"}
        channel.queue_declare(name, durable=True, auto_delete=False, arguments=arguments)
        for number in range(10):
            channel.basic_publish(amqp.Message("{}", message_id=str(number)), "", name)
        with connection.channel() as stopped:
            assert all(stopped.basic_get(name) for _ in range(10))
        yield url, name
        channel.queue_delete(name)


@pytest.mark.soak
@pytest.mark.parametrize("mode", ["direct", "broker"])
async def test_only_a_subscriber_without_a_heartbeat_ignores_the_pause(queue, mode, monkeypatch):
    monkeypatch.setattr(health, "_PAUSE_DELAY", timedelta(0))
    (url, name), store, log = queue, MemoryStore(), []
    options = {"source": Source(queue=name), "ids": ids.native, "mode": mode, "lease": "1500ms"}
    consumer = Consumer("billing", begin=store.begin, store=store, concurrency=1, **options)
    has_started = asyncio.Event()

    @consumer.on(name)
    async def handle(_message, _context):
        has_started.set()
        await until(lambda: seen(log, events.OperatorPaused))

    async def codes():
        status = await operations.status(consumer)
        assert status.brokers[0].queues[0].consumers
        return {finding.code for finding in status.findings}

    settings = Settings(store="memory:", broker=url)
    async with Postroom(settings, store=store, observers=[log.append]) as app:
        operations = Operations(app)
        introduce_consumer(consumer, app.broker)
        await app.broker.apply_topology({"billing": consumer.topics})
        async with running(app.run_consumer, consumer):
            await until(has_started.is_set)
            await operations.pause("billing", consumers=[consumer], actor="alice")
            await until(lambda: seen(log, events.Committed))

            assert await codes() == {"operator_paused"}
            assert not (await operations.checks(consumer)).findings

        async with app.broker.subscribe(consumer.topics, group="billing", prefetch=1):
            assert await codes() == {"operator_paused", "pause_ignored"}


@pytest.mark.soak
async def test_a_subscriber_beside_a_paused_worker_ignores_the_pause(rabbit, monkeypatch):
    monkeypatch.setattr(health, "_PAUSE_DELAY", timedelta(0))
    store, log, name = MemoryStore(), [], "billing"
    consumer = Consumer(name, begin=store.begin, store=store, mode="broker")
    consumer.on("order")(lambda _message: None)
    # Without partitions, RabbitMQ counts only the active consumer.
    settings = Settings(store="memory:", broker=rabbit.url.partition("?")[0] + "?partitions=2")
    async with Postroom(settings, store=store, observers=[log.append]) as app:
        operations = Operations(app)
        await app.broker.apply_topology({name: consumer.topics})
        async with running(app.run_consumer, consumer):
            await until(store.workers)
            await operations.pause(name, consumers=[consumer], actor="alice")
            await until(lambda: seen(log, events.OperatorPaused))
            subscribe = partial(app.broker.subscribe, consumer.topics, group=name, prefetch=1)
            async with subscribe(), subscribe():
                status = await operations.status(consumer)

    assert "pause_ignored" in {finding.code for finding in status.findings}
