"""Celery tasks on RabbitMQ and Redis, with outages, kills and a real worker."""

import asyncio
import json
import runpy
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from types import SimpleNamespace
from urllib.parse import urlsplit
from uuid import uuid4

import pytest
import redis
from celery import Celery
from confluent_kafka.admin import AdminClient, NewTopic
from kombu import Exchange, Queue
from kombu.common import Broadcast
from sqlalchemy import NullPool

from postroom import Postroom
from postroom.errors import RefusedForNow
from postroom.integrations.celery import CeleryOutbox
from postroom.lab.servers import redis as redis_server
from postroom.lab.servers.proxy import Proxy
from postroom.lab.servers.rabbitmq import RabbitmqServer, installed
from tests.support import rabbitmq
from tests.support.celery_calls import VALUES
from tests.support.celery_calls import send as send_and_drain
from tests.support.manual import environment, running, wait
from tests.support.servers import kafka_servers, missing, needed, rabbitmq_servers, redis_servers
from tests.support.waiting import until

pytestmark = pytest.mark.soak
RABBITMQ = needed(rabbitmq_servers()[:1], "RabbitMQ")
REDIS = needed(redis_servers()[:1], "Redis")
BROKERS = [*RABBITMQ, *REDIS]
SHOP = """
import itertools, json, os, signal
from celery import Celery
from sqlalchemy import NullPool, create_engine
from postroom import Postroom, RetryPolicy
from postroom.integrations.celery import CeleryOutbox

celery = Celery("shop", broker={direct!r}, set_as_current=False, fixups=[])
celery.conf.broker_transport_options = {options!r}
celery.conf.worker_enable_remote_control = False
if "WORKER" not in os.environ:
    celery.conf.broker_write_url = {proxied!r}
app = Postroom.from_engine(create_engine({database!r}, poolclass=NullPool), broker="memory:")
# With one attempt, an outage that counted would leave a dead letter.
tasks = CeleryOutbox(
    app, celery, socket_timeout="2s", lease="2s", starts=10, retry=RetryPolicy(max_attempts=1)
)
published = itertools.count(1)

@app.middleware
def die_after_a_publish(context):
    yield
    if str(next(published)) == os.environ.get("DIE_AT"):
        os.kill(os.getpid(), signal.SIGKILL)

@celery.task(name="ship", bind=True, shared=False)
def ship(self, value):
    with open("runs", "a") as runs:
        print(json.dumps([self.request.id, ascii(value)]), file=runs)
"""


@contextmanager
def shop_on(server_url, folder):
    with ExitStack() as stack:
        if server_url.startswith("amqp"):
            url, options = stack.enter_context(rabbitmq.sandbox(server_url)).url, {}
        else:
            url, options = server_url, {"global_keyprefix": (prefix := f"{uuid4().hex}:")}
            client = stack.enter_context(closing(redis.Redis.from_url(url)))
            stack.callback(lambda: [client.delete(key) for key in client.scan_iter(f"{prefix}*")])
        url, parts = url.partition("?")[0], urlsplit(url)
        proxy = stack.enter_context(Proxy(parts.hostname, parts.port or 5672))
        proxied = url.replace(parts.netloc.rpartition("@")[2], f"127.0.0.1:{proxy.port}")
        database = f"sqlite:///{folder}/shop.db"
        source = SHOP.format(direct=url, proxied=proxied, options=options, database=database)
        (folder / "shop.py").write_text(source)
        yield SimpleNamespace(**runpy.run_path(folder / "shop.py"), proxy=proxy)


@pytest.fixture
def shop(server, tmp_path):
    with shop_on(server.url, tmp_path) as shop:
        yield shop


def send(shop, value, **options):
    with shop.app.begin() as session:
        return shop.tasks.send(session, shop.ship.s(value), **options)


def take(shop, queue="celery"):
    with shop.celery.connection_for_read() as connection:
        bound = Queue(queue)(connection.default_channel)
        return [message.headers["id"] for message in iter(lambda: bound.get(no_ack=True), None)]


def problems(shop):
    return " ".join(shop.app.health.report().reasons)


