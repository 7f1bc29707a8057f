"""Waiting costs a message none of its deliveries, on every broker, and peers still take over."""

import asyncio
import json
import sqlite3
from collections.abc import Callable
from contextlib import asynccontextmanager, closing, contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from uuid import uuid4

import amqp
import kombu
import pytest
from azure.servicebus import ServiceBusMessage

from postroom import Codec, Consumer, RetryAfter, Source, events, message
from postroom.connections import sqlite3_transactions
from postroom.consumer.derived import introduce_consumer
from postroom.consumer.receiving.held import HeldDeliveries
from postroom.drivers import open_broker
from postroom.lab.servers import rabbitmq
from postroom.message import Message
from postroom.policies.retry import Backoff
from postroom.store import inbox_route
from postroom.stores.sqlite import SqliteStore
from tests.brokers.kafka.fixtures import make_topic, put
from tests.brokers.rabbitmq import fixtures as amqp_fixtures
from tests.brokers.redis.fixtures import ask
from tests.brokers.sqs.conftest import quick_retries, sqs
from tests.support import nats
from tests.support.servers import Server, needed
from tests.support.waiting import until

__all__ = ["quick_retries", "sqs"]

PAUSES = 50
DELIVERIES = 3
"""Every queue that can have a limit removes a message after this many deliveries."""
ORDERS = [{"id": f"o-{number}", "key": f"k-{number % 3}"} for number in range(12)]
QUICK = Backoff(initial=timedelta(milliseconds=5), factor=1, jitter=0)


@dataclass
class Queue:
    """A queue that another team has created."""

    open: Callable
    source: Source
    send: Callable
    """Sends orders as that team's producer does."""
    removed: Callable = lambda: 0
    """Counts the messages that the broker has dead-lettered."""
    is_ordered: bool = True
    has_broker_mode: bool = True


def bodies(orders):
    return [json.dumps(order).encode() for order in orders]


def opener(url, **options):
    async def open_():
        broker = open_broker(url, **options)
        await broker.open()
        return broker

    return open_


@contextmanager
def quorum_queue(url, arguments):
    name = f"orders-{uuid4().hex[:8]}"
    plain_url = url.partition("?")[0]
    with kombu.Connection(plain_url, transport_options={"confirm_publish": True}) as connection:
        channel = connection.channel()
        arguments = {"x-queue-type": "quorum", **arguments}
        channel.queue_declare(name, durable=True, auto_delete=False, arguments=arguments)

        async def send(orders):
            for body in bodies(orders):
                channel.basic_publish(amqp.Message(body), "", name)

        yield Queue(opener(url), Source(queue=name), send)
        channel.queue_delete(name)


@pytest.fixture
def on_rabbitmq(rabbit):
    with quorum_queue(rabbit.url, {"x-delivery-limit": DELIVERIES - 1}) as queue:
        yield queue


def sqs_queue(account, suffix):
    fifo = {"FifoQueue": "true", "ContentBasedDeduplication": "true"} if suffix else {}
    account.sqs.create_queue(QueueName=f"{account.prefix}failed{suffix}", Attributes=fifo)
    target = account.attributes(f"failed{suffix}")["QueueArn"]
    policy = json.dumps({"deadLetterTargetArn": target, "maxReceiveCount": DELIVERIES})
    name = f"{account.prefix}orders{suffix}"
    created = account.sqs.create_queue(QueueName=name, Attributes={**fifo, "RedrivePolicy": policy})

    async def send(orders):
        for order, body in zip(orders, bodies(orders), strict=True):
            group = {"MessageGroupId": order["key"]} if fifo else {}
            account.sqs.send_message(
                QueueUrl=created["QueueUrl"], MessageBody=body.decode(), **group
            )

    def removed():
        return int(account.attributes(f"failed{suffix}")["ApproximateNumberOfMessages"])

    source = Source(queue=name)
    return Queue(lambda: account.broker(queues=()), source, send, removed, is_ordered=bool(fifo))


