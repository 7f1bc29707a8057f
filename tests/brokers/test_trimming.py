"""Automatic retention deletes a stream's old messages, but none that a group still needs."""

from datetime import timedelta

import pytest

from postroom import Postroom, Settings
from postroom.brokers.memory import MemoryBroker
from postroom.brokers.nats import NatsBroker
from postroom.errors import BrokerUnavailable
from postroom.events import Warned
from postroom.settings import Retention
from tests.brokers.shop import Shop, opened
from tests.support.waiting import until

ANY_AGE = timedelta(minutes=-1)
ACK_WAIT = timedelta(seconds=2)
"""NATS keeps back what `acknowledge` left unacknowledged for this long."""


async def kept(shop):
    samples = await shop.broker.sample([shop.topic], group="billing", limit=100)
    return {sample.message.id for sample in samples}


async def acknowledge(shop, group, ids):
    """Receive until these ids are acknowledged; other deliveries go back to the broker."""
    waiting = set(ids)
    async with shop.broker.subscribe([shop.topic], group=group, prefetch=100) as deliveries:
        while waiting:
            delivery = await anext(deliveries)
            if delivery.message.id in waiting:
                waiting.remove(delivery.message.id)
                await delivery.ack()


async def check_trimming(shop):
    async with shop.app.running_consumer(shop.consumer):  # it records its group
        await shop.broker.apply_topology({"audit": [shop.topic]})
    finished, unacknowledged = await shop.send(12), await shop.send(2)
    await acknowledge(shop, "billing", finished)
    unread = await shop.send(2)

    await shop.broker.trim(ANY_AGE)
    assert len(await kept(shop)) == 16, "the other group has read none"
    await acknowledge(shop, "audit", finished + unacknowledged + unread)
    await shop.broker.trim(timedelta(hours=1))
    assert len(await kept(shop)) == 16, "they are too young"

    async def has_trimmed():
        await shop.broker.trim(ANY_AGE)
        return finished[0] not in await kept(shop)

    await until(has_trimmed)  # NATS applies an acknowledgement a moment later
    assert await kept(shop) >= {*unacknowledged, *unread}
    assert (await shop.losses(), await shop.possible_losses()) == ([], [])
    async with shop.running():
        await until(lambda: sorted(shop.handled) == unacknowledged + unread)
    assert await shop.recorded() == []


@pytest.mark.parametrize("partitions", [None, 2])
async def test_on_redis(redis_url, client, partitions):
    async with opened(Shop(client(redis_url, partitions=partitions), "orders")) as shop:
        await check_trimming(shop)


@pytest.mark.parametrize("partitions", [None, 2])
async def test_on_nats(jetstream, partitions):
    options = {"stream": jetstream.stream, "partitions": partitions, "ack_wait": ACK_WAIT}
    async with opened(Shop(NatsBroker(jetstream.url, **options), jetstream.topic)) as shop:
        await check_trimming(shop)


async def test_automatic_retention_trims_at_the_age_of_inbox_ids_and_survives_an_outage():
    class Broker(MemoryBroker):
        async def trim(self, age):
            raise BrokerUnavailable(f"cannot trim at {age.days} days")

    events = []
    settings = Settings(store="memory:", retention=Retention(automatic=True))
    app = Postroom(settings, broker=Broker(), observers=[events.append])

    async with app, app.running_relay():
        (warning,) = await until(lambda: [each for each in events if isinstance(each, Warned)])

    assert (warning.about, warning.problem) == ("trimming", "cannot trim at 30 days")
