"""The harness in tests that roll back their transaction."""

from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import insert, select
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from postroom import Postroom, Route
from postroom.errors import SettingsError
from postroom.integrations.flask import FlaskPostroom
from postroom.testing.harness import Harness
from tests.integrations.conftest import Changed, Order, OrderChanged, OrderPlaced, place, template  # noqa: F401
from tests.support.engines import (
    engine,  # noqa: F401
    on_sqlite,
)

# ruff: noqa: F811
ROUTES = [Route(name="local", types=("shop.order-changed",), consumers=("mail",)), Route()]
ORDERS = select(Order.id).order_by(Order.id)


@contextmanager
def rolled_back(app, engine):
    with Harness(app) as outbox, engine.connect() as connection:
        transaction = connection.begin()
        with outbox.joined(connection):
            yield outbox, connection
        transaction.rollback()


def leftovers(place):
    return [*place.orders(), *place.keys(), *place.query("select consumer from postroom_inbox")]


@pytest.mark.parametrize("scoped", [False, True])
def test_handlers_see_the_tests_rows_and_leave_nothing(place, engine, scoped):
    sessions, seen = sessionmaker(engine), []
    source = scoped_session(sessions) if scoped else sessions
    app = Postroom.from_engine(source, store=place.store, routes=ROUTES)

    @app.consumer("billing").on(OrderPlaced)
    def bill(order, context):
        context.connection.get(Order, order.order_id).change()
        context.put(OrderChanged(order.order_id, 1))

    @app.consumer("mail", broker=None).on(OrderChanged, transaction=False)
    def mail(change):
        with sessions.begin() as session:
            seen.append(session.get(Order, change.order_id).version)
            session.add(Order("mailed"))

    with rolled_back(app, engine) as (outbox, connection):
        with Session(connection, join_transaction_mode="create_savepoint") as session:
            session.add(Order("1"))
            app.put(session, OrderPlaced("1"))
            session.commit()
            app.put(session, OrderPlaced("rolled back"))
            session.rollback()
        assert outbox.of(OrderPlaced) == [OrderPlaced("1")]

        assert (outbox.drain(), outbox.drain(), seen) == (2, 0, [1])
        assert connection.scalars(ORDERS).all() == ["1", "mailed"]

    assert (leftovers(place), sessions.kw["bind"]) == ([], engine)


async def test_async_handlers_see_the_tests_rows_and_leave_nothing(place):
    engine, seen = place.async_engine(), []
    sessions = async_sessionmaker(engine)
    app = Postroom.from_engine(sessions, store=place.store, routes=ROUTES)

    @app.consumer("billing").on(OrderPlaced)
    async def bill(order, context):
        (await context.connection.get(Order, order.order_id)).change()
        await context.put(OrderChanged(order.order_id, 1))

    @app.consumer("audit", begin=engine.begin).on(OrderPlaced)
    async def audit(_order, context):
        await context.connection.execute(insert(Order).values(id="audit", state="", version=0))

    @app.consumer("mail", broker=None).on(OrderChanged, transaction=False)
    async def mail(change):
        async with sessions() as session:
            seen.append((await session.get(Order, change.order_id)).version)

    with Harness(app) as outbox:
        async with engine.connect() as connection:
            await connection.begin()
            with outbox.joined(connection):
                async with sessions() as session:
                    session.add(Order("1"))
                    app.put(session, OrderPlaced("1"))
                    await session.commit()
                    app.put(session, OrderPlaced("rolled back"))
                    await session.rollback()
                assert outbox.of(OrderPlaced) == [OrderPlaced("1")]
                with pytest.raises(SettingsError, match="await drain_async"):
                    outbox.drain()

                assert (await outbox.drain_async(), seen) == (3, [1])
                assert (await connection.scalars(ORDERS)).all() == ["1", "audit"]
                await app.put(connection, OrderPlaced("2"))
                assert outbox.of(OrderPlaced) == [OrderPlaced("1"), OrderPlaced("2")]
    await engine.dispose()

    assert leftovers(place) == []


