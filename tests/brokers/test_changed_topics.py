"""`doctor` and `reconcile` see the messages that keep the former topic of their type."""

import asyncio
import sys
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

import pytest

from postroom import Consumer, Message, Postroom, Relay, Route, Settings
from postroom.brokers.memory import MemoryBroker
from postroom.consumer.records import Recorder
from postroom.message import State
from postroom.operations import Operations
from postroom.policies.retry import RetryPolicy
from postroom.store import Query
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from tests.support import kafka, rabbitmq
from tests.support.servers import kafka_servers, needed, rabbitmq_servers
from tests.support.waiting import until

PAID = "shop.order-paid"
TOMORROW = datetime.now(UTC) + timedelta(days=1)


@pytest.fixture(autouse=True)
def _without_classes(monkeypatch):
    monkeypatch.setattr(sys.modules["postroom.message"], "_declared_types", {})


@pytest.fixture(params=[*needed(kafka_servers(), "Kafka"), *needed(rabbitmq_servers(), "RabbitMQ")])
def shop(request):
    if (url := request.param.url).startswith("kafka"):
        prefix = kafka.sandbox(url).prefix
        yield Shop(f"{url}?group_prefix={prefix}", prefix)
    else:
        with rabbitmq.sandbox(url) as vhost:
            yield Shop(vhost.url)


class Shop:
    """One database, which outlasts the deploys."""

    def __init__(self, url=None, prefix=""):
        self.url, self.old, self.new = url, f"{prefix}old", f"{prefix}new"
        self.clock = ManualClock(datetime.now(UTC))
        self.store, self.handled = MemoryStore(clock=self.clock), []

    def consumer(self, *topics, name="billing"):
        async def handle(message, _context):
            self.handled.append(message.payload)

        consumer = Consumer(name, begin=self.store.begin, store=self.store)
        for topic in topics or [None]:
            consumer.on(PAID, topic=topic)(handle)
        return consumer

    @asynccontextmanager
    async def deployed(self, topic, **options):
        settings = Settings(routes=(Route(topic=topic, **options),), broker=self.url or "memory:")
        broker = None if self.url else MemoryBroker()
        async with Postroom(settings, store=self.store, broker=broker, observers=()) as self.app:
            yield self.app

    def put(self, payload=b"{}", **options):
        with self.store.begin() as transaction:
            self.app.sync_outbox.put(transaction, Message(type=PAID, payload=payload, **options))

    async def send(self, *consumers, handled):
        """Apply the topology, publish what is due, and wait for that many effects in all."""
        app, stop = self.app, asyncio.Event()
        consumers = [consumer.within(app.routes) for consumer in consumers]
        await app.broker.apply_topology({each.group: each.topics for each in consumers})
        relay = Relay(self.store, app.broker, routes=app.routes, clock=self.clock)
        await relay.step()
        while await self.store.find(Query(states=[State.READY], route="default"), limit=1):
            await relay.step()
        await relay.leave()
        async with asyncio.TaskGroup() as group:
            for consumer in consumers:
                group.create_task(consumer.run(app.broker, stop))
            await until(lambda: len(self.handled) == handled)
            stop.set()

    def pass_two_days(self):
        self.clock.advance(timedelta(days=2))

    async def doctor(self, *consumers):
        report = await Operations(self.app).checks(*consumers)
        findings = [*report.findings, *report.warnings, *report.notes]
        return [finding for finding in findings if "#change-a-topic" in finding.fix]

    async def reconcile(self, *consumers):
        result = await Operations(self.app).reconcile(consumers=consumers)
        return result.missing

    async def record(self, *consumers):
        """Let the consumers' records show their topics."""
        for consumer in consumers:
            await Recorder(consumer.within(self.app.routes), self.app.broker).start(owns_group=True)
        self.clock.advance(timedelta(seconds=1))


async def test_doctor_warns_of_a_scheduled_message_and_its_advice_delivers_it(shop):
    async with shop.deployed(shop.old):
        shop.put(b"scheduled", deliver_at=TOMORROW)
        await shop.record(shop.consumer())
        assert await shop.doctor(shop.consumer()) == []

    async with shop.deployed(shop.new):
        shop.put(b"new")
        [warning] = await shop.doctor(shop.consumer())
        assert warning.severity == "warning"
        assert "billing would miss them" in warning.problem
        assert f'topic="{shop.old}" and topic="{shop.new}"' in warning.fix

        both = shop.consumer(shop.old, shop.new)
        assert await shop.doctor(both) == []
        shop.pass_two_days()
        await shop.send(both, handled=2)

        assert sorted(shop.handled) == [b"new", b"scheduled"]
        assert await shop.doctor(shop.consumer()) == []
        assert await shop.reconcile(shop.consumer()) == 0


async def test_a_message_that_was_sent_to_the_old_topic_is_missing_and_can_be_repaired(shop):
    async with shop.deployed(shop.old):
        shop.put(b"old")
        shop.put(b"scheduled", deliver_at=TOMORROW)
        await shop.send(shop.consumer(), handled=1)

    async with shop.deployed(shop.new):
        assert await shop.reconcile(shop.consumer()) == 0
        shop.pass_two_days()
        await shop.send(handled=1)
        await shop.app.broker.apply_topology({"billing": [shop.new]})

        report = await Operations(shop.app).reconcile(
            consumers=[shop.consumer()], include_in_flight=True
        )
        assert report.missing == 1, report
        await Operations(shop.app).repair(report).apply(actor="ann")
        await shop.send(shop.consumer(), handled=2)

    assert shop.handled == [b"old", b"scheduled"]


async def test_a_dead_message_counts_and_each_consumer_needs_the_old_topic():
    shop = Shop()
    async with shop.deployed("old", retry=RetryPolicy(max_attempts=1)) as app:
        shop.put()
        await shop.record(shop.consumer(), shop.consumer(name="mail"))
        refusing = MemoryBroker(max_message_bytes=1)
        await refusing.open()
        await Relay(shop.store, refusing, routes=app.routes).step()
        assert await shop.store.find(Query(states=[State.DEAD]), limit=1)

    async with shop.deployed("new"):
        [warning] = await shop.doctor(shop.consumer("old", "new"), shop.consumer(name="mail"))

    assert "so mail would miss them" in warning.problem


@pytest.mark.parametrize(
    ("put_topics", "consumer_topics"),
    [
        (["eu", "us"], ["eu"]),
        (["eu", "us"], []),
        (["urgent", ""], ["urgent", None]),
        (["", "urgent"], [None]),
    ],
    ids=["only chosen topics", "no consumer", "its own consumer", "beside the usual topic"],
)
async def test_topics_that_put_has_chosen_are_not_reported(put_topics, consumer_topics):
    shop = Shop()
    consumers = [shop.consumer(topic, name=topic or "billing") for topic in consumer_topics]
    async with shop.deployed("orders", allow_no_subscribers=True) as app:
        await shop.record(*consumers)
        for topic in put_topics:
            shop.put(topic=topic)

        assert await shop.doctor(*consumers) == []
        assert (await Relay(shop.store, app.broker, routes=app.routes).step()).sent == 2
        assert not consumers or await shop.reconcile(*consumers) == 0
