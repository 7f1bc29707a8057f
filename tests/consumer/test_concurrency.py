"""Handlers run in parallel only if `concurrency` asks for it."""

import threading
import time
from dataclasses import dataclass

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from postroom import AsyncContext, Context, Message, Postroom, RetryAfter, Source, events, message
from postroom.connections import sqlite3_transactions
from postroom.consumer import Consumer
from tests.support import postgresql
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until
from tests.tasks.conftest import engine_url

COUNT = 40


@message("meter.measured", key="sensor")
@dataclass
class Measured:
    sensor: int


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL"))
async def app(request):
    with postgresql.database(request.param.url) as url:
        engine = sa.create_engine(engine_url(url))
        with engine.begin() as connection:
            connection.execute(sa.text("create table total as select 0 as number"))
        async with Postroom.from_engine(engine, broker="memory:") as app:
            await app.store.migrate()
        yield Postroom.from_engine(engine, broker="memory:")
        engine.dispose()


def read_and_save(session):
    number = session.scalar(sa.text("select number from total"))
    time.sleep(0.002)
    session.execute(sa.text("update total set number = :number"), {"number": number + 1})


async def total_after(app, put, count=COUNT):
    done = []

    def observe(event):
        if isinstance(event, events.Committed):
            done.append(event)

    async with app, app.running_consumer(app.consumers[0].within(observers=[observe])):
        async with app.running_relay():
            with app.begin() as session:
                put(session)
            await until(lambda: len(done) == count)
        with app.begin() as session:
            return session.scalar(sa.text("select number from total"))


@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_a_total_on_a_shared_row_is_right(app, mode):
    @app.consumer("statistics", mode=mode).on(Measured)
    def count(_event: Measured, context: Context):
        read_and_save(context.connection)

    def put(session):
        for sensor in range(COUNT):
            app.put(session, Measured(sensor))

    assert await total_after(app, put) == COUNT


_SLOW_COMMITS = """
create table seen (number int);
create function wait() returns trigger language plpgsql as
    $$ begin perform pg_sleep(0.01); return null; end $$;
create constraint trigger wait after insert on seen initially deferred
    for each row execute function wait()
"""


@pytest.mark.parametrize(("isolation", "most"), [("READ COMMITTED", 2), ("REPEATABLE READ", 1)])
async def test_a_handler_sees_the_commit_during_which_its_transaction_began(app, isolation, most):
    with app.begin() as session:
        session.execute(sa.text(_SLOW_COMMITS))
        url = session.get_bind().url.set(drivername="postgresql+asyncpg")
    engine = create_async_engine(url, isolation_level=isolation)
    app = Postroom.from_engine(engine, broker="memory:")
    in_use = []

    @app.consumer("statistics").on(Measured)
    async def number(_event: Measured, context: AsyncContext):
        await context.connection.execute(sa.text("insert into seen select count(*) from seen"))

    def observe(event):
        if isinstance(event, events.Committed):
            in_use.append(engine.pool.checkedout() + 1)

    async with app, app.running_consumer(app.consumers[0].within(observers=[observe])):
        async with app.begin() as session:
            await app.put(session, *map(Measured, range(COUNT)))
        async with app.running_relay():
            await until(lambda: len(in_use) == COUNT)
        async with app.begin() as session:
            numbers = await session.scalars(sa.text("select number from seen order by 1"))
    await engine.dispose()

    assert list(numbers) == list(range(COUNT))
    assert max(in_use) == most


@pytest.mark.parametrize("batch", [1, 10])
async def test_transactions_run_one_at_a_time_beside_parallel_calls(app, batch):
    app.consumer("tasks", broker=None, batch=batch)
    together = threading.Barrier(4, timeout=30)
    counted = threading.Event()

    @app.task
    def count(context: Context, number: int):
        del number
        read_and_save(context.connection)
        counted.set()

    @app.task(transaction=False)
    def call():
        together.wait()
        assert counted.wait(30)

    def put(session):
        for number in range(COUNT):
            count.defer(session, number)
            if number % 10 == 0:
                call.defer(session)

    assert await total_after(app, put, COUNT + 4) == COUNT


async def test_calls_start_while_transactions_wait_for_a_slow_one(app):
    app.consumer("tasks", broker=None)
    called = threading.Event()

    @app.task
    def count(context: Context):
        assert called.wait(30)
        read_and_save(context.connection)

    @app.task(transaction=False)
    def call():
        called.set()

    def put(session):
        for _ in range(COUNT):
            count.defer(session)
        call.defer(session)

    assert await total_after(app, put, COUNT + 1) == COUNT


async def test_concurrency_runs_transactions_in_parallel(app):
    together = threading.Barrier(4, timeout=30)

    @app.consumer("statistics", concurrency=4).on(Measured)
    def count(_event: Measured, context: Context):
        together.wait()
        context.connection.execute(sa.text("update total set number = number + 1"))

    def put(session):
        for sensor in range(COUNT):
            app.put(session, Measured(sensor))

    assert await total_after(app, put) == COUNT


@pytest.mark.parametrize(
    ("mode", "transaction"), [("direct", True), ("store-first", True), ("direct", False)]
)
async def test_keyless_messages_of_a_source_keep_their_order(simple, mode, transaction):
    begin = sqlite3_transactions(simple.path)
    consumer = Consumer(
        "billing",
        begin=begin,
        store=simple.store,
        source=Source(topics=["readings"]),
        mode=mode,
        observers=[simple.events.append],
    )
    handled = []

    @consumer.on("reading", topic="readings", transaction=transaction)
    def note(reading):
        number = int(reading.payload)
        if number == 3:
            raise RetryAfter("1h")  # it holds nothing back
        time.sleep(0.002 * (number % 2 == 0))
        handled.append(number)

    await simple.publish(
        *(Message(type="reading", topic="readings", payload=b"%d" % n) for n in range(100))
    )
    await simple.consume(consumer, until=lambda: len(handled) == 99)
    begin.close()

    assert handled == [number for number in range(100) if number != 3]
