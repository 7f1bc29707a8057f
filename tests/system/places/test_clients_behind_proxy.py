"""Whatever a client raises when a proxy ends its connection, that is an outage."""

import asyncio
import gc
import re
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from datetime import timedelta
from functools import partial
from importlib import import_module
from itertools import count

import asyncpg
import psycopg
import psycopg2.pool
import psycopg_pool
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from postroom import Postroom, Settings, connections
from postroom.connections.failures.outages import network_failure, outage
from postroom.connections.failures.sqlstates import is_transient
from postroom.consumer import Consumer
from postroom.drivers import open_broker, open_store
from postroom.errors import BrokerUnavailable, OutcomeUnknown, StoreUnavailable
from postroom.lab.servers.kafka import any_server
from postroom.message import Message
from postroom.policies.retry import Backoff, RetryPolicy
from tests.stores.mysql.fixtures import script
from tests.support import mysql, postgresql
from tests.support.broker_urls import OPTIONS
from tests.support.closing_proxy import ENDINGS, ClosingProxy
from tests.support.waiting import until
from tests.system.matrix.brokers import Place, place
from tests.system.matrix.site import pairs

pytestmark = [
    pytest.mark.both_loops,
    pytest.mark.timeout(300),
    # Some clients leave the socket of a failed login to the garbage collector.
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.usefixtures("_collected"),
]

SOON = Backoff(initial=timedelta(milliseconds=10), maximum=timedelta(milliseconds=50))
PUBLISH_TIMEOUT = timedelta(seconds=2)
POOL_RETRIES = re.compile("psycopg(_async)?-native")
"""psycopg_pool logs the errors of a login, and its caller only times out."""
DATABASES = pairs("postgresql", "mysql", "mariadb")
BROKERS = pairs("rabbitmq", "nats", "redis", "kafka", "servicebus", "sqs")
ASYNC_CLIENTS = ("asyncpg", "psycopg_async", "asyncmy", "aiomysql")
CLIENTS = pairs(
    *(
        f"{database}-{client}-{pool}"
        for database, clients in {
            "postgresql": ("asyncpg", "psycopg", "psycopg_async", "psycopg2"),
            "mariadb": ("asyncmy", "aiomysql", "pymysql", "MySQLdb"),
        }.items()
        for client in clients
        for pool in ("native", "sqlalchemy")
    )
)


@pytest.fixture
def _collected():
    yield
    gc.collect()


@pytest.fixture
def database(case):
    """Return the URL of a new database with Postroom's tables."""
    ((kind, server),) = case[1].items()
    with (postgresql if kind == "postgresql" else mysql).database(server.url) as url:
        schema = open_store(url).schema()
        if kind == "postgresql":
            with psycopg.connect(url, autocommit=True) as connection:
                connection.execute(schema)
        else:
            script(url, schema)
        yield url


@pytest.fixture
def proxy(database):
    with ClosingProxy(database) as proxy:
        yield proxy


@contextmanager
def kafka_behind_proxy():
    """Start a server that advertises the proxy's port."""
    server = any_server()
    with ClosingProxy(f"kafka://127.0.0.1:{server.proxied_port}") as proxy:
        server.advertise(proxy.port)
        try:
            server.start()
            proxied = Place(f"{proxy.url}?partitions=1&session_timeout=6s", "orders")
            proxied.prepare()
            yield proxy, proxied
        finally:
            server.remove()


@pytest.fixture
def broker_behind_proxy(case, tmp_path):
    ((kind, server),) = case[1].items()
    if kind == "kafka":
        with kafka_behind_proxy() as proxied:
            yield proxied
        return
    with place(kind, server, tmp_path) as direct:
        endpoint = server.url.partition("endpoint=")[2] or direct.url
        with ClosingProxy(endpoint) as proxy:
            yield proxy, Place(direct.url.replace(endpoint, proxy.url), direct.topic)


@asynccontextmanager
async def transactions(case, url):
    """Yield a `begin` of the case's client, which has not connected yet."""
    database, client, pool_kind = case[0].split("-")
    async with AsyncExitStack() as stack:
        on_exit = stack.push_async_callback if client in ASYNC_CLIENTS else stack.callback
        if pool_kind == "sqlalchemy":
            create = create_async_engine if client in ASYNC_CLIENTS else sa.create_engine
            engine = create(url.replace(":", f"+{client.lower()}:", 1))
            on_exit(engine.dispose)
            yield engine.begin
        elif database == "mariadb":
            login = mysql.connect_arguments(url)
            if client == "aiomysql":
                login["db"] = login.pop("database")
            begin = connections.mysql_transactions(partial(import_module(client).connect, **login))
            stack.callback(begin.close)
            yield begin
        elif client == "asyncpg":
            pool = await asyncpg.create_pool(url, min_size=0)
            stack.callback(pool.terminate)
            yield connections.asyncpg_transactions(pool)
        elif client == "psycopg2":
            pool = psycopg2.pool.ThreadedConnectionPool(0, 20, url)
            on_exit(pool.closeall)
            yield connections.psycopg2_transactions(pool)
        else:
            is_async = client in ASYNC_CLIENTS
            create = psycopg_pool.AsyncConnectionPool if is_async else psycopg_pool.ConnectionPool
            pool = create(url, min_size=0, max_size=4, open=False, timeout=0.5, reconnect_timeout=0)
            on_exit(pool.close)
            yield connections.psycopg_transactions(pool)


