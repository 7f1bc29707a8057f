"""The lifespan and its routes, in FastAPI, Starlette and Litestar."""

import asyncio
import sqlite3
import threading
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from datetime import timedelta
from urllib.parse import urlsplit

import httpx
import psycopg
import pytest
from fastapi import FastAPI
from litestar import Litestar, asgi
from litestar.testing import TestClient as LitestarClient
from starlette.applications import Starlette
from starlette.routing import Mount

from postroom import Consumer, Outboxes, Postroom, Settings, message
from postroom.codecs import encode
from postroom.connections import sqlite3_transactions
from postroom.errors import SchemaMismatch, SettingsError, StoreUnavailable
from postroom.integrations.asgi import Lifespan
from postroom.lab.servers.proxy import Proxy
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.sqlite import SqliteStore
from tests.support.asgi import TestClient
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until

PATHS = ("health", "ready", "live", "metrics")


@message("web.order-placed", key="order_id")
@dataclass
class OrderPlaced:
    """The message of these tests."""

    order_id: str


class Shop:
    """A Postroom on SQLite files, and a consumer that records what it handles."""

    def __init__(self, path, **settings):
        self.path = path
        self.postroom = Postroom(
            Settings(store=f"sqlite:///{path}", broker=f"sqlite:///{path}.broker", **settings)
        )
        self.begin = sqlite3_transactions(path)
        self.handled, self.handling, self.proceed = [], threading.Event(), threading.Event()
        self.proceed.set()
        self.billing = Consumer("billing", begin=self.begin, store=self.postroom.store)

        @self.billing.on(OrderPlaced)
        def bill(order, _context):
            self.handling.set()
            assert self.proceed.wait(60)
            self.handled.append(order.order_id)

    def put(self, order_id):
        with self.begin() as connection:
            self.postroom.sync_outbox.put(connection, OrderPlaced(order_id))

    def sql(self, sql):
        with closing(sqlite3.connect(self.path)) as connection:
            return connection.execute(sql).fetchall()


@pytest.fixture
def shop(simple):
    made = Shop(simple.store.path)
    yield made
    made.begin.close()


@pytest.fixture(params=needed(postgresql_servers()[:1], "PostgreSQL"))
async def postgresql(request):
    with database(request.param.url) as url:
        store = PostgresqlStore(url)
        await store.open()
        await store.migrate()
        await store.close()
        yield url


@pytest.fixture
def down(postgresql):
    """A proxy that refuses connections, and the database's URL through it."""
    parts = urlsplit(postgresql)
    with Proxy(parts.hostname, parts.port or 5432) as proxy:
        proxy.refuse()
        user = parts.netloc.rpartition("@")[0]
        yield proxy, parts._replace(netloc=f"{user}@127.0.0.1:{proxy.port}").geturl()


def on_fastapi(lifespan, **options):
    app = FastAPI(lifespan=lifespan)
    app.mount("/ops/postroom", lifespan.routes)
    return TestClient(app, **options)


def on_starlette(lifespan, **options):
    routes = [Mount("/ops", routes=[Mount("/postroom", lifespan.routes)])]
    return TestClient(Starlette(routes=routes, lifespan=lifespan), **options)


def on_litestar(lifespan, **options):
    routes = asgi("/ops/postroom", is_mount=True, copy_scope=True)(lifespan.routes)
    return LitestarClient(Litestar([routes], lifespan=[lifespan], logging_config=None), **options)


FRAMEWORKS = pytest.mark.parametrize("client_of", [on_fastapi, on_starlette, on_litestar])


def wait(holds):
    asyncio.run(until(lambda: asyncio.to_thread(holds)))


def get(client, path):
    return client.get(f"/ops/postroom/{path}")


@asynccontextmanager
async def serving(lifespan):
    """Run the lifespan; give a function that requests a path."""
    transport = httpx.ASGITransport(lifespan.routes)
    async with lifespan(), httpx.AsyncClient(transport=transport, base_url="http://shop") as client:
        yield client.get


async def until_status(request, path, status):
    async def answer():
        response = await request(path)
        return response.status_code == status and response.json()

    return await until(answer)


@FRAMEWORKS
def test_messages_are_handled_each_time_the_application_runs(shop, client_of):
    lifespan = Lifespan(shop.postroom, shop.billing, metrics=True)

    for order in ("1", "2"):
        with client_of(lifespan) as client:
            shop.put(order)
            wait(lambda: order in shop.handled)  # noqa: B023

            wait(lambda: [get(client, path).status_code for path in PATHS] == [200] * 4)
            assert "postroom_database_up 1" in get(client, "metrics").text
        assert shop.sql("select count(*) from postroom_relay") == [(0,)]

    assert shop.handled == ["1", "2"]