@pytest.mark.parametrize("core", [False, True])
def test_a_failure_undoes_only_the_handlers_writes(place, engine, core):
    app, failures = Postroom.from_engine(engine, store=place.store, routes=ROUTES), [Changed()]
    consumer = app.consumer("mail", broker=None, begin=engine.begin if core else app.begin)

    @consumer.on(OrderChanged)
    def mail(_change, context):
        context.connection.execute(insert(Order).values(id="mailed", state="", version=0))
        if failures:
            raise failures.pop()

    with rolled_back(app, engine) as (outbox, connection):
        with app.begin() as session:
            session.add(Order("1"))
            app.put(session, OrderChanged("1", 1))
        with pytest.raises(Changed):
            outbox.drain()
        assert connection.scalars(ORDERS).all() == ["1"]

        assert outbox.drain() == 1
        assert connection.scalars(ORDERS).all() == ["1", "mailed"]

    assert leftovers(place) == []


def test_tasks(place, engine):
    app, seen = Postroom.from_engine(engine, store=place.store), []

    @app.task
    def change(context, order_id: str):
        context.connection.get(Order, order_id).change()
        mail.defer(context, order_id)

    @app.task(transaction=False)
    def mail(order_id: str):
        with app.begin() as session:
            seen.append(session.get(Order, order_id).version)

    with rolled_back(app, engine) as (outbox, _):
        with app.begin() as session:
            session.add(Order("1"))
            change.using(unique="1").defer(session, "1")
        with app.begin() as session:
            change.using(unique="1").defer(session, "1")

        assert (outbox.drain(), seen) == (2, [1])

    assert leftovers(place) == []


@on_sqlite
def test_scheduled_messages_and_clear(place, engine):
    app, seen = Postroom.from_engine(engine, store=place.store), []
    app.consumer("billing").on(OrderPlaced)(seen.append)
    later = datetime.now(UTC) + timedelta(hours=1)

    with rolled_back(app, engine) as (outbox, connection):
        app.put(connection, OrderPlaced("setup"))
        outbox.clear()
        _, cancelled = app.put(connection, OrderPlaced("1"), OrderPlaced("2"), deliver_at=later)
        app.cancel(connection, cancelled.id)

        assert (outbox.drain(), outbox.drain(scheduled=True)) == (0, 1)
        assert seen == [OrderPlaced("1")]


def test_flask_sqlalchemy(place, engine):
    class Database(SQLAlchemy):
        def _make_engine(self, *_):
            return engine

    flask, seen = Flask(__name__), []
    flask.config.update(
        SQLALCHEMY_DATABASE_URI="sqlite://", POSTROOM_STORE=place.store, POSTROOM_ROUTES=ROUTES
    )
    db = Database(flask)
    postroom = FlaskPostroom(db, flask)

    @postroom.consumer("billing").on(OrderPlaced)
    def bill(order):
        db.session.get(Order, order.order_id).change()
        postroom.put(db.session, OrderChanged(order.order_id, 1))

    @postroom.consumer("mail", broker=None).on(OrderChanged, transaction=False)
    def mail(change):
        seen.append(db.session.get(Order, change.order_id).version)
        db.session.add(Order("mailed"))
        db.session.commit()

    with flask.app_context(), rolled_back(postroom.for_app(), engine) as (outbox, connection):
        db.engines[None] = connection
        db.session.configure(join_transaction_mode="create_savepoint")
        db.session.add(Order("1"))
        postroom.put(db.session, OrderPlaced("1"))
        db.session.commit()
        outbox.assert_put(OrderPlaced("1"))

        assert (outbox.drain(), seen) == (2, [1])
        assert db.session.scalars(ORDERS).all() == ["1", "mailed"]
        db.session.remove()

    assert leftovers(place) == []


@on_sqlite
def test_joined_needs_a_connection_in_a_transaction(engine):
    with Harness(Postroom.from_engine(engine)) as outbox, engine.connect() as connection:
        for wrong in (engine, connection, Session(connection)):
            with pytest.raises(SettingsError, match="after connection"), outbox.joined(wrong):
                pass
