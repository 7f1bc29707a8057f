"""Pause a consumer in the middle of a backlog, and restart it, on each broker."""

import asyncio
from datetime import timedelta

import pytest

from postroom import Consumer, Message, Postroom, Settings, events
from postroom.operations import Operations
from tests.support.operating import running, seen
from tests.support.waiting import until
from tests.system.matrix.site import pairs, site
from tests.system.matrix.worker import CONSUMER

__all__ = ["site"]

pytestmark = pytest.mark.soak

BROKERS = ("embedded", "rabbitmq", "kafka", "nats", "redis", "servicebus", "sqs")


@pytest.mark.parametrize("site", pairs(*(f"sqlite-{name}" for name in BROKERS)), indirect=True)
async def test_a_pause_keeps_the_order_and_costs_no_attempt(site):
    log, handled, topic = [], [], site.place.topic
    messages = [Message(type=topic, topic=topic, key="k", payload=b"{}") for _ in range(20)]
    settings = Settings(store="memory:", broker=site.place.url)
    async with Postroom(settings, observers=[log.append]) as app:
        operations = Operations(app)
        consumer = Consumer(
            CONSUMER, begin=app.store.begin, store=app.store, mode="broker", lease="2s"
        )

        @consumer.on(topic)
        async def handle(message, context):
            handled.append((message.id, context.attempt))
            if len(handled) == 3:
                await operations.pause(CONSUMER, actor="ann")
                await until(lambda: seen(log, events.OperatorPaused))
                await asyncio.sleep(0.1)  # time for the pause to interrupt it by mistake

        async def has_left():
            (broker,) = (await operations.status(consumer)).brokers
            return not any(queue.consumers for queue in broker.queues if queue.group == CONSUMER)

        for message in messages:
            assert not any(await app.broker.publish([message], timeout=timedelta(seconds=30)))
        async with running(app.run_consumer, consumer):
            await until(lambda: len(seen(log, events.Acknowledged)) >= 3)
            await until(has_left)
        log.clear()
        async with running(app.run_consumer, consumer):
            await until(lambda: seen(log, events.Subscribed))
            await until(has_left)
            assert len(handled) == 3
            await operations.resume(CONSUMER, actor="ann")
            await until(lambda: len(handled) >= len(messages))

    assert handled == [(message.id, 1) for message in messages]