@pytest.fixture
def on_sqs(sqs):
    return sqs_queue(sqs, "")


@pytest.fixture
def on_fifo(sqs):
    return sqs_queue(sqs, ".fifo")


@pytest.fixture
def on_servicebus(bus):
    bus.admin.create_queue(bus.topic, max_delivery_count=DELIVERIES)

    async def send(orders):
        async with (await bus.sdk()).get_queue_sender(bus.topic) as sender:
            await sender.send_messages([ServiceBusMessage(body) for body in bodies(orders)])

    def removed():
        return bus.admin.get_queue_runtime_properties(bus.topic).dead_letter_message_count

    def open_():
        return bus.broker(sessions=False, management=bus.management)

    return Queue(open_, Source(queue=bus.topic), send, removed, is_ordered=False)


@pytest.fixture
async def on_nats(jetstream):
    theirs = nats.sandbox(jetstream.url)
    await theirs.make()
    async with theirs.jetstream() as context:
        await context.add_consumer(theirs.stream, durable_name="old")

    async def send(orders):
        for body in bodies(orders):
            await theirs.put(body)

    source = Source(stream=theirs.stream, group="old", topics=[theirs.topic])
    open_ = opener(jetstream.url, stream=jetstream.stream)
    yield Queue(open_, source, send, has_broker_mode=False)
    await theirs.remove()


@pytest.fixture
def on_kafka(log):
    topic = make_topic(log.servers, f"{log.prefix}orders")

    async def send(orders):
        for order, body in zip(orders, bodies(orders), strict=True):
            put(log.servers, topic, body, key=order["key"].encode())

    return Queue(opener(log.url, group_prefix=log.prefix), Source(topics=[topic]), send)


@pytest.fixture
async def on_redis(one_redis_url, prefix):
    stream = f"{prefix}-orders"
    await ask(one_redis_url, "XGROUP", "CREATE", stream, "theirs", "$", "MKSTREAM")

    async def send(orders):
        for body in bodies(orders):
            await ask(one_redis_url, "XADD", stream, "*", "body", body)

    source = Source(stream=stream, payload_field="body")
    yield Queue(opener(one_redis_url, prefix=prefix), source, send, has_broker_mode=False)
    await ask(one_redis_url, "DEL", stream)


@pytest.fixture
def on_embedded(path):
    open_ = opener(f"sqlite:///{path}")

    async def send(orders):
        broker = await open_()
        sent = [
            Message(type="order", topic="order", key=order["key"], payload=body)
            for order, body in zip(orders, bodies(orders), strict=True)
        ]
        assert not any(await broker.publish(sent, timeout=timedelta(seconds=10)))
        await broker.close()

    return Queue(open_, Source(), send)


def field_of(name):
    return lambda delivery: json.loads(delivery.message.payload)[name]