def each_failed_login(proxy):
    """End a login in each way, after each reply; stop where the caller's work needs no more."""
    for proxy.ending in ENDINGS:
        # Whether the client sees the end before it has set up its socket is a race.
        for proxy.max_replies in [0] * 5:
            yield
        for proxy.max_replies in count(1):
            ended = proxy.ended
            yield
            if proxy.ended == ended:
                break
    proxy.max_replies = None


@asynccontextmanager
async def running(app, begin, *, is_async=False, topic="orders"):
    """Run a relay and a consumer; yield the handled keys. Their errors end the block."""
    handled, stop = set(), asyncio.Event()
    retry = RetryPolicy(max_attempts=1)
    consumer = Consumer("billing", begin=begin, store=app.store, probe=SOON, retry=retry)

    def handle(message, _context):
        handled.add(message.key)

    async def handle_async(message, context):
        handle(message, context)

    consumer.on("order", topic=topic)(handle_async if is_async else handle)
    async with app, asyncio.TaskGroup() as group:
        group.create_task(app.run_relay(stop))
        group.create_task(app.run_consumer(consumer, stop))
        yield handled
        stop.set()


async def assert_work_resumes(proxy, put, handled):
    """Send a message during each kind of outage, and after idle connections were dropped."""

    async def until_ended(connections):
        total = proxy.ended + connections
        await until(lambda: proxy.ended >= total)

    await put("first")
    await until(lambda: "first" in handled)
    for proxy.ending in ("close", "reset"):
        proxy.max_replies = 0
        await put(proxy.ending)
        await until_ended(8)
        proxy.max_replies = None
        await until(lambda: proxy.ending in handled)

        proxy.idle_timeout = 0.2
        await until_ended(1)
        await asyncio.sleep(2 * proxy.idle_timeout)
        proxy.idle_timeout = None
        await put(f"idle {proxy.ending}")
        await until(lambda: f"idle {proxy.ending}" in handled)


def order(key, topic="orders"):
    return Message(key=key, type="order", topic=topic, payload=b"{}")


@pytest.mark.soak
@pytest.mark.parametrize("case", DATABASES)
async def test_a_store_waits_out_each_failed_login(proxy):
    errors = []

    for _ in each_failed_login(proxy):
        store = open_store(proxy.url)
        try:
            await store.open()
        except StoreUnavailable as error:
            errors.append(error.__cause__)
        await store.close()

    assert errors
    assert [error for error in errors if not is_transient(error)] == []


@pytest.mark.soak
@pytest.mark.parametrize("ending", ENDINGS)
async def test_sql_server_is_unavailable_behind_a_proxy_that_closes(ending):
    with ClosingProxy("mssql://user:password@127.0.0.1:0/shop") as proxy:
        proxy.ending, proxy.max_replies = ending, 0

        with pytest.raises(StoreUnavailable) as caught:
            await open_store(proxy.url).open()

    assert is_transient(caught.value.__cause__)


@pytest.mark.soak_except(("asyncmy-native", "uvloop"))
@pytest.mark.parametrize("case", [case for case in CLIENTS if not POOL_RETRIES.search(case.id)])
async def test_each_failed_login_of_a_handler_is_an_outage(case, proxy):
    errors = []

    for _ in each_failed_login(proxy):
        async with transactions(case, proxy.url) as begin, AsyncExitStack() as stack:
            try:
                if case[0].split("-")[1] in ASYNC_CLIENTS:
                    await stack.enter_async_context(begin())
                else:
                    stack.enter_context(begin())
                await stack.aclose()
            except Exception as error:  # noqa: BLE001 - classified below
                errors.append(error)

    assert errors
    assert {
        repr(error) for error in errors if not (outage(error) or network_failure(error))
    } == set()


@pytest.mark.soak
@pytest.mark.parametrize("case", CLIENTS)
async def test_a_worker_outlasts_the_proxy_of_its_database(case, database, proxy):
    app = Postroom(Settings(store=proxy.url, broker="memory:", relay=OPTIONS), observers=())
    client = "psycopg" if database.startswith("postgresql") else "pymysql"
    engine = sa.create_engine(database.replace(":", f"+{client}:", 1), poolclass=sa.NullPool)
    is_async = case[0].split("-")[1] in ASYNC_CLIENTS

    async def put(key):
        with engine.begin() as connection:
            app.put(connection, order(key))

    async with (
        transactions(case, proxy.url) as begin,
        running(app, begin, is_async=is_async) as handled,
    ):
        await assert_work_resumes(proxy, put, handled)


@pytest.mark.soak
@pytest.mark.parametrize("case", pairs("rabbitmq", "nats", "redis", "servicebus"))
async def test_each_failed_login_to_a_broker_is_an_outage(broker_behind_proxy):
    proxy, proxied = broker_behind_proxy
    results = []

    for _ in each_failed_login(proxy):
        broker = open_broker(proxied.url)
        await broker.open()
        with suppress(BrokerUnavailable):
            results += await broker.publish([order("a", proxied.topic)], timeout=PUBLISH_TIMEOUT)
        await broker.close()

    assert any(results)
    assert all(isinstance(error, BrokerUnavailable | OutcomeUnknown | None) for error in results)


@pytest.mark.soak
@pytest.mark.parametrize("case", BROKERS)
async def test_a_worker_outlasts_the_proxy_of_its_broker(broker_behind_proxy):
    proxy, proxied = broker_behind_proxy
    app = Postroom(Settings(store="memory:", broker=proxied.url, relay=OPTIONS), observers=())

    async def put(key):
        async with app.store.begin() as transaction:
            await app.outbox.put(transaction, order(key, proxied.topic))

    async with running(app, app.store.begin, is_async=True, topic=proxied.topic) as handled:
        await assert_work_resumes(proxy, put, handled)
