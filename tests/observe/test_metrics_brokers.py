"""Consumer lag and dead letters in each real broker."""

import asyncio

import pytest

from postroom import Message, Postroom, Settings
from tests.observe.monitored import consumer_in, monitored
from tests.support import servers
from tests.support.waiting import until
from tests.system.matrix.brokers import GROUPS, place

BROKERS = [
    pytest.param((kind, *one.values), id=kind, marks=one.marks)
    for kind in ("rabbitmq", "kafka", "nats", "redis")
    for one in servers.needed(getattr(servers, f"{kind}_servers")()[:1], kind)
]


@pytest.fixture(params=BROKERS)
def broker(request, tmp_path):
    with place(*request.param, tmp_path) as made:
        made.publish(*(Message(type="order", topic=made.topic, payload=b"") for _ in range(3)))
        yield request.param[0], made


async def test_lag_and_dead_letters(broker, tmp_path, monkeypatch):
    monkeypatch.setattr("postroom.operations.status.reader._BROKER_TIMEOUT", 60)
    monkeypatch.setattr("postroom.operations.status.monitor._TIMEOUT", 60)
    kind, made = broker
    group, path = GROUPS[0], tmp_path / "shop.db"
    consumer = consumer_in(path, group)
    consumer.on(made.topic)(lambda _message, _context: None)
    labels = f"{{broker=default,consumer={group}}}"
    async with Postroom(Settings(store=f"sqlite:///{path}", broker=made.url)) as postroom:
        await postroom.store.migrate()
        async with monitored(postroom, consumer) as endpoint:
            assert (await endpoint.metrics())[f"consumer_lag_messages{labels}"] == 3

            async def caught_up():
                found = await endpoint.metrics()
                return found[f"consumer_lag_messages{labels}"] == 0 and found

            async with postroom.broker.subscribe([made.topic], group=group, prefetch=3) as box:
                async with asyncio.timeout(60):
                    await (await anext(box)).reject("broken")
                    await (await anext(box)).ack()
                    await (await anext(box)).ack()
            found = await until(caught_up)

    assert found["broker_up{broker=default}"] == 1
    assert found.get(f"dead_letters{labels}") == 1
    assert (f"dead_letters_oldest_age_seconds{labels}" in found) == (kind in {"nats", "redis"})