@dataclass
class Worker:
    """One process of the consumer `billing`; `down` names what it cannot reach."""

    queue: Queue
    store: SqliteStore
    handled: list
    down: set = field(default_factory=set)
    seen: list = field(default_factory=list)
    on_event: Callable = lambda _event: None
    in_handler: Callable = lambda _order: None

    def count(self, kind):
        return sum(isinstance(event, kind) for event in self.seen)

    def consumer(self, **options):
        connect = sqlite3_transactions(self.store.path)

        def begin():
            if "database" in self.down:
                raise sqlite3.OperationalError("database is locked")
            return connect()

        def decode(received):
            if "registry" in self.down:
                raise ConnectionRefusedError
            return json.loads(received.payload)

        @message("order", codec=Codec(decode=decode, blocking=True))
        @dataclass
        class Order:
            id: str
            key: str

        def observe(event):
            if not getattr(event, "stored", False):
                self.seen.append(event)
                self.on_event(event)

        consumer = Consumer(
            "billing",
            begin=begin,
            store=self.store,
            source=self.queue.source,
            ids=field_of("id"),
            key_from=field_of("key"),
            type_from=lambda _delivery: "order",
            errors={TimeoutError: "pause"},
            observers=[observe],
            **{"probe": QUICK, **options},
        )

        @consumer.on(Order)
        def bill(order, _context):
            if "service" in self.down:
                raise TimeoutError
            self.in_handler(order)
            self.handled.append({"id": order.id, "key": order.key})

        return consumer

    @asynccontextmanager
    async def running(self, **options):
        consumer = self.consumer(**options)
        broker = await self.queue.open()
        stop = asyncio.Event()
        try:
            introduce_consumer(consumer, broker)
            if hasattr(broker, "apply_topology"):
                await broker.apply_topology({consumer.group: consumer.topics})
            async with asyncio.TaskGroup() as group:
                group.create_task(consumer.run(broker, stop))
                yield broker
                stop.set()
        finally:
            await broker.close()


@pytest.fixture
async def new_worker(tmp_path):
    store = SqliteStore(tmp_path / "billing.db")
    await store.open()
    await store.migrate()
    handled = []
    yield lambda queue, *down: Worker(queue, store, handled, set(down))
    await store.close()


async def require_all_handled(worker, orders=ORDERS):
    await until(lambda: len(worker.handled) >= len(orders))
    by = "key" if worker.queue.is_ordered else "id"
    in_order = sorted(orders, key=lambda order: order[by])
    assert sorted(worker.handled, key=lambda order: order[by]) == in_order
    assert worker.queue.removed() == 0
    assert worker.count(events.DeadLettered) == 0


def stored_rows(worker):
    with closing(sqlite3.connect(worker.store.path)) as connection:
        return connection.execute("select count(*) from postroom_outbox").fetchone()[0]


async def through_outages(worker, what, **options):
    """The dependency fails whenever the consumer tries a message, and a probe passes."""

    def toggle(event):
        if isinstance(event, events.ConsumerPaused):
            worker.down.clear()
        is_trying = isinstance(event, events.ConsumerResumed | events.Subscribed)
        if is_trying and worker.count(events.ConsumerResumed) < PAUSES:
            worker.down.add(what)

    worker.on_event = toggle
    await worker.queue.send(ORDERS)
    async with worker.running(**options):
        await require_all_handled(worker)
    assert worker.count(events.ConsumerPaused) >= PAUSES


async def through_operator_pauses(worker, pauses=PAUSES, seconds=0):
    route = inbox_route("billing")
    worker.down.add("service")
    await worker.queue.send(ORDERS)
    async with worker.running(lease=0.5, probe=Backoff(initial=timedelta(seconds=0.05), factor=1)):
        await until(lambda: worker.count(events.ConsumerPaused))
        for number in range(pauses):
            await worker.store.pause(route, actor="test", reason="")
            await until(lambda number=number: worker.count(events.OperatorPaused) > number)
            await asyncio.sleep(seconds)
            await worker.store.resume(route, actor="test", reason="")
            await until(lambda number=number: worker.count(events.OperatorResumed) > number)
            await asyncio.sleep(seconds)
        worker.down.clear()
        await require_all_handled(worker)


async def through_rate_limit(worker):
    orders = [{"id": f"o-{number:02}", "key": "k"} for number in range(PAUSES + 1)]
    await worker.queue.send(orders)
    async with worker.running(rate_limit="20/s"):
        await require_all_handled(worker, orders)


async def through_wider_windows(worker):
    """One key waits, and its messages fill the window three times before another key's arrives."""
    if not worker.queue.has_broker_mode:
        pytest.skip("only the mode `broker` widens its window, and it cannot read this source")
    slow = [{"id": f"o-{number:03}", "key": "slow"} for number in range(140)]
    orders = [*slow, {"id": "o-999", "key": "quick"}]

    def wait_for_quick(order):
        if order.key == "slow" and not worker.handled:
            raise RetryAfter("0.2s", count_attempt=False)

    worker.in_handler = wait_for_quick
    await worker.queue.send(orders)
    async with worker.running(mode="broker", concurrency=1, lease=1.5):
        await require_all_handled(worker, orders)


