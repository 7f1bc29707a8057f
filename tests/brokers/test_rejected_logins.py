"""A broker's rejection of the credentials reaches `/live`, from the relay and from a consumer."""

import asyncio
from datetime import timedelta

import pytest
from botocore.exceptions import ClientError

from postroom import Postroom, Settings
from postroom.brokers.sqs.errors import of_request
from postroom.consumer import Consumer
from tests.brokers.nats.own_server import own, running
from tests.support.broker_urls import BOTH, OPTIONS, SOON
from tests.support.waiting import until

__all__ = ["own"]


async def assert_not_live(url):
    settings, stop = Settings(store="memory:", broker=url, relay=OPTIONS), asyncio.Event()
    async with Postroom(settings, observers=()) as app, app.running_relay():
        app.health.longest_rejection = timedelta(milliseconds=1)
        consumer = Consumer("billing", begin=app.store.begin, store=app.store, probe=SOON)
        consumer.on("orders")(lambda _message, _context: None)
        consuming = asyncio.create_task(app.run_consumer(consumer, stop))

        def both_are_rejected():
            warnings = str(app.health.report().warnings)
            return all(f"{part}: its credentials" in warnings for part in BOTH)

        try:
            await until(both_are_rejected, within=30)
            assert not app.health.report().live
        finally:
            stop.set()
            await consuming


@pytest.mark.soak
async def test_redis(one_redis_url):
    await assert_not_live(one_redis_url.replace("://", "://dropped:wrong@"))


@pytest.mark.soak
async def test_rabbitmq(rabbit):
    await assert_not_live(f"amqp://dropped:wrong@{rabbit.url.rpartition('@')[2]}")


@pytest.mark.soak
@pytest.mark.usefixtures("own")
async def test_nats():
    with running("authorization { token: right }", user="right") as server:
        await assert_not_live(f"nats://wrong@127.0.0.1:{server.port}")


@pytest.mark.soak
async def test_kafka(own_kafka):
    await assert_not_live(f"kafka://clerk:wrong@127.0.0.1:{own_kafka.server.sasl_port}")


@pytest.mark.soak
async def test_servicebus(bus):
    server = bus.url.rpartition("@")[2]

    await assert_not_live(f"servicebus://RootManageSharedAccessKey:wrong@{server}")


@pytest.mark.parametrize(
    ("operation", "code", "rejected"),
    [
        ("SendMessageBatch", "InvalidClientTokenId", True),
        ("SendMessageBatch", "AccessDenied", False),
        ("AssumeRole", "ExpiredToken", True),
        ("AssumeRole", "Throttling", False),
    ],
)
def test_sqs(operation, code, rejected):
    error = of_request(ClientError({"Error": {"Code": code}}, operation), "a request")

    assert ("refused the credentials" in error.reason) is rejected
