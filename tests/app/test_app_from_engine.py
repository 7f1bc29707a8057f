"""What an application derives from an engine or a URL."""

import asyncio
import os
import ssl
import subprocess
import sys
from dataclasses import fields
from datetime import timedelta

import pytest
from pydantic import AmqpDsn, PostgresDsn, SecretStr
from sqlalchemy import create_engine, event
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import sessionmaker

from postroom import Backoff, Consumer, ParkGaps, Postroom, RelayOptions, Settings
from postroom.consumer.options import ConsumerArguments
from postroom.drivers import open_store
from postroom.errors import SettingsError
from postroom.integrations.asgi import Lifespan
from postroom.operations import Lists, Monitor, Operations
from postroom.settings import Retention
from tests.cli.conftest import empty_shop, postgresql  # noqa: F401

pytestmark = pytest.mark.usefixtures("empty_shop")
SERVER = "://shop:p%40ss@127.0.0.1:1/shop"


@pytest.mark.parametrize(
    ("driver", "arguments", "query"),
    [
        ("postgresql+psycopg", {}, ""),
        ("postgresql+psycopg", {"sslmode": "require", "row_factory": dict}, "?sslmode=require"),
        ("postgresql+psycopg2", {"options": "-csearch_path=a"}, "?options=-csearch_path%3Da"),
        ("postgresql+asyncpg", {"server_settings": {"search_path": "a"}}, "?search_path=a"),
        ("postgresql+asyncpg", {"ssl": True}, "?ssl=verify-full&sslrootcert=system"),
        ("mysql+asyncmy", {}, ""),
        ("mysql+pymysql", {"ssl": {"ca": "ca"}}, "?ssl=true&ssl_ca=ca&ssl_check_hostname=true"),
        ("mssql+pymssql", {}, ""),
    ],
)
def test_the_store_gets_the_url_and_connect_args(driver, arguments, query):
    create = create_async_engine if "async" in driver else create_engine

    app = Postroom.from_engine(create(driver + SERVER, connect_args=arguments))

    assert app.settings.store == driver.partition("+")[0] + SERVER + query


def test_what_a_url_cannot_express_needs_a_store():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    engines = [
        create_async_engine("postgresql+asyncpg" + SERVER, connect_args={"ssl": context}),
        create_engine("postgresql+psycopg://", creator=lambda: None),
        create_engine("postgresql+psycopg" + SERVER),
    ]
    event.listen(engines[-1], "do_connect", lambda *_: None)
    for engine in engines:
        with pytest.raises(SettingsError, match=r"cannot copy .* store=URL"):
            Postroom.from_engine(engine)
        assert Postroom.from_engine(engine, store="postgresql" + SERVER).store.name == "postgresql"


@pytest.mark.parametrize(
    ("create", "error"),
    [
        (lambda: Postroom.from_engine("sqlite:///a.db"), "from_url"),
        (lambda: Postroom.from_engine(sessionmaker()), "without an engine"),
        (lambda: Postroom.from_url("sqlite://"), "in-memory"),
        (lambda: Postroom.from_url("postgresql://shop:secret"), "takes a SQLAlchemy URL"),
        (lambda: Postroom.from_url("amqp://shop:secret@host"), "takes a SQLAlchemy URL"),
        (lambda: Postroom.from_url("sqlite:///a.db", broker=None), "broker is None"),
        (lambda: Postroom.from_url("sqlite:///a.db", brocker="memory:"), "did you mean"),
        (lambda: Postroom.from_url("sqlite:///a.db", grace="soon"), "grace: 'soon' is not"),
        (lambda: Postroom(Settings()).consumer("billing"), "give each consumer a `begin`"),
    ],
)
def test_a_mistake_is_explained(create, error):
    with pytest.raises(SettingsError, match=error) as raised:
        create()
    assert "secret" not in str(raised.value)


def test_arguments_override_the_settings(monkeypatch, tmp_path, caplog):
    monkeypatch.setenv("POSTROOM_BROKER", "memory:")
    monkeypatch.setenv("POSTROOM_STORE", "sqlite:///other.db")
    app = Postroom.from_url("sqlite:///shop.db?prefix=mail_")

    assert app.settings.store == f"sqlite:///{tmp_path}/shop.db?prefix=mail_"
    assert app.broker.name == "memory"
    assert "POSTROOM_STORE is ignored" in caplog.text
    assert os.listdir(tmp_path) == []  # noqa: PTH208
    assert Postroom.from_url("sqlite:///shop.db", broker=app.broker).broker is app.broker
    monkeypatch.delenv("POSTROOM_BROKER")
    for wrap in (AmqpDsn, SecretStr):
        app = Postroom.from_url(PostgresDsn("postgres" + SERVER), broker=wrap("amqp" + SERVER))
        assert (app.settings.store, app.settings.broker) == ("postgresql" + SERVER, "amqp" + SERVER)