WAITS = {
    "service": lambda worker: through_outages(worker, "service"),
    "batch": lambda worker: through_outages(worker, "service", batch=5),
    "database": lambda worker: through_outages(worker, "database"),
    "storing": lambda worker: through_outages(worker, "database", mode="store-first"),
    "registry": lambda worker: through_outages(worker, "registry"),
    "operator": through_operator_pauses,
    "rate": through_rate_limit,
    "prefetch": through_wider_windows,
}
WAIT = pytest.mark.parametrize("wait", list(WAITS.values()), ids=list(WAITS))
DOWN = pytest.mark.parametrize("down", ["service", "database"])


class Conformance:
    """A subclass supplies the fixture `queue`."""

    @WAIT
    async def test_waiting_loses_nothing(self, queue, new_worker, wait):
        await wait(new_worker(queue))

    @DOWN
    async def test_a_peer_takes_over_from_a_worker_that_stays_paused(self, queue, new_worker, down):
        failing, healthy = new_worker(queue), new_worker(queue)
        options = {"lease": 1.5, "probe": Backoff(initial=timedelta(seconds=0.2), factor=1.5)}
        async with failing.running(**options):
            await until(lambda: failing.count(events.Subscribed))
            failing.down.add(down)
            await queue.send(ORDERS)
            await until(lambda: failing.count(events.ConsumerPaused))
            async with healthy.running(**options):
                await require_all_handled(healthy)

    async def test_long_operator_pauses_lose_nothing(self, queue, new_worker):
        await through_operator_pauses(new_worker(queue), pauses=DELIVERIES + 2, seconds=1)

    async def test_pauses_that_meet_a_new_subscription_lose_nothing(self, queue, new_worker):
        worker = new_worker(queue, "service")
        route = inbox_route("billing")
        open_broker_ = queue.open
        unsubscribes = []

        async def open_pausing():
            broker = await open_broker_()
            subscribe = broker.subscribe

            @asynccontextmanager
            async def subscribe_and_pause(*args, **options):
                async with subscribe(*args, **options) as deliveries:
                    if worker.down:
                        await pause()
                    try:
                        yield deliveries
                    finally:
                        unsubscribes.append("started")
                        await asyncio.sleep(0.01)
                        unsubscribes.append("not interrupted")

            broker.subscribe = subscribe_and_pause
            return broker

        async def pause():
            await worker.store.pause(route, actor="test", reason="")
            resumed = worker.count(events.OperatorResumed)
            await until(lambda: worker.count(events.OperatorPaused) > resumed or not worker.down)

        queue.open = open_pausing
        await queue.send(ORDERS)
        async with worker.running(lease=0.6):
            for number in range(DELIVERIES + 2):
                await until(lambda number=number: worker.count(events.OperatorPaused) > number)
                await asyncio.sleep(0.5)
                await worker.store.resume(route, actor="test", reason="")
                await until(lambda number=number: worker.count(events.OperatorResumed) > number)
                await asyncio.sleep(1.5)
                await pause()
            worker.down.clear()
            await worker.store.resume(route, actor="test", reason="")
            await require_all_handled(worker)

        assert unsubscribes.count("started") == unsubscribes.count("not interrupted")

    async def test_restarts_during_a_pause_lose_nothing(self, queue, new_worker):
        await queue.send(ORDERS)
        for _ in range(DELIVERIES + 1):
            worker = new_worker(queue, "service")
            async with worker.running():
                await until(
                    lambda worker=worker: (
                        worker.count(events.ConsumerPaused) > 30
                        or stored_rows(worker) == len(ORDERS)
                    )
                )
        worker = new_worker(queue)
        async with worker.running():
            await require_all_handled(worker)


