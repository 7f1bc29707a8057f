"""A handler calls code that commits or rolls back its session."""

import asyncio
import threading
from contextlib import suppress

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import async_scoped_session
from sqlalchemy.orm import scoped_session

from postroom import Consumer, Context, Postroom, RetryPolicy, Settings, events
from postroom.connections.sqlalchemy import begin_immediately
from postroom.consumer import Result
from postroom.integrations.flask import FlaskPostroom
from postroom.outbox.sessions import SessionOutbox
from postroom.testing.delivering import deliver
from postroom.testing.harness import Harness
from tests.consumer.conftest import Invoiced, OrderPlaced, _message
from tests.consumer.postgresql import SERVERS
from tests.consumer.shop import EFFECT, PLACES, Effect, create, on, query_file, shop_on
from tests.support.servers import mysql_servers, needed


@pytest.fixture(params=PLACES)
async def shop(request, tmp_path):
    async with shop_on(*request.param, tmp_path) as opened:
        yield opened


@pytest.fixture
async def local(tmp_path):
    async with shop_on("pysqlite", None, tmp_path) as opened:
        yield opened


async def test_a_failure_after_the_commit_and_a_duplicate_leave_one_effect(shop):
    seen = []

    def service(session, order, context):
        create(session, order)
        shop.app.put(session, Invoiced("ann", 1))
        session.commit()
        seen.append((shop.numbers(), shop.sent()))
        if context.attempt == 1:
            raise ValueError("declined")

    message = _message(OrderPlaced("ann", 1))
    await shop.publish(message, message)

    await shop.consume(
        shop.calling(service), until=lambda: shop.done(2)() and shop.count(events.Committed)
    )

    assert seen == [([], 0)] * 2
    assert (shop.numbers(), shop.sent()) == ([1], 1)
    assert [error.splitlines()[0] for error in shop.errors()] == ["ValueError: declined"]


@pytest.mark.parametrize("inbox", [True, pytest.param(False, marks=pytest.mark.soak)])
async def test_each_way_to_end_a_transaction_ends_only_a_savepoint(shop, inbox):
    def service(session, _order, _context):
        def write(number):
            session.add(Effect(number=number))
            session.flush()
            shop.app.put(session, Invoiced("ann", number))

        with session.begin():
            write(1)
        write(-1)
        session.rollback()
        write(2)
        with suppress(KeyError), session.begin_nested():
            write(-2)
            raise KeyError
        session.commit()
        with pytest.raises(sa.exc.DBAPIError):
            session.execute(sa.text("select * from missing"))
        session.rollback()
        write(-3)
        session.close()
        write(3)
        assert shop.numbers() == []

    results = await deliver(shop.calling(service, inbox=inbox), OrderPlaced("ann", 1))

    assert (results, shop.errors()) == ([Result.DONE], [])
    assert (shop.numbers(), shop.sent()) == ([1, 2, 3], 3)


async def test_a_rollback_in_a_batch_leaves_the_other_messages_alone(shop):
    def service(session, order, _context):
        session.rollback()
        create(session, order)
        session.add(Effect(number=order.number + 10))
        shop.app.put(session, Invoiced("ann", order.number))

    await shop.publish(*(OrderPlaced(f"c{number}", number) for number in range(3)))

    await shop.consume(shop.calling(service, batch=10, concurrency=1), until=shop.done(3))

    assert (shop.numbers(), shop.sent()) == ([0, 1, 2, 10, 11, 12], 3)
    assert len({event.seconds for event in shop.events if isinstance(event, events.Committed)}) < 3


async def test_a_batch_handler_may_commit_for_each_event(local):
    options = {"store": local.store, "batch": 10, "concurrency": 1}
    consumer = Consumer("billing", begin=local.sessions.begin, **options)
    sizes = []

    @consumer.on_batch(OrderPlaced)
    def handle(orders, context):
        sizes.append(len(orders))
        for order in orders:
            create(context.connection, order)
        if len(sizes) == 1:
            raise ValueError("declined")

    await local.publish(*(OrderPlaced(f"c{number}", number) for number in range(4)))

    await local.consume(consumer.within(observers=[local.events.append]), until=local.done(4))

    assert sizes[0] > 1
    assert (local.numbers(), local.errors()) == ([0, 1, 2, 3], [])