@FRAMEWORKS
def test_methods_and_paths(shop, client_of):
    with client_of(Lifespan(shop.postroom, relay=False)) as client:
        ready, head = get(client, "ready"), client.head("/ops/postroom/ready")
        posted = client.post("/ops/postroom/live")

        assert (ready.status_code, ready.headers["cache-control"]) == (200, "no-store")
        assert (head.status_code, head.content) == (200, b"")
        assert head.headers["content-length"] == str(len(ready.content))
        assert (posted.status_code, posted.headers["allow"]) == (405, "GET, HEAD")
        assert get(client, "live/?verbose=1").status_code == 200
        assert [get(client, path).status_code for path in ("", "x/live")] == [404, 404]


@FRAMEWORKS
def test_behind_a_proxy_with_a_root_path(shop, client_of):
    with client_of(Lifespan(shop.postroom, relay=False), root_path="/api") as client:
        assert client.get("/api/ops/postroom/live").status_code == 200


@FRAMEWORKS
def test_a_mount_answers_only_its_status(shop, client_of):
    shop.put("ann@example.com")
    mail = Consumer("mail", begin=shop.begin, store=shop.postroom.store, errors={OSError: "dead"})

    @mail.on(OrderPlaced)
    def send(order, _context):
        raise OSError(f"550 no such user: {order.order_id}")

    with client_of(Lifespan(shop.postroom, mail)):
        wait(lambda: shop.sql("select 1 from postroom_outbox where state = 'dead'"))
    with client_of(Lifespan(shop.postroom, mail)) as client:
        wait(lambda: get(client, "ready").is_success)

        assert get(client, "health").json() == {"status": "degraded"}
        assert get(client, "ready").json() == {"ready": True, "live": True}
        assert get(client, "live").json() == {"ready": True, "live": True}
        assert get(client, "metrics").status_code == 404


def test_a_root_path_that_is_not_in_the_path(shop):
    """As with `FastAPI(root_path="/api")`, behind a proxy that strips the prefix."""
    with on_fastapi(Lifespan(shop.postroom, relay=False), root_path="/api") as client:
        assert get(client, "live").status_code == 200


def test_consumers_with_their_own_stores_start_again_on_another_event_loop(shop):
    consumers = [
        Consumer(name, begin=shop.begin, store=SqliteStore(shop.path)) for name in ("one", "two")
    ]
    for consumer in consumers:
        consumer.on(OrderPlaced)(lambda _order, _context: None)
    lifespan = Lifespan(shop.postroom, *consumers, relay=False)

    for _ in range(2):
        with on_fastapi(lifespan) as client:
            assert get(client, "ready").status_code == 200


@pytest.mark.soak
def test_a_test_client_inside_another(shop):
    lifespan = Lifespan(shop.postroom, shop.billing, metrics=True)

    with on_fastapi(lifespan) as outer:
        with on_fastapi(lifespan) as inner:
            assert get(inner, "metrics").status_code == 200
        shop.put("1")
        wait(lambda: shop.handled)

        assert get(outer, "live").status_code == 200


def test_routes_without_the_lifespan_say_so(shop):
    response = get(on_fastapi(Lifespan(shop.postroom)), "live")

    assert response.status_code == 503
    assert "lifespan is not running" in response.text


def test_bad_arguments_are_refused(shop):
    with pytest.raises(SettingsError, match="two consumers"):
        Lifespan(shop.postroom, shop.billing, shop.billing)
    with pytest.raises(ValueError, match="consumers"):
        Lifespan(shop.postroom, [shop.billing])


async def test_missing_tables_stop_the_startup(tmp_path):
    lifespan = Lifespan(Postroom(Settings(store=f"sqlite:///{tmp_path}/new.db", broker="memory:")))
    before = asyncio.all_tasks()

    with pytest.raises(SchemaMismatch, match="postroom init"):
        async with lifespan():
            pass

    assert asyncio.all_tasks() == before


async def test_a_database_that_does_not_exist_stops_the_startup(postgresql):
    lifespan = Lifespan(Postroom(Settings(store=f"{postgresql}_typo", broker="memory:")))

    with pytest.raises(StoreUnavailable, match="does not exist"):
        async with lifespan():
            pass


@pytest.mark.parametrize("patient", [False, pytest.param(True, marks=pytest.mark.soak)])
async def test_a_database_that_is_down_at_startup_is_waited_for(down, patient, caplog):
    proxy, url = down
    postroom = Postroom(Settings(store=url, broker="memory:"), patient=patient)

    async with serving(Lifespan(postroom, metrics=True)) as request:
        assert [(await request(path)).status_code for path in PATHS] == [503, 503, 200, 200]
        assert "WARNING" in caplog.text
        assert f":{proxy.port}" in caplog.text
        proxy.restore()

        await until_status(request, "/ready", 200)
        assert "route default" in postroom.health.report().parts


