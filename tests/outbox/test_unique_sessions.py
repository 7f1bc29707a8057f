"""Unique puts into SQLAlchemy sessions, and concurrent ones."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker
from sqlalchemy.orm import Session

from postroom import Message, Postroom, Route, chain_headers
from postroom.connections.failures.outages import code_of
from postroom.errors import PutRefused, SchemaMismatch
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.testing.harness import Harness
from tests.connections.mysql import on_servers
from tests.integrations.conftest import SERVERS, Order, OrderPlaced

on_sqlite = pytest.mark.parametrize("place", [None], indirect=True)
on_each_database = pytest.mark.parametrize(
    "place",
    [
        pytest.param(None, id="sqlite"),
        *(
            pytest.param((server.values[0], "psycopg", "asyncpg"), id=server.id, marks=server.marks)
            for server in SERVERS
        ),
        *on_servers([("pymysql", "asyncmy")], ("pymysql",), lambda clients: clients[0]),
    ],
    indirect=True,
)


@pytest.fixture
def engine(place):
    patience = {"connect_args": {"timeout": 120}} if place.name == "sqlite" else {}
    engine = place.engine(pool_size=50, **patience)
    yield engine
    engine.dispose()


@pytest.fixture
async def async_engine(place):
    engine = place.async_engine()
    yield engine
    await engine.dispose()


@pytest.fixture
def app(place, engine):
    return Postroom.from_engine(engine, store=place.store, routes=[Route(name="orders")])


@pytest.mark.xdist_group("many-connections")
@on_each_database
@pytest.mark.parametrize(
    "isolation", ["REPEATABLE READ", pytest.param("READ COMMITTED", marks=pytest.mark.soak)]
)
@pytest.mark.parametrize("claim", ["new", pytest.param("expired", marks=pytest.mark.soak)])
def test_of_50_transactions_that_put_one_value_one_sends_it(app, engine, place, isolation, claim):
    """The first 25 that get the claim roll back, so each rollback has others waiting behind it."""
    has_one_writer = place.name == "sqlite"
    if not has_one_writer:
        engine = engine.execution_options(isolation_level=isolation)
    if claim == "expired":
        with Session(engine) as session, session.begin():
            app.put(session, OrderPlaced("old"), unique="paid:7")
        with engine.begin() as connection:
            connection.execute(sa.text("delete from postroom_outbox"))
            connection.execute(sa.text("update postroom_unique set expires_at = 1"))
    together, rolled_back = threading.Barrier(50, timeout=120), []

    def place_order(name):
        with Session(engine) as session:
            if not has_one_writer:
                session.execute(sa.text("select count(*) from orders"))  # takes the snapshot
            together.wait()
            session.add(Order(name))
            try:
                is_first = app.put(session, OrderPlaced(name), unique="paid:7")
            except sa.exc.OperationalError as error:
                # The one documented conflict: PostgreSQL cannot reread a row that was renewed.
                is_renewal = (claim, isolation) == ("expired", "REPEATABLE READ")
                if is_renewal and code_of(error) == "40001":
                    return None
                raise
            if is_first and len(rolled_back) < 25:
                rolled_back.append(name)
                session.rollback()
                return None
            session.commit()
            return name, bool(is_first)

    with ThreadPoolExecutor(50) as threads:
        committed = dict(filter(None, threads.map(place_order, map(str, range(50)))))

    assert len(rolled_back) == 25
    assert len(committed) == 25 or (claim, place.name) == ("expired", "postgresql")
    assert set(place.orders()) == committed.keys()
    assert place.keys() == [name for name, is_first in committed.items() if is_first]
    assert len(place.keys()) == 1


def test_the_call_tells_a_duplicate_and_the_message_waits_for_the_commit(app, engine, place):
    with Session(engine) as session:
        (first,) = app.put(session, OrderPlaced("1"), unique="paid")
        second = app.put(session, OrderPlaced("2"), unique="paid")
        written = session.scalar(sa.text("select count(*) from postroom_outbox"))
        session.commit()

    assert (first.key, second, written, place.keys()) == ("1", (), 0, ["1"])


async def test_an_async_session_tells_if_awaited_and_else_claims_at_commit(
    app, async_engine, place
):
    async with AsyncSession(async_engine) as session:
        (first,) = await app.put(session, OrderPlaced("1"), unique="a")
        second = await app.put(session, OrderPlaced("2"), unique="a")
        app.put(session, OrderPlaced("3"), unique="a")
        app.put(session, OrderPlaced("4"))
        app.put(session, OrderPlaced("5"), unique="b")
        late = app.put(session, OrderPlaced("6"), unique="b")
        app.put(session, OrderPlaced("7"))
        await session.commit()

        assert (first.key, second, await late) == ("1", (), ())
        assert not session.in_transaction()
    assert place.keys() == ["1", "4", "5", "7"]


@on_sqlite
async def test_the_port_of_an_async_session_tells_a_duplicate(async_engine, place):
    outbox = SessionOutbox(place.store)

    async with outbox.bind(async_sessionmaker(async_engine)).begin() as session:
        port = outbox.for_session(session)
        results = [await port.put(OrderPlaced(name), unique="a") for name in "12"]

    assert [len(messages) for messages in results] == [1, 0]
    assert place.keys() == ["1"]


@on_sqlite
async def test_an_awaited_put_that_raises_has_put_nothing(app, async_engine, place):
    place.query("drop table postroom_unique")

    async with AsyncSession(async_engine) as session:
        with pytest.raises(SchemaMismatch, match="postroom init"):
            await app.put(session, OrderPlaced("1"), unique="a")
        app.put(session, OrderPlaced("2"))
        await session.commit()

    assert place.keys() == ["2"]


@pytest.mark.soak_except("sqlite")
async def test_each_value_that_is_put_outside_a_rollback_has_one_message(app, async_engine, place):
    """Mix awaited, late-awaited, unawaited and direct puts with savepoints."""
    choices, expected = random.Random(1), set()  # noqa: S311
    async with AsyncSession(async_engine) as session:
        for number in range(40):
            blocks, values, unawaited = [await session.begin()], [set()], []
            for action in choices.choices("aauulcnnrrs", k=10):
                value = f"{number}-{choices.randrange(2)}"
                if action == "n":
                    blocks.append(await session.begin_nested())
                    values.append(set())
                elif action in "rs" and len(blocks) > 1:
                    inner, savepoint = values.pop(), blocks.pop()
                    await (savepoint.commit() if action == "s" else savepoint.rollback())
                    values[-1] |= inner if action == "s" else set()
                elif action == "l" and unawaited:
                    await unawaited.pop(0)
                elif action in "auc":
                    target = await session.connection() if action == "c" else session
                    result = app.put(target, OrderPlaced(value), unique=value)
                    unawaited.append(result) if action == "u" else await result
                    values[-1].add(value)
            await session.commit()
            expected.update(*values)

    assert sorted(place.keys()) == sorted(expected)
    assert place.query("select count(*) from postroom_unique") == [(len(expected),)]


@on_sqlite
def test_a_claim_rolls_back_on_an_engine_that_begins_at_the_first_write(app, engine, place):
    plain = sa.create_engine(engine.url)
    with Session(plain) as session:
        for name, end in (("1", session.rollback), ("2", session.commit), ("3", session.commit)):
            app.put(session, OrderPlaced(name), unique="paid")
            end()
    plain.dispose()

    assert place.keys() == ["2"]


@on_sqlite
def test_a_harness_does_not_see_the_claims_of_earlier_tests(app, engine):
    for _ in range(2):
        with Harness(app) as outbox:
            for name in "12":
                with Session(engine) as session, session.begin():
                    app.put(session, OrderPlaced(name), unique="paid")

            assert outbox.events == [OrderPlaced("1")]


@on_each_database
async def test_a_prune_deletes_expired_claims_and_skips_locked_ones(app, engine, place):
    async def prune():
        await store.prune(sent_before=None, inbox_before=None, limit=2, actor="", dry_run=False)
        return place.query("select count(*) from postroom_unique")[0][0]

    with engine.begin() as connection:
        for name in "12345":
            app.put(connection, OrderPlaced(name), unique=name)
        connection.execute(sa.text("update postroom_unique set expires_at = 1"))
    store = place.store
    await store.open()
    try:
        with engine.begin() as connection:
            assert app.put(connection, OrderPlaced("1"), unique="1")
            assert place.name == "sqlite" or await prune() == 1
        assert await prune() == 1
    finally:
        await store.close()


on_mysql = pytest.mark.parametrize(
    "place",
    on_servers([("pymysql", "asyncmy")], ("pymysql",), lambda clients: clients[0]),
    indirect=True,
)


@pytest.mark.soak
@on_mysql
@pytest.mark.parametrize("unique_for", ["1h", "until_start"])
def test_a_deadlock_through_a_queued_put_is_detected(place, engine, unique_for):
    """A has x and B has y. C waits for x, B queues behind C, and then A waits for y."""
    app = Postroom.from_engine(engine, store=place.store, routes=[Route(consumers=("billing",))])

    def put(session, value):
        app.put(session, OrderPlaced(value), unique=value, unique_for=unique_for)

    def put_and_end(session, value):
        try:
            put(session, value)
        except sa.exc.OperationalError as error:
            session.rollback()
            return error.orig.args[0]
        session.commit()
        return None

    with Session(engine) as a, Session(engine) as b, Session(engine) as c:
        put(a, "x")
        put(b, "y")
        began = time.monotonic()
        with ThreadPoolExecutor(3) as threads:
            puts = []
            for session, value in ((c, "x"), (b, "x"), (a, "y")):
                puts.append(threads.submit(put_and_end, session, value))
                time.sleep(0.15)

    assert [put.result() for put in puts if put.result()] == [1213]
    assert time.monotonic() - began < 5


@pytest.mark.soak
@on_mysql
def test_puts_that_wait_for_seconds_survive_a_rollback_and_keep_their_timeout(app, engine, place):
    def put(timeout):
        with Session(engine) as session:
            session.execute(sa.text(f"set session innodb_lock_wait_timeout = {timeout}"))
            try:
                result = len(app.put(session, OrderPlaced("1"), unique="paid"))
            except sa.exc.OperationalError as error:
                result = error.orig.args[0]
            assert session.scalar(sa.text("select @@innodb_lock_wait_timeout")) == timeout
            session.commit()
            return result

    with Session(engine) as first, ThreadPoolExecutor(4) as threads:
        app.put(first, OrderPlaced("1"), unique="paid")
        assert threads.submit(put, 2).result() == 1205
        results = threads.map(put, [40] * 4)
        time.sleep(3)
        first.rollback()

    assert sorted(results) == [0, 0, 0, 1]
    assert place.keys() == ["1"]


@on_each_database
@pytest.mark.parametrize("on_connection", [False, True])
def test_a_claim_has_the_scope_of_its_headers(app, on_connection):
    def put(value, tenant, request="1", **options):
        with chain_headers({"tenant": tenant, "request": request}), app.begin() as session:
            target = session.connection() if on_connection else session
            return len(app.put(target, OrderPlaced("7"), unique=value, **options))

    with app.begin() as session:  # a claim as earlier releases took it
        app.put(session, OrderPlaced("7"), unique="old")

    assert [put("a", "acme"), put("a", "acme"), put("old", "acme")] == [1, 0, 0]
    with pytest.raises(PutRefused, match="unique_per="):
        put("a", "globex")
    assert put("a", "acme", "2", unique_per=[]) == 0
    calls = [("b", "acme"), ("b", "globex"), ("b", "globex", "2"), ("old", "acme")]
    assert [put(*call, unique_per=["Tenant"]) for call in calls] == [1, 1, 0, 0]


@on_sqlite
@pytest.mark.parametrize(("kind", "header"), [("webhook", "endpoint"), ("task", "task")])
def test_each_endpoint_and_celery_task_has_its_own_claims(app, kind, header):
    def put(name):
        headers = {"event": "paid", header: name}
        message = Message(type=f"postroom:calls:{kind}", payload=b"{}", headers=headers)
        with chain_headers({"tenant": "acme"}), app.begin() as session:
            return len(app.put(session, message, unique="paid:7"))

    assert [put(name) for name in "abab"] == [1, 1, 0, 0]


@on_sqlite
def test_a_debounce_joins_no_call_of_another_tenant(app):
    @app.task
    def index(): ...

    def defer(tenant, **options):
        debounced = index.using(unique=7, unique_for="until_start", delay="1h", **options)
        with chain_headers({"tenant": tenant}), app.begin() as session:
            return len(debounced.defer(session))

    assert [defer(tenant) for tenant in "abab"] == [1, 1, 0, 0]
    assert [defer(tenant, unique_per=[]) for tenant in "ab"] == [1, 0]


@on_sqlite
async def test_a_unique_put_that_is_not_awaited_has_no_truth_value(app, async_engine):
    async with AsyncSession(async_engine) as session, session.begin():
        with pytest.raises(TypeError, match="await it"):
            bool(app.put(session, OrderPlaced("7"), unique=7))