SERVICE = ("test_waiting_loses_nothing", "service")


@pytest.mark.soak_except(
    SERVICE, "storing", "prefetch", "test_restarts_during_a_pause_lose_nothing"
)
class TestRabbitmq(Conformance):
    @pytest.fixture
    def queue(self, on_rabbitmq):
        return on_rabbitmq


@pytest.mark.soak_except(SERVICE)
class TestSqs(Conformance):
    @pytest.fixture
    def queue(self, on_sqs):
        return on_sqs


@pytest.mark.soak
class TestSqsFifo(Conformance):
    @pytest.fixture
    def queue(self, on_fifo):
        return on_fifo


@pytest.mark.soak
class TestServiceBus(Conformance):
    @pytest.fixture
    def queue(self, on_servicebus):
        return on_servicebus


@pytest.mark.soak
class TestNats(Conformance):
    @pytest.fixture
    def queue(self, on_nats):
        return on_nats


@pytest.mark.soak
class TestKafka(Conformance):
    @pytest.fixture
    def queue(self, on_kafka):
        return on_kafka


@pytest.mark.soak
class TestRedis(Conformance):
    @pytest.fixture
    def queue(self, on_redis):
        return on_redis


@pytest.mark.soak_except("batch", ("test_waiting_loses_nothing", "database"))
class TestEmbedded(Conformance):
    @pytest.fixture
    def queue(self, on_embedded):
        return on_embedded


def with_management(rabbit):
    return f"{rabbit.url}?{rabbit.server.partition('?')[2]}"


@contextmanager
def own_queue(url):
    """Yield Postroom's own queue, and its name."""
    exchange = f"shop-{uuid4().hex[:8]}"
    open_ = opener(url, exchange=exchange)

    async def send(orders):
        broker = await open_()
        await broker.apply_topology({"billing": ["order"]})
        sent = [Message(type="order", topic="order", payload=body) for body in bodies(orders)]
        assert not any(await broker.publish(sent, timeout=timedelta(seconds=10)))
        await broker.close()

    yield Queue(open_, Source(), send), f"{exchange}.billing"


@pytest.fixture
def endless_patience(monkeypatch):
    """Let a worker unsubscribe only at once, or after an hour."""
    create = HeldDeliveries.__init__

    def create_patient(held, *parts):
        create(held, *parts)
        held._patience = 3600

    monkeypatch.setattr(HeldDeliveries, "__init__", create_patient)


async def pause_while_waiting(worker, times, after_pause):
    """Pause a worker whose service is down, so that it holds all messages each time."""
    route = inbox_route("billing")
    worker.down.add("service")
    async with worker.running(mode="broker", lease=0.75):
        for number in range(times):
            pauses = worker.count(events.ConsumerPaused)
            await until(lambda pauses=pauses: worker.count(events.ConsumerPaused) > pauses + 1)
            await worker.store.pause(route, actor="test", reason="")
            await until(lambda number=number: worker.count(events.OperatorPaused) > number)
            await after_pause()
            await worker.store.resume(route, actor="test", reason="")
        worker.down.clear()
        await require_all_handled(worker)


def all_ready(rabbit, name):
    async def is_ready():
        return await amqp_fixtures.count(rabbit.url, name) == len(ORDERS)

    return lambda: until(is_ready)


