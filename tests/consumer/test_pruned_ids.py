"""A group that is created again after a prune repeats no effect unless an operator resumes it."""

from datetime import timedelta

import pytest

from postroom import Consumer, Message, Postroom, Settings
from postroom.connections import sqlite3_transactions
from tests.support.servers import needed, redis_servers
from tests.support.waiting import until
from tests.system.matrix.brokers import GROUPS, place

pytestmark = pytest.mark.parametrize("server", needed(redis_servers()[:1], "Redis"))
NAME = GROUPS[0]


class Shop:
    """Has billed three orders, and has pruned the ids of the first two."""

    def __init__(self, app, topic, path):
        self.app, self.topic, self.path = app, topic, path
        self.total = 0

    def running(self, name=NAME):
        begin = sqlite3_transactions(self.path)
        consumer = Consumer(name, begin=begin, store=self.app.store, lease=1.5, poll=0.05)

        @consumer.on(self.topic)
        def bill(message, _context):
            self.total += int(message.payload)

        return self.app.running_consumer(consumer)

    async def publish(self, amount):
        message = Message(type=self.topic, topic=self.topic, payload=b"%d" % amount)
        assert not any(await self.app.broker.publish([message], timeout=timedelta(seconds=30)))

    async def bill(self, amount):
        expected = self.total + amount
        await self.publish(amount)
        await until(lambda: self.total == expected)

    async def create_group_again(self, position):
        redis, stream = self.app.broker._consuming(), self.app.broker._names.stream(self.topic)
        await redis.call("XGROUP", "DESTROY", stream, NAME)
        await redis.call("XGROUP", "CREATE", stream, NAME, position)


@pytest.fixture
def broker(server, tmp_path):
    with place("redis", server, tmp_path) as prepared:
        yield prepared


@pytest.fixture
async def shop(broker, tmp_path):
    path = tmp_path / "shop.db"
    async with Postroom(Settings(store=f"sqlite:///{path}", broker=broker.url)) as app:
        await app.store.migrate()
        shop = Shop(app, broker.topic, path)
        async with shop.running():
            await shop.bill(1)
            await shop.bill(10)
        cutoff = await app.store.now()
        async with shop.running():
            await shop.bill(100)
        options = {"sent_before": None, "limit": 10, "actor": "ann", "dry_run": False}
        assert await app.store.prune(inbox_before={NAME: cutoff}, **options) == (0, 2)
        await shop.create_group_again("0")
        yield shop


async def test_it_pauses_before_an_effect_repeats(shop):
    async with shop.running():
        (pause,) = await until(shop.app.store.pauses)
    await shop.create_group_again("$")
    await shop.app.store.resume(pause.route, actor="ann", reason="")
    async with shop.running():
        await shop.bill(1000)

    assert (pause.cause, shop.total) == ("pruned_ids", 1111)


@pytest.mark.soak
async def test_a_resume_accepts_the_old_messages_also_for_later_workers(shop):
    async with shop.running():
        (pause,) = await until(shop.app.store.pauses)
        await shop.app.store.resume(pause.route, actor="ann", reason="")
        await until(lambda: shop.total == 122)
    await shop.create_group_again("0")
    async with shop.running():
        await shop.bill(1000)

    assert not await shop.app.store.pauses()


@pytest.mark.soak
async def test_a_new_consumer_gets_the_old_messages(shop):
    await shop.create_group_again("$")
    async with shop.running():
        await shop.bill(1000)
        async with shop.running(GROUPS[1]):
            await until(lambda: shop.total == 2222)

    assert not await shop.app.store.pauses()