@pytest.mark.parametrize("server", BROKERS)
def test_a_worker_gets_every_committed_task_through_outages_and_kills(shop, simple, tmp_path):
    runs, log, committed = tmp_path / "runs", tmp_path / "sender.log", {}
    runs.touch()

    def place(count):
        for _ in range(count):
            value = [len(committed), *VALUES]
            committed[send(shop, value)] = ascii(value)
            with suppress(KeyError), shop.app.begin() as session:
                shop.tasks.send(session.connection(), shop.ship.s("rolled back"))
                raise KeyError

    @contextmanager
    def sender(**variables):
        command = [sys.executable, "-m", "postroom", "--app", "shop:app", "run"]
        options = {"cwd": tmp_path, "env": environment() | variables, "stderr": subprocess.STDOUT}
        with log.open("w") as out, subprocess.Popen(command, stdout=out, **options) as process:
            try:
                yield process
            finally:
                process.kill()

    def ran():
        return [json.loads(line) for line in runs.read_text().split("\n")[:-1]]

    worker = ["celery", "-A", "shop:celery", "worker", "-P", "solo", "--without-gossip"]
    with running(tmp_path, *worker, "--without-mingle", variables={"WORKER": "1"}):
        send(shop, "expired", expires=0.001)
        for outage in (shop.proxy.refuse, shop.proxy.silence):
            place(50)
            with sender(DIE_AT="20") as process:
                assert process.wait(60) == -signal.SIGKILL
            with sender():
                wait(lambda: not simple.rows("state"))
                outage()
                place(50)
                wait(lambda: "broker is unavailable" in log.read_text())
            shop.proxy.restore()
        with sender():
            wait(lambda: not simple.rows("state"))
            committed[send(shop, "last", link=shop.ship.s().set(task_id="link"))] = "'last'"
            wait(lambda: "link" in dict(ran()))

    assert dict(ran()) == committed | {"link": "None"}
    assert len(ran()) > len(dict(ran()))  # the kills repeated some, with their ids


@pytest.mark.parametrize("outage", ["refuse", "silence"])
@pytest.mark.parametrize("connected", [False, True])
@pytest.mark.parametrize("server", BROKERS)
async def test_an_outage_shows_in_health_and_costs_no_attempt(shop, simple, outage, connected):
    async with shop.app, shop.app.running_consumer(shop.tasks.consumer):
        sent = [await asyncio.to_thread(send, shop, 1)] if connected else []
        await until(lambda: not simple.rows("state"))

        getattr(shop.proxy, outage)()
        sent.append(await asyncio.to_thread(send, shop, 2))
        await until(lambda: "Celery's broker is unavailable" in problems(shop))
        assert simple.rows("attempts") == [(0,)]
        shop.proxy.restore()
        await until(lambda: not simple.rows("state") and not problems(shop))

    assert take(shop) == sent


@pytest.mark.parametrize("server", RABBITMQ)
async def test_a_full_queue_delays_only_its_own_tasks(shop, simple):
    small = Queue("small", max_length=1, queue_arguments={"x-overflow": "reject-publish"})
    sent = {send(shop, number, queue=small) for number in range(2)}
    other = send(shop, 2)

    async with shop.app, shop.app.running_consumer(shop.tasks.consumer):
        await until(lambda: simple.rows("state, attempts") == [("waiting", 0)])
        assert take(shop) == [other]
        first = take(shop, "small")
        await until(lambda: not simple.rows("state"))

    assert {*first, *take(shop, "small")} == sent


async def settle(shop, simple):
    """Run the sender until only dead letters are left."""
    async with shop.app, shop.app.running_consumer(shop.tasks.consumer):
        await until(lambda: set(simple.rows("state")) <= {("dead",)})


@pytest.mark.parametrize("options", [{}, {"declare": []}])
@pytest.mark.parametrize("server", BROKERS)
async def test_an_unroutable_task_becomes_a_dead_letter(shop, simple, options):
    send(shop, 1, exchange="amq.direct", routing_key="nowhere", **options)

    await settle(shop, simple)

    assert "NO_ROUTE" in str(simple.rows("*"))


@pytest.mark.parametrize("kind", ["direct", "topic"])
@pytest.mark.parametrize("other_queue", [False, True])
@pytest.mark.parametrize("server", BROKERS)
async def test_a_task_arrives_after_the_broker_lost_its_queue(shop, simple, kind, other_queue):
    shop.celery.conf.task_send_sent_event = True  # which nothing receives
    queue = Queue("orders", Exchange("shop", kind), "eu")
    route = {"queue": queue, "exchange": "shop", "routing_key": "eu"}
    send(shop, 1, **route)
    await settle(shop, simple)
    with shop.celery.connection_for_read() as connection:
        queue(connection).declare()
        queue(connection).delete()
        if other_queue:
            Queue("audit", queue.exchange, "eu")(connection).declare()

    second = send(shop, 2, **route)
    await settle(shop, simple)

    assert take(shop, "orders") == [second]
    assert not simple.rows("state")


