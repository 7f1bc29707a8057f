"""A handler with a transaction calls code that opens a session or connection of its own."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import copy_context

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from postroom import RetryPolicy, events
from postroom.connections import separate_commits
from postroom.consumer import Result
from postroom.testing.delivering import deliver
from tests.consumer.conftest import Invoiced, OrderPlaced
from tests.consumer.postgresql import SERVERS
from tests.consumer.shop import EFFECT, PLACES, Effect, create, on, query_file, shop_on
from tests.support.servers import mysql_servers, needed

ONCE = RetryPolicy(max_attempts=1)
ORDER = OrderPlaced("ann", 1)
INSERT = sa.text("insert into effect (number) values (:number)")


@pytest.fixture(params=PLACES)
async def shop(request, tmp_path):
    async with shop_on(*request.param, tmp_path) as opened:
        yield opened


@pytest.fixture(params=on(SERVERS[:1], "psycopg"))
async def on_server(request, tmp_path):
    async with shop_on(*request.param, tmp_path) as opened:
        yield opened


def own_session(shop):
    return Session(getattr(shop.engine, "sync_engine", shop.engine))


@pytest.mark.parametrize("has_committed", [False, True])
async def test_its_commit_has_one_effect_after_a_failure(shop, has_committed):
    notified = []

    def service(session, order, context):
        if has_committed:
            session.commit()
        session.execute(INSERT, {"number": 10})
        with own_session(shop) as own:
            effect = Effect(number=order.number)
            sa.event.listen(
                own, "after_commit", lambda _: notified.append((shop.numbers(), effect.customer))
            )
            own.add(effect)
            shop.app.put(own, Invoiced("ann", 1))
            own.commit()
        if context.attempt == 1:
            raise ValueError("declined")

    await shop.publish(ORDER)

    await shop.consume(shop.calling(service), until=lambda: shop.count(events.Committed))

    assert (shop.numbers(), shop.sent(), len(shop.errors())) == ([1, 10], 1, 1)
    assert notified == [([1, 10], "ann")]


async def test_its_rollback_undoes_only_its_own_work(shop):
    def service(session, _order, _context):
        with own_session(shop) as reader:
            for number in (1, 2):
                reader.scalars(sa.select(Effect)).all()
                session.execute(INSERT, {"number": number})
        with own_session(shop) as writer:
            writer.execute(INSERT, {"number": -1})
            with own_session(shop) as inner:
                inner.scalars(sa.select(Effect)).all()
            writer.rollback()
            with pytest.raises(sa.exc.DBAPIError):
                writer.execute(sa.text("select * from missing"))
            writer.rollback()
            writer.execute(INSERT, {"number": 3})
            with suppress(KeyError), writer.begin_nested():
                writer.execute(INSERT, {"number": -2})
                raise KeyError
            session.execute(INSERT, {"number": 4})
            writer.commit()

    assert await deliver(shop.calling(service), ORDER) == [Result.DONE]
    assert shop.numbers() == [1, 2, 3, 4]


async def test_the_handlers_rollback_keeps_a_commit_that_followed_only_its_reads(shop):
    def service(session, order, _context):
        session.scalars(sa.select(Effect)).all()
        with own_session(shop) as own:
            create(own, order)
        session.execute(INSERT, {"number": -1})
        session.rollback()

    assert await deliver(shop.calling(service), ORDER) == [Result.DONE]
    assert shop.numbers() == [1]


@pytest.mark.parametrize("who", ["second", "handler"])
async def test_a_rollback_that_would_undo_the_others_work_fails_the_attempt(shop, who):
    def service(session, _order, _context):
        with own_session(shop) as own:
            first, second = (own, session) if who == "second" else (session, own)
            first.execute(INSERT, {"number": 1})
            second.execute(INSERT, {"number": 2})
            second.commit()
            first.rollback()

    assert await deliver(shop.calling(service, retry=ONCE), ORDER) == [Result.DEAD]
    assert shop.numbers() == []
    assert "would also undo" in shop.errors()[0]


@pytest.mark.parametrize("place", on(SERVERS[:1], "asyncpg"))
async def test_an_async_block_joins_and_other_tasks_may_only_read(place, tmp_path):
    async with shop_on(*place, tmp_path) as shop:
        consumer = shop.calling(create, retry=ONCE)

        async def use(number=None):
            async with shop.sessions.begin() as own:
                await own.execute(sa.text("select * from stock"))
                if number:
                    own.add(Effect(number=number))

        @consumer.on(Invoiced)
        async def handle(event):
            async with shop.sessions.begin() as own:
                own.add(Effect(number=event.number))
            await asyncio.gather(use(), use(None if event.number == 1 else 20))

        results = await deliver(consumer, Invoiced("ann", 1), Invoiced("bob", 2))

        assert (results, shop.numbers()) == ([Result.DONE, Result.DEAD], [1])
        assert "separate_commits()" in shop.errors()[0]


@pytest.mark.parametrize("how", ["connection", "thread", "isolation", "engine"])
async def test_a_write_that_cannot_join_is_refused_unless_it_is_separate(on_server, how, tmp_path):
    shop, path = on_server, tmp_path / "audit.db"
    query_file(path, EFFECT)
    engine = {
        "isolation": shop.engine.execution_options(isolation_level="SERIALIZABLE"),
        "engine": sa.create_engine(f"sqlite:///{path}", poolclass=sa.NullPool),
    }.get(how, shop.engine)

    def write(number):
        with engine.connect() if how == "connection" else Session(engine) as own:
            own.execute(sa.text("delete from effect where number = 0"))
            own.commit()  # it has changed nothing
            own.execute(INSERT, {"number": number})
            own.commit()

    def call(number):
        if how != "thread":
            return write(number)
        with ThreadPoolExecutor() as pool:
            return pool.submit(copy_context().run, write, number).result()

    def service(_session, _order, _context):
        with separate_commits():
            call(1)
        call(2)

    assert await deliver(shop.calling(service, retry=ONCE), ORDER) == [Result.DEAD]
    assert shop.query("select number from effect") + query_file(
        path, "select number from effect"
    ) == [(1,)]
    assert "commits a write on a connection of its own" in shop.errors()[0]


async def test_a_separate_audit_row_survives_the_failure(on_server):
    def service(session, order, _context):
        create(session, order)
        with separate_commits(), on_server.sessions.begin() as audit:
            audit.add(Effect(number=100))
        raise ValueError("declined")

    await deliver(on_server.calling(service, retry=ONCE), ORDER)

    assert on_server.numbers() == [100]


async def test_a_session_that_outlives_the_handler_gets_a_connection_of_its_own(on_server):
    with on_server.sessions() as shared:
        shared.commit()

        def service(session, order, _context):
            shared.scalars(sa.select(Effect)).all()
            create(session, order)

        await deliver(on_server.calling(service), ORDER, OrderPlaced("bob", 2))
        create(shared, OrderPlaced("cid", 3))

    assert (on_server.numbers(), on_server.errors()) == ([1, 2, 3], [])


@pytest.mark.parametrize("what", ["run DDL", "run a statement while a result is streamed"])
@pytest.mark.parametrize("place", on(needed(mysql_servers(), "MySQL")[:1], "pymysql"))
async def test_mysql_refuses_what_a_shared_connection_would_spoil(place, what, tmp_path):
    def service(session, _order, _context):
        session.execute(INSERT, {"number": 1})
        with own_session(shop) as own:
            if what == "run DDL":
                own.execute(sa.text("truncate stock"))
            for _ in own.execute(sa.text("select * from stock").execution_options(yield_per=1)):
                session.execute(INSERT, {"number": 2})

    async with shop_on(*place, tmp_path) as shop:
        assert await deliver(shop.calling(service, retry=ONCE), ORDER) == [Result.DEAD]
        assert shop.numbers() == []
        assert f"MySQL cannot {what}" in shop.errors()[0]


@pytest.mark.parametrize(
    "sql",
    [
        "insert into effect (number) values (1)",
        "with added as (insert into effect (number) values (1) returning 1) select * from added",
    ],
    ids=["insert", "cte"],
)
async def test_a_refused_commit_fails_the_attempt_even_if_it_is_caught(on_server, sql):
    def service(_session, _order, _context):
        with suppress(Exception), on_server.engine.begin() as connection:
            connection.execute(sa.text(sql))

    assert await deliver(on_server.calling(service, retry=ONCE), ORDER) == [Result.DEAD]
    assert on_server.numbers() == []


@pytest.mark.parametrize(
    ("sql", "result"),
    [
        ("select count(*) from effect", Result.DEAD),
        ("lock table effect", Result.DEAD),  # it would wait for the handler forever
        ("select count(*) from pg_class", Result.DONE),
    ],
)
@pytest.mark.parametrize("who", ["second", "handler"])
async def test_another_connection_may_not_use_a_table_that_a_session_has_committed_to(
    on_server, who, sql, result
):
    def service(session, _order, _context):
        with own_session(on_server) if who == "second" else nullcontext(session) as writer:
            writer.add(Effect(number=1))
            writer.commit()
        with on_server.engine.connect() as connection:
            connection.execute(sa.text(sql))

    assert await deliver(on_server.calling(service, retry=ONCE), ORDER) == [result]
    assert on_server.numbers() == ([1] if result is Result.DONE else [])


async def test_another_connection_may_read_a_table_with_uncommitted_or_undone_writes(on_server):
    def service(session, _order, _context):
        session.commit()
        session.execute(INSERT, {"number": -1})
        session.rollback()
        session.commit()
        with session.begin_nested():
            session.execute(INSERT, {"number": 1})
        with on_server.engine.connect() as connection:
            assert not connection.scalars(sa.select(Effect)).all()

    assert await deliver(on_server.calling(service, retry=ONCE), ORDER) == [Result.DONE]
    assert on_server.numbers() == [1]


@pytest.mark.parametrize("fix", ["", "roll back first", "separate"])
async def test_a_session_in_a_failed_transaction_names_both_fixes(on_server, fix):
    def service(session, order, _context):
        try:
            session.execute(sa.text("select * from missing"))
        except sa.exc.DBAPIError:
            if fix == "roll back first":
                session.rollback()
            with separate_commits() if fix == "separate" else nullcontext():
                create(own := own_session(on_server), order)
                own.close()
            session.rollback()

    consumer = on_server.calling(service, retry=ONCE, savepoint_commits=True)

    assert await deliver(consumer, ORDER) == [Result.DONE if fix else Result.DEAD]
    assert on_server.numbers() == ([1] if fix else [])
    assert fix or "roll the failed session back first" in str(on_server.errors())