@pytest.mark.soak_cases("True")
@pytest.mark.parametrize("immediately", [False, True])
async def test_a_put_of_the_context_follows_its_savepoint(local, immediately):
    def service(session, _order, context):
        context.put(Invoiced("ann", 1))
        session.commit()
        session.add(Effect(number=2))
        context.put(Invoiced("ann", 2), Invoiced("ann", 3))
        session.rollback()
        context.put(Invoiced("ann", 4))

    if immediately:
        begin_immediately(local.engine)

    await deliver(local.calling(service), OrderPlaced("ann", 1))

    payloads = local.query("select payload from postroom_outbox order by seq")
    assert [payload[-2:] for (payload,) in payloads] == [b"1}", b"4}"]


async def test_a_bound_outbox_collects_what_is_recorded_after_the_last_commit(local):
    outbox, recorded, kept = SessionOutbox(local.store), [], []
    outbox.bind(local.sessions)
    outbox.collect(Effect, lambda _: [recorded.pop() for _ in list(recorded)])

    def service(session, _order, _context):
        kept.append(Effect(number=1))
        session.add(kept[0])
        outbox.put(session, Invoiced("ann", 1))
        session.commit()
        recorded.append(Invoiced("ann", 2))

    await deliver(local.calling(service), OrderPlaced("ann", 1))

    assert (local.errors(), local.sent()) == ([], 2)


async def test_a_service_neither_undoes_nor_meets_the_transaction_of_a_middleware(shop):
    def service(session, order, _context):
        with session.begin():
            session.add(Effect(number=order.number))
        session.rollback()

    def rolling_back(session, order, context):
        session.rollback()
        service(session, order, context)

    def audit(context):
        session = getattr(context.connection, "sync_session", context.connection)
        session.add(Effect(number=100 + len(shop.numbers())))
        yield

    for number, function in enumerate((service, rolling_back), start=1):
        consumer = shop.calling(function)
        consumer.middleware(audit)
        await deliver(consumer, OrderPlaced("ann", number))

    assert (shop.errors(), shop.numbers()) == ([], [1, 2, 100, 102])


async def test_a_bound_outbox_takes_a_put_before_a_statement_and_after_a_commit(local):
    outbox = SessionOutbox(local.store)
    outbox.bind(local.sessions)

    def service(session, order, _context):
        outbox.put(session, Invoiced("ann", 1))
        create(session, order)
        session.commit()
        outbox.put(session, Invoiced("ann", 2))

    await deliver(local.calling(service), OrderPlaced("ann", 1))

    assert (local.errors(), local.sent()) == ([], 2)


async def test_a_listener_may_put_into_a_bound_outbox_at_the_real_commit(local):
    outbox = SessionOutbox(local.store)

    def service(session, order, _context):
        create(session, order)
        session.info["is_billed"] = True

    @sa.event.listens_for(local.sessions, "before_commit")
    def announce(session):
        if session.info.get("is_billed"):
            outbox.put(session, Invoiced("ann", 1))

    outbox.bind(local.sessions)

    await deliver(local.calling(service), OrderPlaced("ann", 1))

    assert (local.errors(), local.sent()) == ([], 2)


@pytest.mark.parametrize("option", [False, True])
async def test_an_after_commit_listener_runs_once_after_the_real_commit(local, option):
    seen = []

    def service(session, order, _context):
        effect = Effect(number=order.number)
        sa.event.listen(
            session, "after_commit", lambda _: seen.append((local.numbers(), effect.customer))
        )
        session.add(effect)
        session.commit()
        session.commit()
        session.close()
        assert not order.trouble

    consumer = local.calling(service, savepoint_commits=option)

    await deliver(consumer, OrderPlaced("ann", 1), OrderPlaced("bob", 2, "fails"))

    assert seen == [([1], "ann")]


@pytest.mark.parametrize("driver", ["pysqlite", "aiosqlite"])
async def test_a_scoped_session_stays_in_the_transaction_after_remove(driver, tmp_path):
    async with shop_on(driver, None, tmp_path) as shop:
        if shop.is_async:
            scoped = async_scoped_session(shop.sessions, asyncio.current_task)
        else:
            scoped = scoped_session(shop.sessions)
        app = Postroom.from_engine(scoped, store=shop.store, settings=Settings())
        consumer = app.consumer("billing", mode="broker")

        def handle(order):
            for number in (order.number, order.number + 10):
                scoped.add(Effect(number=number))
                scoped.commit()
                scoped.remove()
            assert not order.trouble

        async def handle_async(order, context):
            for number in (order.number, order.number + 10):
                async with scoped.begin():
                    scoped.add(Effect(number=number))
                await scoped.remove()
            await context.put(Invoiced("ann", 1))
            assert not order.trouble

        consumer.on(OrderPlaced)(handle_async if shop.is_async else handle)

        results = await deliver(consumer, OrderPlaced("ann", 1, "fails"), OrderPlaced("bob", 2))

        assert (results, shop.numbers()) == ([Result.FAILED, Result.DONE], [2, 12])