@pytest.mark.usefixtures("endless_patience")
class TestOperatorPause:
    @pytest.mark.parametrize("pauses", [2, pytest.param(23, marks=pytest.mark.soak)])
    async def test_an_own_queue_gets_its_messages_back_at_once(self, rabbit, new_worker, pauses):
        with own_queue(with_management(rabbit)) as (queue, name):
            await queue.send(ORDERS)

            await pause_while_waiting(new_worker(queue), pauses, all_ready(rabbit, name))

    @pytest.mark.soak
    @pytest.mark.parametrize("arguments", [{"x-queue-type": "classic"}, {"x-delivery-limit": 20}])
    async def test_so_does_an_existing_queue_far_from_a_limit(self, rabbit, new_worker, arguments):
        url = rabbit.url if "x-queue-type" in arguments else with_management(rabbit)
        with quorum_queue(url, arguments) as queue:
            await queue.send(ORDERS)

            await pause_while_waiting(new_worker(queue), 3, all_ready(rabbit, queue.source.queue))

    @pytest.mark.soak
    @pytest.mark.parametrize("limit", [1, 3, 20])
    async def test_an_own_queue_with_an_unseen_policy_loses_nothing(
        self, rabbit, new_worker, limit
    ):
        with own_queue(rabbit.url) as (queue, name):
            await queue.send(ORDERS)
            amqp_fixtures.set_policy(rabbit, name, {"delivery-limit": limit})

            await pause_while_waiting(new_worker(queue), limit + 5, lambda: asyncio.sleep(0.2))


@pytest.mark.soak
async def test_a_standby_takes_over_after_a_deploy_under_an_unknown_limit(on_rabbitmq, new_worker):
    stopped, failing = new_worker(on_rabbitmq, "service"), new_worker(on_rabbitmq, "service")
    healthy = new_worker(on_rabbitmq)
    await on_rabbitmq.send(ORDERS)
    async with stopped.running(mode="broker"):
        await until(lambda: stopped.count(events.ConsumerPaused))

    async with failing.running(mode="broker", lease=1.5):
        await until(lambda: failing.count(events.ConsumerPaused))
        async with healthy.running(mode="broker", lease=1.5):
            await require_all_handled(healthy)


@pytest.mark.soak
async def test_the_last_delivery_in_broker_mode_becomes_a_dead_letter(rabbit, new_worker):
    with quorum_queue(with_management(rabbit), {"x-delivery-limit": 1}) as queue:
        await queue.send(ORDERS)
        for _ in range(2):
            worker = new_worker(queue, "service")
            async with worker.running(mode="broker"):
                await until(lambda worker=worker: worker.count(events.ConsumerPaused) > 3)
        warnings = [event.problem for event in worker.seen if isinstance(event, events.Warned)]
        worker = new_worker(queue)
        async with worker.running(mode="broker") as broker:
            letters = await broker.dead_letters("billing")
            await broker.replay_dead("billing")
            await require_all_handled(worker)

    assert any("may be near a delivery limit" in text for text in warnings)
    assert [letter.message.payload for letter in letters] == bodies(ORDERS)
    assert "delivery limit" in letters[0].reason


@pytest.fixture(params=needed([Server("own", "")] if rabbitmq.installed() else [], "RabbitMQ"))
def impatient_rabbitmq():
    server = rabbitmq.RabbitmqServer(rabbitmq.installed(), settings={"consumer_timeout": "2500"})
    server.start()
    try:
        server.control("eval", "application:set_env(rabbit, channel_tick_interval, 200).")
        yield server
    finally:
        server.remove()


@pytest.mark.soak
@pytest.mark.timeout(300)
async def test_a_pause_outlasts_several_consumer_timeouts(impatient_rabbitmq, new_worker):
    orders = [{"id": f"o-{number:02}", "key": f"k-{number}"} for number in range(60)]
    with quorum_queue(impatient_rabbitmq.url.partition("?")[0], {"x-delivery-limit": 1}) as queue:
        worker = new_worker(queue, "service")
        await queue.send(orders)
        async with worker.running(
            prefetch=8, probe=Backoff(initial=timedelta(seconds=0.2), factor=1)
        ):
            await until(lambda: worker.count(events.Subscribed) > DELIVERIES)
            worker.down.clear()
            await require_all_handled(worker, orders)