def test_a_broker_argument_may_not_contradict_the_environment(monkeypatch):
    monkeypatch.setenv("POSTROOM_BROKER", "amqp://shop:secret@production/")

    with pytest.raises(SettingsError, match=r"POSTROOM_BROKER names .* leave out") as raised:
        Postroom.from_url("sqlite:///shop.db", broker="amqp://localhost/")

    assert "secret" not in str(raised.value)
    for agreeing in ("amqp://other:login@production?heartbeat=5", "memory:"):
        assert Postroom.from_url("sqlite:///shop.db", broker=agreeing).settings.broker == agreeing


def test_a_consumer_takes_every_option_and_a_unique_name():
    app = Postroom.from_url("sqlite:///shop.db")
    billing = app.consumer("billing", timeout="30s", lease=2.5, retention="30d")

    assert (billing.timeout.seconds, billing.lease.total_seconds(), billing.retention.days) == (
        30,
        2.5,
        30,
    )
    assert {field.name for field in fields(Consumer)} - {"name", "tenant"} == set(
        ConsumerArguments.__annotations__
    )
    with pytest.raises(SettingsError, match="two consumers are called"):
        app.consumer("billing")
    assert list(app.consumers) == [billing]


def test_durations_may_be_seconds_or_text():
    minute = timedelta(minutes=1)
    assert Backoff(maximum="1m").maximum == ParkGaps(patience=60).patience == minute
    assert RelayOptions(lease="60s").lease == Retention(sent="1m").sent == minute
    with pytest.raises(ValueError, match='such as "30d"'):
        Retention(inbox=30)
    for wrong in (float("nan"), float("inf"), True, "30", -1):
        with pytest.raises(ValueError, match="patience"):
            ParkGaps(patience=wrong)


FORKING = """
import asyncio, os, sys
from sqlalchemy import create_engine, text
from postroom import Message, Postroom

engine = create_engine(sys.argv[1].replace("postgresql:", "postgresql+psycopg:"))
app = Postroom.from_engine(engine, broker="memory:")

async def migrate():
    async with app:
        await app.store.migrate()

def put():
    with app.begin() as session:
        app.put(session, Message(type="shop.order-placed", payload=b"{}"))
        query = text("select pg_backend_pid(), count(*) from postroom_outbox")
        print(*session.execute(query).one())

asyncio.run(migrate())
put()
if not os.fork():
    put()
    asyncio.run(migrate())
    sys.exit()
assert os.wait()[1] == 0
put()
"""


@pytest.mark.soak
@pytest.mark.slow
def test_a_forked_child_uses_its_own_connections(postgresql):  # noqa: F811
    printed = subprocess.check_output([sys.executable, "-uc", FORKING, postgresql], text=True)

    backends, counts = zip(*map(str.split, printed.splitlines()), strict=True)
    assert backends[0] == backends[2] != backends[1]
    assert counts == ("0", "1", "2")


async def test_operator_views_know_consumers_that_are_added_later():
    app = Postroom.from_url("sqlite:///shop.db", broker="memory:")
    monitor, lists = Monitor(app), Lists(app)
    store = open_store("sqlite:///missing/billing.db")
    app.consumer("billing", store=store).on("shop.order-placed")(print)

    async with app:
        await app.store.migrate()
        assert "billing" in str((await monitor.health()).reasons)
        assert "billing" in str((await Operations(app).status()).problems)
        assert "billing" in str((await Operations(app).checks()).findings)
        assert "billing" in str((await lists.audit()).warnings)


async def test_the_lifespan_runs_consumers_that_are_added_later():
    app, handled = (
        Postroom.from_url("sqlite+aiosqlite:///shop.db", broker="memory:"),
        asyncio.Queue(),
    )
    lifespan = Lifespan(app)
    app.consumer("billing").on("shop.order-placed")(handled.put)
    async with app:
        await app.store.migrate()

    async with lifespan():
        async with app.begin() as session:
            app.put(session, {}, type="shop.order-placed", key="42")
        assert (await handled.get()).key == "42"