async def test_a_second_engine_commits_only_with_the_consumer(local, tmp_path):
    path = tmp_path / "other.db"
    query_file(path, EFFECT)
    local.sessions.configure(
        binds={Effect: sa.create_engine(f"sqlite:///{path}", poolclass=sa.NullPool)}
    )

    def service(session, order, _context):
        session.execute(sa.text("insert into effect (number) values (:n)"), {"n": order.number})
        create(session, order)
        assert not order.trouble

    await deliver(local.calling(service), OrderPlaced("ann", 1, "fails"), OrderPlaced("bob", 2))

    assert (local.numbers(), query_file(path, "select number from effect")) == ([2], [(2,)])


async def test_a_session_that_cannot_be_reused_may_be_closed(local):
    local.sessions.configure(close_resets_only=False, autobegin=False)

    def service(session, order, _context):
        with session:
            create(session, order)

    assert await deliver(local.calling(service), OrderPlaced("ann", 1)) == [Result.DONE]
    assert local.numbers() == [1]


@pytest.mark.parametrize("how", ["connection", "sql"])
async def test_nothing_commits_after_the_real_transaction_was_rolled_back(local, how):
    def service(session, order, _context):
        connection = session.connection()
        connection.rollback() if how == "connection" else connection.exec_driver_sql("rollback")
        with suppress(sa.exc.SQLAlchemyError):
            session.close()
        create(session, order)

    results = await deliver(local.calling(service, mode="broker"), OrderPlaced("ann", 1))

    assert (results, local.numbers()) == ([Result.FAILED], [])


@pytest.mark.soak
@pytest.mark.slow
async def test_a_timeout_between_two_savepoints_frees_the_inbox_row(shop):
    released = threading.Event()

    def service(session, order, context):
        session.add(Effect(number=order.number))
        session.commit()
        if context.attempt == 1 and shop.is_async:
            sa.util.await_only(asyncio.sleep(3600))
        elif context.attempt == 1:
            released.wait()

    await shop.publish(OrderPlaced("ann", 1))

    try:
        await shop.consume(
            shop.calling(service, timeout=1), until=lambda: shop.count(events.Committed)
        )
    finally:
        released.set()

    assert shop.numbers() == [1]
    assert ["exceeded its timeout" in error for error in shop.errors()] == [True]


@pytest.mark.soak
@pytest.mark.parametrize(
    "place", [*on(SERVERS[:1], "psycopg"), *on(needed(mysql_servers(), "MySQL"), "pymysql")]
)
async def test_a_deadlock_counts_no_attempt(place, tmp_path):
    both, tried = threading.Barrier(2), set()
    take = sa.text("update stock set pieces = pieces - 1 where article = :article")

    def service(session, order, _context):
        first, second = "ab" if order.number == 1 else "ba"
        session.execute(take, {"article": first})
        create(session, order)
        if order.number not in tried:
            tried.add(order.number)
            both.wait(60)
        try:
            session.execute(take, {"article": second})
        except sa.exc.DBAPIError:
            session.rollback()
            raise

    async with shop_on(*place, tmp_path) as shop:
        await shop.publish(OrderPlaced("ann", 1), OrderPlaced("bob", 2))

        await shop.consume(
            shop.calling(service, concurrency=2), until=lambda: shop.count(events.Committed) == 2
        )

        assert (shop.numbers(), shop.errors()) == ([1, 2], [])
        assert shop.query("select distinct pieces from stock") == [(98,)]


@pytest.mark.parametrize("batch", [1, 10])
async def test_flask_sqlalchemy(local, batch):
    flask = Flask("shop")
    flask.config["SQLALCHEMY_DATABASE_URI"] = local.engine.url
    db = SQLAlchemy(flask, engine_options={"poolclass": sa.NullPool})
    postroom = FlaskPostroom(db, flask)
    options = {"batch": batch, "concurrency": 1, "retry": RetryPolicy(max_attempts=1)}
    billing = postroom.consumer("billing", **options)

    @billing.on(OrderPlaced)
    def handle(order):
        create(db.session, order)
        db.session.remove()
        db.session.add(Effect(number=order.number + 10))
        postroom.put(db.session, Invoiced("ann", 1))
        assert not order.trouble

    (consumer,) = postroom.for_app(flask).consumers
    await local.publish(*(OrderPlaced(f"c{n}", n, "fails" * (n == 3)) for n in range(4)))

    async with postroom.for_app(flask):
        await local.consume(consumer.within(observers=[local.events.append]), until=local.done(4))

    assert (local.numbers(), local.sent()) == ([0, 1, 2, 10, 11, 12], 3)


