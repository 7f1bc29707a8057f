"""Workers that are forked from one parent share neither leases nor connections."""

import asyncio

import pytest

from postroom import Relay
from postroom.brokers.memory import MemoryBroker
from postroom.brokers.nats import NatsBroker
from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.brokers.redis import RedisBroker
from postroom.stores.memory import MemoryStore
from tests.brokers.redis.fixtures import TOPIC, forget
from tests.support.forks import in_child, preloaded
from tests.support.nats import sandbox

pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")


def member_names(broker, topic, state):
    async def subscribe():
        if state != "opened":
            await broker.open()
        await broker.ping()
        async with broker.subscribe([topic], group="billing", prefetch=1) as deliveries:
            return broker._subscriptions[deliveries]

    with preloaded(broker, state):
        return {in_child(subscribe) for _ in range(2)}


@pytest.mark.parametrize("state", ["created", "opened", "used"])
def test_redis_workers_have_their_own_names(one_redis_url, prefix, state):
    broker = RedisBroker(one_redis_url, prefix=prefix, declare=True)

    names = member_names(broker, TOPIC, state)

    forget(one_redis_url, prefix)
    assert len(names) == 2


@pytest.mark.parametrize("state", ["created", "opened", "used"])
def test_nats_workers_have_their_own_names(nats_url, state):
    jetstream = sandbox(nats_url)
    broker = NatsBroker(nats_url, stream=jetstream.stream, declare=True, partitions=2)

    names = member_names(broker, jetstream.topic, state)

    asyncio.run(jetstream.remove())
    assert len(names) == 2


def test_a_rabbitmq_worker_opens_its_own_connection(rabbit, prefix):
    broker = RabbitmqBroker(rabbit.url, exchange=prefix, declare=True)

    async def ping():
        await broker.open()
        await broker.ping()
        await broker.close()

    with preloaded(broker, "used"):
        in_child(ping)


@pytest.mark.parametrize("name", [None, "web"])
def test_a_forked_relay_does_not_own_its_parents_lanes(name):
    store = MemoryStore()
    relay = Relay(store, MemoryBroker(), name=name)

    async def step():
        await relay.step()
        return {status.name: status.lanes for status in (await store.stats()).relays}[relay.name]

    assert (asyncio.run(step()), in_child(step)) == (64, 0)
