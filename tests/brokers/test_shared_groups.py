"""`doctor` sees that a service with another database has a consumer of the same name."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from uuid import uuid4

import pytest

from postroom import Consumer, Message, Postroom, Settings, Source, events
from postroom.errors import StoreError
from postroom.operations import Operations
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from tests.brokers.redis.fixtures import forget
from tests.support import kafka, nats, rabbitmq
from tests.support.servers import (
    kafka_servers,
    nats_servers,
    needed,
    rabbitmq_servers,
    redis_servers,
)
from tests.support.waiting import until

SERVERS = {
    "kafka": needed(kafka_servers(), "Kafka"),
    "rabbitmq": needed(rabbitmq_servers(), "RabbitMQ"),
    "redis": needed(redis_servers()[:1], "Redis"),
    "nats": needed(nats_servers(), "NATS"),
}
LAYOUTS = [
    "kafka partitions=2",
    "rabbitmq",
    "rabbitmq management",
    "rabbitmq partitions=4",
    "redis",
    "redis partitions=4",
    "redis single_active_consumer=false",
    "nats",
    "nats partitions=4",
]


@pytest.fixture(
    params=[
        pytest.param((layout, *server.values), id=layout, marks=server.marks)
        for layout in LAYOUTS
        for server in SERVERS[layout.split()[0]]
    ]
)
async def place(request):
    """The URL of a broker, and a topic."""
    layout, server = request.param
    kind, _, option = layout.partition(" ")
    if kind == "kafka":
        prefix = kafka.sandbox(server.url).prefix
        yield f"{server.url}?group_prefix={prefix}&{option}", f"{prefix}tickets"
    elif kind == "rabbitmq":
        with rabbitmq.sandbox(server.url) as vhost:
            without_api = f"{vhost.url.partition('?')[0]}?{option}"
            yield vhost.url if option == "management" else without_api, "tickets"
    elif kind == "nats":
        names = nats.sandbox(server.url)
        yield f"{server.url}?stream={names.stream}&subjects={names.topic}&{option}", names.topic
        await names.remove()
    else:
        prefix = f"shared-{uuid4().hex[:8]}"
        yield f"{server.url}?prefix={prefix}&{option}".rstrip("&"), "tickets"
        forget(server.url, prefix)


class Service:
    """A database with the consumer `desk`."""

    def __init__(self, url, topic="tickets", clock=None):
        self.settings, self.topic = Settings(broker=url), topic
        self.store = MemoryStore(clock=clock) if clock else MemoryStore()

    def consumer(self, **options):
        async def handle(_message, _context):
            pass

        consumer = Consumer("desk", begin=self.store.begin, store=self.store, **options)
        consumer.on(self.topic)(handle)
        return consumer

    @asynccontextmanager
    async def worker(self):
        seen, stop, known = [], asyncio.Event(), len(await self.store.workers())

        async def has_started():
            is_subscribed = any(isinstance(event, events.Subscribed) for event in seen)
            return is_subscribed and len(await self.store.workers()) > known

        async with Postroom(self.settings, store=self.store, observers=()) as app:
            if hasattr(app.broker, "apply_topology"):
                await app.broker.apply_topology({"desk": [self.topic]})
            running = asyncio.create_task(
                self.consumer(observers=[seen.append]).run(app.broker, stop)
            )
            try:
                await until(has_started)
                yield
            finally:
                stop.set()
                await running

    async def warnings(self, *consumers):
        async with Postroom(self.settings, store=self.store, observers=()) as app:
            report = await Operations(app).checks(*consumers, probe=True)
        return [each.problem for each in report.warnings if "one-consumer-name" in each.fix]


@pytest.fixture
def embedded(tmp_path):
    return f"sqlite:///{tmp_path}/broker.db"


@pytest.mark.soak
async def test_only_another_databases_workers_are_reported(place):
    (url, topic), sales, support = place, Service(*place), Service(*place)
    is_plain_redis = url.startswith("redis") and "single" not in url
    counts_standbys = "partitions" in url or "management" in url or is_plain_redis

    async def warnings_under_traffic():
        # Redis 7.0 lists only the consumers that have received something.
        async with Postroom(sales.settings, store=sales.store, observers=()) as app:
            ticket = Message(id=uuid4().hex, type=topic, topic=topic, payload=b"{}")
            await app.broker.publish([ticket], timeout=timedelta(seconds=30))
        return await support.warnings(support.consumer())

    async with sales.worker(), sales.worker():
        [before_its_start] = await until(warnings_under_traffic)
        assert "knows 0 workers" in before_its_start
        assert await sales.warnings(sales.consumer()) == await support.warnings() == []

        if counts_standbys:
            async with support.worker():
                [warning] = await until(warnings_under_traffic)
            assert "knows 1 worker;" in warning


@pytest.mark.parametrize(("state", "seconds"), [("running", 120), ("stopped", 10)])
async def test_a_worker_that_has_just_ended_explains_a_subscriber(embedded, state, seconds):
    clock = ManualClock()
    sales, support = Service(embedded), Service(embedded, clock=clock)
    async with sales.worker():
        [worker] = await sales.store.workers()
        await support.store.record_worker(replace(worker, state=state), forget=())

        clock.advance(timedelta(seconds=seconds))
        assert await support.warnings(support.consumer()) == []
        clock.advance(timedelta(minutes=5))
        assert await support.warnings(support.consumer())


async def test_a_running_consumer_need_not_be_given(embedded):
    sales, support = Service(embedded), Service(embedded)
    async with sales.worker(), support.worker():
        [warning] = await support.warnings()

    assert warning.startswith("it has 2 subscribers, but its database knows 1 worker;")


async def test_a_database_without_heartbeats_cannot_tell(embedded):
    async def refuse():
        raise StoreError("permission denied for table postroom_worker")

    sales, support = Service(embedded), Service(embedded)
    support.store.workers = refuse

    async with sales.worker():
        assert await support.warnings(support.consumer()) == []


async def test_another_teams_group_may_have_other_members(log):
    place = f"{log.url}?group_prefix={log.prefix}", f"{log.prefix}tickets"
    owner, support = Service(*place), Service(*place)
    source = Source(topics=[place[1]], group=f"{log.prefix}desk")

    async with owner.worker():
        assert await support.warnings(support.consumer(source=source)) == []