@pytest.mark.soak
def test_tasks_and_the_harness(tmp_path):
    path = tmp_path / "shop.db"
    query_file(path, EFFECT)
    engine = begin_immediately(sa.create_engine(f"sqlite:///{path}", poolclass=sa.NullPool))
    app = Postroom.from_engine(engine, settings=Settings())
    app.consumer("tasks", broker=None)
    billing = app.consumer("billing")

    @app.task(name="bill")
    def bill(context: Context, number: int) -> None:
        create(context.connection, OrderPlaced("ann", number))

    @billing.on(OrderPlaced)
    def handle(order, context):
        create(context.connection, order)
        bill.defer(context, order.number + 10)
        app.put(context.connection, Invoiced("ann", 1))  # not late: the consumer commits it

    with Harness(app) as harness:
        harness.check_handler(billing, OrderPlaced("ann", 1))
        harness.drain()
        with engine.connect() as connection, connection.begin() as test, harness.joined(connection):
            with app.begin() as session:
                app.put(session, OrderPlaced("bob", 2))
            harness.drain()
            in_test = connection.scalars(sa.select(Effect.number).order_by("number")).all()
            test.rollback()

    assert in_test == [1, 2, 11, 12]
    assert query_file(path, "select number from effect") == [(1,), (11,)]


@pytest.mark.parametrize("option", [False, True])
async def test_a_rollback_before_the_first_commit_repeats_one_run(shop, option):
    runs = []

    def get_or_create(session, order, context):
        runs.append(context.attempt)
        shop.app.put(session, Invoiced("ann", -1))
        try:
            create(session, OrderPlaced("ann", 0))
        except sa.exc.IntegrityError:
            session.rollback()
        session.add(Effect(number=order.number))

    await deliver(shop.calling(create), OrderPlaced("ann", 0))
    if shop.engine.dialect.name != "sqlite":
        shop.query("create unique index one_each on effect (number)")
    shop.events.clear()
    consumer = shop.calling(get_or_create, savepoint_commits=option)
    await shop.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2))

    try:
        await shop.consume(consumer, until=shop.done(2))
    finally:
        if shop.engine.dialect.name in ("mysql", "mariadb"):  # tests share the table
            shop.query("drop index one_each on effect")

    assert (shop.numbers(), shop.sent(), shop.errors()) == ([0, 1, 2], 0, [])
    assert runs == [1] * (2 if option else 3)


async def test_a_handler_that_rolls_back_and_raises_runs_once(local):
    runs = []

    def service(session, order, _context):
        runs.append(order.number)
        session.add(Effect(number=order.number))
        session.flush()
        session.rollback()
        raise ValueError("declined")

    consumer = local.calling(service, retry=RetryPolicy(max_attempts=1))

    assert await deliver(consumer, OrderPlaced("ann", 1)) == [Result.DEAD]
    assert (runs, local.numbers()) == ([1], [])
    assert local.errors()[0].startswith("ValueError: declined")


async def test_a_handler_that_never_commits_gets_no_savepoint(shop):
    statements = []

    def service(session, order, _context):
        sa.event.listen(session.connection(), "before_cursor_execute", note, named=True)
        session.add(Effect(number=order.number))
        session.flush()
        statements.append("returned")

    def note(statement, **_):
        statements.append(statement.split()[0].lower())

    await deliver(shop.calling(service), OrderPlaced("ann", 1))

    assert statements[:2] == ["insert", "returned"]
    assert "savepoint" not in statements


async def test_the_commit_of_the_sessions_connection_is_not_real(local):
    def service(session, order, _context):
        session.add(Effect(number=order.number))
        session.flush()
        session.connection().commit()
        assert not order.trouble

    await deliver(local.calling(service), OrderPlaced("ann", 1, "fails"), OrderPlaced("bob", 2))

    assert local.numbers() == [2]


@pytest.mark.parametrize(
    "options", [{}, {"mode": "store-first"}, {"batch": 10, "concurrency": 1}], ids=str
)
async def test_a_handler_that_commits_last_counts_as_handled(local, options):
    def service(session, order, _context):
        session.add(Effect(number=order.number))
        if order.number:
            session.commit()

    consumer = local.calling(service, **options)
    await local.publish(*(OrderPlaced(f"c{number}", number) for number in range(3)))

    await local.consume(
        consumer, until=lambda: local.count(events.Committed) + local.count(events.Duplicate) == 3
    )

    assert (local.count(events.Committed), local.errors()) == (3, [])
    assert local.numbers() == [0, 1, 2]
