"""Without partitions, one process reads a group of NATS or Redis, so keys keep their order."""

import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta
from uuid import uuid4

import pytest

from postroom import Backoff, Consumer, Message, RetryPolicy, events
from postroom.drivers import open_broker
from postroom.stores.memory import MemoryStore
from postroom.testing.conformance.broker_stage import receive
from tests.brokers.redis.fixtures import forget
from tests.support import nats
from tests.support.servers import nats_servers, needed, redis_servers
from tests.support.waiting import until

SERVERS = [*needed(nats_servers(), "NATS"), *needed(redis_servers()[:1], "Redis")]
ACCOUNTS, STEPS = 30, 6
RETRY = RetryPolicy(backoff=Backoff(initial=timedelta(milliseconds=50)))


class Bank:
    """The workers of one consumer, each with its own client of the broker."""

    def __init__(self, url, topic):
        self.url, self.topic = url, topic
        self.store = MemoryStore()
        self.steps = defaultdict(list)
        self.workers = set()
        self.fail_once = set()

    @asynccontextmanager
    async def client(self):
        broker = open_broker(self.url)
        await broker.open()
        try:
            yield broker
        finally:
            await broker.close()

    async def publish(self, steps):
        messages = [
            Message(
                id=f"{key}/{step}",
                type=self.topic,
                topic=self.topic,
                key=str(key),
                payload=b"%d" % step,
            )
            for key in range(ACCOUNTS)
            for step in steps
        ]
        async with self.client() as broker:
            await broker.apply_topology({"ledger": [self.topic]})
            assert not any(await broker.publish(messages, timeout=timedelta(seconds=30)))

    @asynccontextmanager
    async def worker(self, name, **options):
        seen, stop = [], asyncio.Event()
        consumer = Consumer(
            "ledger",
            begin=self.store.begin,
            store=self.store,
            retry=RETRY,
            prefetch=4,
            observers=[seen.append],
            **options,
        )

        @consumer.on(self.topic)
        async def book(message):
            await asyncio.sleep(0.001)
            if message.id in self.fail_once:
                self.fail_once.remove(message.id)
                raise RuntimeError("not yet")
            self.steps[message.key].append(int(message.payload))
            self.workers.add(name)

        async with self.client() as broker:
            running = asyncio.create_task(consumer.run(broker, stop))
            try:
                await until(lambda: any(isinstance(event, events.Subscribed) for event in seen))
                yield
            finally:
                stop.set()
                await running

    async def handled(self, count):
        await until(lambda: sum(map(len, self.steps.values())) >= count)

    def assert_in_order(self):
        assert self.steps == {str(key): [*range(STEPS)] for key in range(ACCOUNTS)}


@pytest.fixture(params=SERVERS)
async def bank(request):
    url = request.param.url
    if url.startswith("nats"):
        names = nats.sandbox(url)
        yield Bank(f"{url}?stream={names.stream}&declare=true&ack_wait=2s", names.topic)
        await names.remove()
    else:
        prefix = f"reader-{uuid4().hex[:8]}"
        yield Bank(f"{url}?prefix={prefix}&declare=true&lease=2s", "booked")
        forget(url, prefix)


async def test_two_workers_keep_the_order_through_a_retry_and_a_rolling_deploy(bank):
    bank.fail_once = {"3/0", "20/2"}

    async with AsyncExitStack() as first:
        await first.enter_async_context(bank.worker("first"))
        async with bank.worker("second"):
            await bank.publish(range(3))
            await bank.handled(ACCOUNTS)
            await first.aclose()
            async with bank.worker("third"), bank.client() as broker:
                await bank.publish(range(3, STEPS))
                await bank.handled(ACCOUNTS * STEPS)
                [queue] = await broker.queues()

    bank.assert_in_order()
    assert bank.workers >= {"first", "second"}  # any worker may run a stored retry
    assert queue.consumers == 2


async def test_what_a_killed_reader_without_a_lease_held_comes_first(bank):
    async with bank.worker("old"):  # it records the group, which the killed reader then uses
        pass
    await bank.publish(range(STEPS))
    async with bank.client() as killed:
        killed.set_ordered("ledger", ordered=False)
        async with killed.subscribe([bank.topic], group="ledger", prefetch=3) as deliveries:
            for _ in range(3):
                await receive(deliveries)
            for task in deliveries._tasks:
                task.cancel()

            async with bank.worker("new"):
                await bank.handled(ACCOUNTS * STEPS)

    bank.assert_in_order()


async def test_unordered_workers_read_at_once(bank):
    async with bank.worker("first", ordered=False), bank.worker("second", ordered=False):
        await bank.publish(range(STEPS))
        await bank.handled(ACCOUNTS * STEPS)

    assert bank.workers == {"first", "second"}
    assert [sorted(steps) for steps in bank.steps.values()] == [[*range(STEPS)]] * ACCOUNTS
