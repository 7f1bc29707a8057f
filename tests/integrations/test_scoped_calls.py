"""A handler without a transaction leaves nothing in a scoped session for the next message."""

import asyncio

import pytest
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker
from sqlalchemy.orm import scoped_session, sessionmaker

from postroom import Consumer, Postroom, Route, events
from postroom.connections.handlers.tracked_threads import TrackingExecutor
from tests.integrations.conftest import Changed, Order, OrderPlaced
from tests.support.engines import (
    engine,  # noqa: F401
    on_sqlite,
)
from tests.support.waiting import until

# ruff: noqa: F811
INSERT = text("/* tag */ insert into orders values (:id, 'placed', 0)")


def application(place, sessions):
    routes = [Route(consumers=("mail",))]
    return Postroom.from_engine(
        sessions, store=place.store, broker="memory:", routes=routes, observers=()
    )


@pytest.fixture
def sessions(engine):
    return scoped_session(sessionmaker(engine))


@pytest.fixture
def app(place, sessions):
    return application(place, sessions)


async def handle(app, engine, handler, names, *, concurrency=1, added=True):
    """Call the handler once for each order, and return the errors."""
    ended = []

    def observe(event):
        if isinstance(event, events.DeadLettered | events.Committed):
            ended.append(event)

    consumer = Consumer(
        "mail",
        begin=(lambda: app.begin()) if added else app.begin,  # noqa: PLW0108 - the user's own
        store=app.store,
        broker=None,
        concurrency=concurrency,
        errors={Exception: "dead"},
        observers=[observe],
    )
    consumer.on(OrderPlaced, transaction=False)(handler)
    if added:
        app.add_consumer(consumer)
    with engine.begin() as connection:
        app.put(connection, *map(OrderPlaced, names))
    async with app, app.running_consumer(consumer):
        await until(lambda: len(ended) == len(names), within=20)
    return [event.error for event in ended if isinstance(event, events.DeadLettered)]


@pytest.mark.soak_except("sqlite")
@pytest.mark.parametrize("kind", ["sync", "run_sync", "loop", "not_added"])
async def test_the_next_message_does_not_commit_a_failed_write(place, engine, sessions, app, kind):
    names = ["failed", "good"]

    def save(_order):
        sessions.add(Order(names.pop(0)))
        if names:
            raise Changed
        sessions.commit()

    async def in_thread(order, context):
        await context.run_sync(save, order)

    async def on_loop(order):
        save(order)

    handler = {"run_sync": in_thread, "loop": on_loop}.get(kind, save)
    await handle(app, engine, handler, "ab", added=kind != "not_added")

    assert place.orders() == ["good"]


@on_sqlite
@pytest.mark.parametrize("is_registered", [True, False])
async def test_an_uncommitted_write_in_the_workers_executor_fails(
    place, engine, sessions, is_registered
):
    app = application(place, sessions if is_registered else engine)
    names = ["forgotten", "good"]

    def save():
        sessions.add(Order(names.pop(0)))
        if not names:
            sessions.commit()

    async def call(_order):
        await asyncio.get_running_loop().run_in_executor(executor, save)

    with TrackingExecutor(max_workers=1) as executor:
        (error,) = await handle(app, engine, call, "ab")

    assert "uncommitted changes" in error
    assert place.orders() == ["good"]


@on_sqlite
async def test_concurrent_calls_share_no_session(place, engine, sessions, app):
    both_added, outside = asyncio.Barrier(2), sessions()

    async def save(order):
        sessions.add(Order(order.order_id))
        await both_added.wait()
        if order.order_id == "a":
            raise Changed
        await asyncio.sleep(0.01)
        sessions.commit()

    await handle(app, engine, save, "ab", concurrency=2)

    assert place.orders() == ["b"]
    assert sessions() is outside


@pytest.mark.soak_except("sqlite")
@pytest.mark.parametrize("scopefunc", [asyncio.current_task, int], ids=["task", "constant"])
async def test_an_async_session_ends_with_its_call(place, engine, scopefunc):
    sessions = async_scoped_session(async_sessionmaker(place.async_engine()), scopefunc)
    names, used = ["failed", "good"], []

    async def save(_order):
        used.append(sessions())
        await sessions.execute(INSERT, {"id": names.pop(0)})
        if names:
            raise Changed
        await sessions.commit()

    await handle(application(place, sessions), engine, save, "ab")

    assert place.orders() == ["good"]
    assert not any(session.in_transaction() for session in used)


@pytest.mark.soak_except("sqlite")
async def test_uncommitted_work_fails_the_attempt(place, engine, sessions, app):
    work = {
        "add": lambda: sessions.add(Order("1")),
        "sql": lambda: sessions.execute(INSERT, {"id": "1"}),
        "put": lambda: app.put(sessions, OrderPlaced("1")),
        "read": lambda: sessions.get(Order, "1", with_for_update=True),
    }

    def forget_commit(order):
        work[order.order_id]()

    errors = await handle(app, engine, forget_commit, work)

    assert ["uncommitted changes" in error for error in errors] == [True] * 3
    assert place.orders() == []


@on_sqlite
async def test_objects_stay_usable_between_threads_without_a_connection(
    place, engine, sessions, app
):
    async def change(_order, context):
        await context.run_sync(sessions.add, Order("1"))
        await context.run_sync(sessions.commit)
        order = await context.run_sync(sessions.get, Order, "1")
        assert order.state == "placed"
        assert engine.pool.checkedout() == 0
        order.state = "mailed"
        await context.run_sync(sessions.commit)

    assert await handle(app, engine, change, "a") == []
    assert place.query("select state from orders") == [("mailed",)]


@on_sqlite
async def test_a_scoped_session_that_the_application_did_not_name(place, engine, sessions):
    names = ["left", "good"]

    def save(_order):
        sessions.add(Order(names.pop(0)))
        if not names:
            sessions.commit()

    (error,) = await handle(application(place, engine), engine, save, "ab")

    assert "uncommitted changes" in error
    assert place.orders() == ["good"]


@on_sqlite
async def test_a_shared_session_keeps_the_changes_of_a_running_call(place, engine, sessions):
    both_used = asyncio.Barrier(2)

    async def save(order):
        sessions.get(Order, "none")
        if order.order_id == "b":
            sessions.add(Order("b"))
        await both_used.wait()
        if order.order_id == "b":
            await asyncio.sleep(0.01)
            sessions.commit()

    assert await handle(application(place, engine), engine, save, "ab", concurrency=2) == []
    assert place.orders() == ["b"]


@on_sqlite
async def test_a_write_that_sqlite_has_committed_is_no_failure(place, engine):
    sessions = scoped_session(sessionmaker(create_engine(engine.url, poolclass=NullPool)))

    def save(_order):
        with sessions.begin_nested():
            sessions.add(Order("1"))

    assert await handle(application(place, sessions), engine, save, "a") == []
    assert place.orders() == ["1"]