@pytest.mark.parametrize("patient", [False, pytest.param(True, marks=pytest.mark.soak)])
async def test_a_consumers_database_that_is_down_stops_neither_others_nor_shutdown(
    simple, shop, down, patient
):
    _, url = down
    shipping = Consumer("shipping", begin=shop.begin, store=PostgresqlStore(url))
    shipping.on(OrderPlaced)(lambda _order, _context: None)
    postroom = Postroom(shop.postroom.settings, store=shop.postroom.store, patient=patient)
    before = asyncio.all_tasks()

    async with serving(Lifespan(postroom, shipping, shop.billing)) as request:
        await until(lambda: postroom.health.report().parts.get("consumer billing") == ())
        await asyncio.to_thread(shop.put, "1")
        await until(lambda: shop.handled)

        assert (await request("/ready")).status_code == 503

    assert asyncio.all_tasks() == before
    assert simple.keys() == ["1"]


async def test_a_relay_that_fails_is_logged_and_reported_at_once(shop, caplog):
    class BuggyStore(SqliteStore):
        async def settle(self, *_args, **_options):
            raise RuntimeError("a bug in the driver")

    postroom = Postroom(shop.postroom.settings, store=BuggyStore(shop.path), observers=())
    async with serving(Lifespan(postroom, shop.billing)) as request:
        await until_status(request, "/ready", 200)

        await asyncio.to_thread(shop.put, "1")
        report = await until_status(request, "/live", 503)

        assert report == {"ready": False, "live": False}
        await until(lambda: "relay has failed" in caplog.text)
        assert "a bug in the driver" in caplog.text
        assert (await request("/health")).status_code == 503


async def test_a_consumer_that_fails_is_reported_and_the_relay_goes_on(shop, caplog):
    broken = threading.Event()
    shipping = Consumer(
        "shipping",
        begin=lambda: "no transaction" if broken.is_set() else shop.begin(),
        store=shop.postroom.store,
    )
    shipping.on(OrderPlaced)(lambda _order, _context: None)

    async with serving(Lifespan(shop.postroom, shipping, shop.billing)) as request:
        await until_status(request, "/ready", 200)
        broken.set()
        await asyncio.to_thread(shop.put, "1")
        await until_status(request, "/live", 503)
        await until(lambda: "consumer shipping has failed" in caplog.text)
        await asyncio.to_thread(shop.put, "2")

        await until(lambda: shop.handled == ["1", "2"])


async def test_shutdown_waits_for_a_running_handler_even_if_the_application_fails(shop):
    shop.proceed.clear()

    async def application():
        async with Lifespan(shop.postroom, shop.billing)():
            await asyncio.to_thread(shop.put, "1")
            await until(shop.handling.is_set)
            asyncio.get_running_loop().call_soon(shop.proceed.set)
            raise LookupError

    with pytest.raises(LookupError):
        await application()

    assert shop.sql("select consumer from postroom_inbox") == [("billing",)]


async def test_grace_limits_the_shutdown(simple, caplog):
    postroom = Postroom(
        Settings(store=simple.store.url, broker="memory:", grace=timedelta(milliseconds=10))
    )
    engine, handling = simple.async_engine(), asyncio.Event()
    billing = Consumer("billing", begin=engine.begin, store=postroom.store)

    @billing.on(OrderPlaced)
    async def hang(_order, _context):
        handling.set()
        await asyncio.Event().wait()

    async with Lifespan(postroom, billing)():
        await postroom.broker.publish(
            [encode(OrderPlaced("1"), topic="web.order-placed")], timeout=timedelta(seconds=60)
        )
        await handling.wait()
    await engine.dispose()

    assert "grace" in caplog.text
    assert simple.query("select * from postroom_inbox") == []


@pytest.mark.soak_cases(("Outboxes", "lifespan"), ("Postroom", "running_relay"))
@pytest.mark.parametrize("kind", [Postroom, Outboxes])
@pytest.mark.parametrize("block", ["lifespan", "running_relay"])
async def test_a_relay_that_lives_for_one_request_sends_its_messages(postgresql, kind, block):
    settings = Settings(store=postgresql, broker="memory:")
    host, outbox = kind(settings), Postroom(settings).sync_outbox

    @asynccontextmanager
    async def running_relay():
        async with host, host.running_relay():
            yield

    request = Lifespan(host) if block == "lifespan" else running_relay
    with psycopg.connect(postgresql, autocommit=True) as connection:
        for count in (1, 2):
            async with request():
                with connection.transaction():
                    outbox.put(connection, OrderPlaced("7"))

            states = connection.execute("select state from postroom_outbox").fetchall()
            assert states == [("sent",)] * count


async def test_a_relay_that_cannot_send_stops_with_a_warning(simple, caplog):
    shop = Shop(simple.store.path, grace=timedelta(milliseconds=50))
    hour = timedelta(hours=1)

    async with shop.postroom as postroom:
        await postroom.store.lease("frozen", routes={"default": True}, lease=hour, renewal=hour)
        async with postroom.running_relay():
            shop.put("7")
    shop.begin.close()

    assert "stay in the outbox" in caplog.text
