"""The harness, with applications from each kind of engine and session factory."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest
from fastapi import FastAPI
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from postroom import Postroom, Route, Settings
from postroom.codecs import encode
from postroom.connections.captures import captures
from postroom.consumer import Result
from postroom.errors import SettingsError
from postroom.integrations.asgi import Lifespan
from postroom.stores.memory import MemoryStore
from postroom.testing import fixtures
from postroom.testing.delivering import deliver
from postroom.testing.handler_check import check_handler
from postroom.testing.harness import Harness
from tests.cli.conftest import postgresql  # noqa: F401
from tests.integrations.conftest import Changed, Order, OrderChanged, OrderPlaced, place, template  # noqa: F401
from tests.support.asgi import TestClient
from tests.support.engines import (
    engine,  # noqa: F401
    on_sqlite,
)

# ruff: noqa: F811
NO_BROKER = "amqp://127.0.0.1:1"


def put(app, *events, **options):
    with app.begin() as session:
        return app.put(session, *events, **options)


@pytest.mark.soak_except("psycopg-routes0", "psycopg2-routes1")
@pytest.mark.parametrize("routes", [[], [Route(consumers=("billing",), publish=True)]])
def test_committed_events_and_follow_ups_reach_the_handlers(place, engine, routes):
    sessions, seen = scoped_session(sessionmaker(engine)), []
    app = Postroom.from_engine(sessions, store=place.store, broker=NO_BROKER, routes=routes)
    app.consumer("audit").on(OrderChanged)(seen.append)

    @app.consumer("billing").on(OrderPlaced)
    def bill(order, context):
        sessions.add(Order(order.order_id))
        app.put(sessions, OrderChanged(order.order_id, 1))
        context.put(OrderChanged(order.order_id, 2))

    app.consumers[1].on(OrderChanged)(lambda _: None)
    put(app, OrderPlaced("earlier"))
    with Harness(app) as outbox:
        put(app, OrderPlaced("1"))
        with engine.connect() as connection, connection.begin() as transaction:
            app.put(connection, OrderPlaced("rolled back"))
            transaction.rollback()
        outbox.assert_put(OrderPlaced("1"))

        assert (outbox.drain(), outbox.drain()) == (5, 0)
        assert outbox.of(OrderChanged) == seen == [OrderChanged("1", 1), OrderChanged("1", 2)]
        assert outbox.broker.published == outbox.messages
        assert outbox.messages[1].headers["causation-id"] == outbox.messages[0].id

    assert (place.orders(), set(place.keys())) == (["1"], {"earlier"})
    assert ("postroom-test",) not in place.query("select consumer from postroom_inbox")
    assert app.broker.name == "amqp"


@on_sqlite
@pytest.mark.parametrize("failure", [Changed, ConnectionError])
def test_a_failure_is_raised_and_the_next_drain_retries(place, engine, failure):
    app, failures = Postroom.from_engine(engine), [failure("declined")]

    @app.consumer("billing").on(OrderPlaced)
    def bill(order, context):
        context.connection.add(Order(order.order_id))
        context.connection.flush()
        if failures:
            raise failures.pop()

    with Harness(app) as outbox:
        put(app, OrderPlaced("1"))
        with pytest.raises(failure, match="declined"):
            outbox.drain()
        assert place.orders() == []
        outbox.drain()
    assert place.orders() == ["1"]


@on_sqlite
def test_scheduled_messages_wait_and_can_be_cancelled(engine):
    app, seen, now = Postroom.from_engine(engine), [], datetime.now(UTC)

    @app.consumer("billing").on(OrderPlaced)
    def bill(order, context):
        seen.append(order.order_id)
        app.cancel(context.connection, timeout.id)

    with Harness(app) as outbox:
        put(app, OrderPlaced("3"), deliver_at=now + timedelta(hours=3))
        (timeout,) = put(app, OrderPlaced("2"), deliver_at=now + timedelta(hours=2))
        put(app, OrderPlaced("1"), deliver_at=now + timedelta(hours=1))
        assert outbox.drain() == 0
        outbox.drain(scheduled=True)
    assert seen == ["1", "3"]


@on_sqlite
async def test_async_handlers_run_on_the_loop_of_the_test(place):
    sessions = async_scoped_session(async_sessionmaker(place.async_engine()), asyncio.current_task)
    app, loop = Postroom.from_engine(sessions), asyncio.get_running_loop()

    @app.consumer("billing").on(OrderPlaced)
    async def bill(order):
        assert asyncio.get_running_loop() is loop
        sessions.add(Order(order.order_id))

    with Harness(app) as outbox:
        async with app, app.running_relay():
            async with app.begin() as session:
                app.put(session, OrderPlaced("1"))
            outbox.assert_put(OrderPlaced)
            await outbox.drain_async()
    assert place.orders() == ["1"]


def test_beside_a_test_client_with_and_without_its_lifespan(postgresql):
    app = Postroom.from_url(postgresql.replace(":", "+asyncpg:", 1), broker=NO_BROKER)
    api, loops = FastAPI(lifespan=Lifespan(app)), []

    @app.consumer("billing").on(OrderPlaced)
    async def bill(_order, context):
        await context.connection.execute(text("select 1"))
        loops.append(asyncio.get_running_loop())

    @api.post("/orders")
    async def place_order():
        loops.append(asyncio.get_running_loop())
        async with app.begin() as session:
            app.put(session, OrderPlaced("1"))

    with Harness(app) as outbox:
        with TestClient(api) as client:
            client.post("/orders")
            assert outbox.drain() == 1
            assert loops[0] is loops[1]
        TestClient(api).post("/orders")
        assert outbox.drain() == 1


@on_sqlite
def test_the_test_may_have_its_own_engine(place, engine):
    app = Postroom.from_engine(create_engine("postgresql+psycopg://127.0.0.1:1/shop"))
    app.consumer("billing").on(OrderPlaced)(lambda _, context: context.connection.add(Order("1")))

    with Harness(app, engine=engine), Harness(app) as outbox, Session(engine) as session:
        app.put(session, OrderPlaced("1"))
        session.commit()
        outbox.drain()

    assert (place.orders(), app.store.name) == (["1"], "postgresql")


@on_sqlite
def test_deliver_and_check_handler_use_the_engine_of_the_test(place, engine):
    app = Postroom.from_engine(create_engine("postgresql+psycopg://127.0.0.1:1/shop"))
    billing = app.consumer("billing")
    billing.on(OrderPlaced)(lambda order, context: context.connection.add(Order(order.order_id)))
    order = encode(OrderPlaced("1"))

    with Harness(app, engine=engine):
        results = asyncio.run(deliver(billing, order, order))
        check_handler(billing, OrderPlaced("2"))

    assert results == [Result.DONE, Result.DUPLICATE]
    assert sorted(place.orders()) == ["1", "2"]


def test_deliver_logs_why_it_returns_a_message(tmp_path, caplog):
    engine = create_engine(f"sqlite:///{tmp_path}/without_tables.db")
    billing = Postroom.from_engine(engine, broker=NO_BROKER).consumer("billing")
    billing.on(OrderPlaced)(lambda _: None)

    results = asyncio.run(deliver(billing, OrderPlaced("1")))
    engine.dispose()

    assert results == [Result.RETURNED]
    assert "no such table: postroom_inbox" in caplog.text


@pytest.mark.soak
def test_with_a_memory_store_and_an_endless_chain():
    app = Postroom(Settings(), store=MemoryStore())
    billing = app.consumer("billing", begin=app.store.begin)
    billing.on(OrderPlaced)(lambda order, context: context.put(order))

    with Harness(app) as outbox:
        with app.store.begin() as transaction:
            app.put(transaction, OrderPlaced("1"))
            with pytest.raises(AssertionError, match="not committed"):
                outbox.one(OrderPlaced)
        with pytest.raises(AssertionError, match="still put messages"):
            outbox.drain()
        outbox.clear()
        outbox.assert_nothing_put()


def test_a_test_without_the_fixture_writes_no_message(place, engine, monkeypatch):
    app = Postroom.from_engine(engine, store=place.store, broker=NO_BROKER)
    with ExitStack() as isolated:
        monkeypatch.setattr(fixtures, "_isolated", isolated)
        fixtures.app_fixture(app)
        put(app, OrderPlaced("1"))
        with Harness(app) as outbox:
            put(app, OrderPlaced("2"))
            outbox.assert_put(OrderPlaced("2"))

        assert (place.keys(), app.broker.name) == ([], "memory")


def test_the_fixture_is_refused_outside_pytest(monkeypatch):
    monkeypatch.delenv("PYTEST_VERSION")
    with pytest.raises(SettingsError, match="only in conftest"):
        fixtures.app_fixture(Postroom())


def test_the_fixture_prints_nothing_when_python_exits(tmp_path):
    (tmp_path / "shop.py").write_text(
        "from postroom import Postroom\n"
        "from postroom.testing.fixtures import app_fixture\n"
        "outbox = app_fixture(Postroom.from_url('sqlite:///shop.db'))\n"
        "def test_nothing_is_put(outbox):\n"
        "    assert outbox.drain() == 0\n"
    )
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "shop.py"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr) == (0, "")


def test_the_harnesses_of_two_applications_may_end_in_any_order(tmp_path):
    first, second = (
        Postroom.from_url(f"sqlite:///{tmp_path}/{name}.db", broker="memory:") for name in "ab"
    )

    with ExitStack() as first_test:
        first_test.enter_context(Harness(first))
        with Harness(second):
            first_test.close()
            assert set(captures) == {id(second.store)}

    assert not captures