@pytest.mark.parametrize("server", BROKERS)
async def test_a_broadcast_needs_a_listener(shop, simple):
    queue = Broadcast("caches")
    shop.celery.conf.task_queues = [Queue("celery"), queue]
    arrived = []

    def receive():
        with suppress(TimeoutError):
            connection.drain_events(timeout=0.2)
        return arrived

    with shop.celery.connection_for_read() as connection:
        queue.exchange(connection).declare()
    send(shop, "optional", queue=queue, mandatory=False)
    send(shop, "unheard", queue=queue)
    await settle(shop, simple)
    assert simple.rows("state") == [("dead",)]
    assert "NO_ROUTE" in str(simple.rows("*"))

    with (
        shop.celery.connection_for_read() as connection,
        connection.Consumer(queue, on_message=arrived.append, no_ack=True),
    ):
        receive()  # on Redis, this subscribes
        heard = send(shop, "heard", queue="caches")
        await settle(shop, simple)
        await until(receive)

    assert [message.headers["id"] for message in arrived] == [heard]
    assert simple.rows("state") == [("dead",)]


@pytest.mark.parametrize("server", REDIS)
async def test_an_unsupported_exchange_stops_no_other_task(shop, simple):
    send(shop, 1, queue=Queue("orders", Exchange("shop", "headers")))
    other = send(shop, 2)

    await settle(shop, simple)

    assert "declare a direct or topic exchange" in str(simple.rows("*"))
    assert take(shop) == [other]


@pytest.mark.parametrize("server", RABBITMQ)
async def test_a_task_id_can_be_used_again(shop, simple):
    for number in range(2):
        assert send(shop, number, task_id="ship-42") == "ship-42"

    async with shop.app, shop.app.running_consumer(shop.tasks.consumer):
        await until(lambda: not simple.rows("state"))
        await asyncio.to_thread(send, shop, 2, task_id="ship-42")
        await until(lambda: not simple.rows("state"))

    assert take(shop) == ["ship-42"] * 3


@pytest.fixture
def own_rabbitmq():
    if (script := installed()) is None:
        missing("RabbitMQ")
    server = RabbitmqServer(script)
    try:
        server.start()
        yield server
    finally:
        server.remove()


async def test_a_rabbitmq_alarm_repeats_a_task_at_most_once(own_rabbitmq, simple, tmp_path):
    tries = []
    with shop_on(own_rabbitmq.url, tmp_path) as shop:

        @shop.app.middleware
        def count(_context):
            tries.append(None)
            yield

        own_rabbitmq.block_publishes()
        task_id = send(shop, 1)
        async with shop.app, shop.app.running_consumer(shop.tasks.consumer):
            await until(lambda: len(tries) > 4 and "Celery's broker" in problems(shop))
            await asyncio.to_thread(own_rabbitmq.unblock_publishes)
            await until(lambda: not simple.rows("state"))

        assert take(shop) in ([task_id], [task_id, task_id])


@pytest.mark.parametrize("server", needed(kafka_servers()[:1], "Kafka"))
def test_a_task_that_kafka_refuses_fails(server, simple):
    address, topic = urlsplit(server.url).netloc, uuid4().hex
    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic(topic, 1, config={"max.message.bytes": "5000"})])[topic].result()
    app = Postroom.from_engine(simple.engine(poolclass=NullPool), broker="memory:")

    with Celery(broker=f"confluentkafka://{address}", set_as_current=False, fixups=[]) as celery:
        tasks = CeleryOutbox(app, celery)
        send_and_drain(app, tasks, celery.signature("ship", ["x"]), queue=topic)
        with pytest.raises(RefusedForNow, match="too large"):
            send_and_drain(app, tasks, celery.signature("ship", ["x" * 9000]), queue=topic)


@pytest.fixture
def own_redis():
    if not (programs := redis_server.installed()):
        missing("Redis")
    server = redis_server.RedisServer(next(iter(programs.values())))
    server.start()
    yield server
    server.remove()


@pytest.mark.parametrize("kind", ["direct", "topic"])
async def test_a_task_arrives_after_redis_restarts_without_data(own_redis, simple, tmp_path, kind):
    queue = Queue("orders", Exchange("shop", kind), "eu")
    route = {"queue": queue, "exchange": "shop", "routing_key": "eu"}
    with shop_on(own_redis.url, tmp_path) as shop:
        send(shop, 1, **route)
        await settle(shop, simple)
        own_redis.kill()
        own_redis.start()

        second = send(shop, 2, **route)
        await settle(shop, simple)

        assert take(shop, "orders") == [second]
