"""What a handler leaves in a session of its own is noticed, and the session is freed."""

import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context

import pytest
from sqlalchemy import create_engine, event, select, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy.util import greenlet_spawn

from postroom import Postroom
from postroom._internal.logs import warn_once
from postroom.connections.handlers.commit_guard import guard_transaction
from postroom.connections.idle import handler_pools
from postroom.connections.sqlalchemy import begin_immediately
from postroom.connections.sqlalchemy.handler_scope import _sync_call
from postroom.connections.sqlalchemy.uncommitted import UsedSessions
from postroom.connections.transaction import join, join_async
from postroom.store.statement import Statement
from postroom.stores.sqlite import SqliteStore
from tests.integrations.conftest import SERVERS, TABLE, Order
from tests.support.postgresql import sandbox

INSERT = "insert into orders values ('a', 'placed', 0)"


@pytest.fixture
def engine(tmp_path):
    engine = begin_immediately(create_engine(f"sqlite:///{tmp_path}/shop.db"))
    with engine.connect() as connection:
        connection.connection.executescript(SqliteStore(tmp_path / "shop.db").schema())
    yield engine
    engine.dispose()


def test_uncommitted_ddl_fails_the_attempt(engine):
    session = Session(engine)

    with pytest.raises(RuntimeError, match="executed writes"), UsedSessions():
        session.execute(text("create table archive (n int)"))


def test_a_session_that_has_put_is_freed(engine):
    app = Postroom.from_engine(engine, broker="memory:")
    with Session(engine) as session:
        session.execute(text("select 1"))
        app.put(session, {}, type="order.placed")
        session.commit()
    reference = weakref.ref(session)

    del session
    gc.collect()

    assert reference() is None


@pytest.fixture
def with_order(engine):
    with engine.begin() as connection:
        connection.exec_driver_sql(TABLE)
        connection.exec_driver_sql(INSERT)
    return engine


def test_a_reused_session_reads_current_values(with_order):
    Postroom.from_engine(with_order, broker="memory:")
    scoped = scoped_session(sessionmaker(with_order))
    with UsedSessions():
        order = scoped.get(Order, "a")
    with with_order.begin() as connection:
        connection.exec_driver_sql("update orders set version = 100")

    with UsedSessions():
        assert scoped.get(Order, "a") is order
        assert order.version == 100


def test_a_read_on_a_second_engine_leaves_no_stale_objects(with_order):
    Postroom.from_engine(with_order, broker="memory:")
    second_engine = create_engine("sqlite://")
    with Session(with_order) as session:
        with UsedSessions():
            order = session.get(Order, "a")
            session.execute(text("select 1"), bind_arguments={"bind": second_engine})
        with with_order.begin() as connection:
            connection.execute(text("update orders set version = 100"))

        assert order.version == 100
    second_engine.dispose()


async def test_a_reused_async_session_reads_current_values(simple):
    engine = simple.async_engine()
    Postroom.from_engine(engine, broker="memory:")
    session = AsyncSession(engine)
    orders, versions = [], []
    for sql in (INSERT, "update orders set version = 100"):
        async with engine.begin() as connection:
            await connection.exec_driver_sql(sql)
        async with UsedSessions():
            orders.append(await session.get(Order, "a"))
            versions.append(orders[-1].version)
    await engine.dispose()

    assert versions == [0, 100]


@pytest.mark.parametrize("is_scoped", [False, True])
def test_objects_of_a_session_that_ends_with_the_run_stay_readable(with_order, is_scoped):
    Postroom.from_engine(with_order, broker="memory:")
    sessions = sessionmaker(with_order)
    factory = scoped_session(sessions) if is_scoped else sessions
    with _sync_call(factory):
        order = factory().scalars(select(Order)).one()

    assert vars(order)["state"] == "placed"


@pytest.mark.parametrize("has_listener", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
async def test_the_guard_flushes_without_autoflush(simple, is_async, has_listener):
    engine = simple.async_engine() if is_async else simple.engine()
    sessions = (async_sessionmaker if is_async else sessionmaker)(engine, autoflush=False)
    Postroom.from_engine(sessions, broker="memory:")
    session = sessions()
    inner = getattr(session, "sync_session", session)
    if has_listener:
        event.listen(inner, "before_commit", lambda _: None)
    session.add(Order("a"))
    joined = (join_async if is_async else join)(session)
    mark = Statement("select 1", [{}])
    guard = await guard_transaction(joined, mark, lambda: mark, simple.store)

    await guard.require()

    is_pending = bool(session.new)
    await greenlet_spawn(inner.close)
    await greenlet_spawn(inner.bind.dispose)
    assert is_pending == has_listener
    assert not session.autoflush


@pytest.mark.parametrize("server", SERVERS)
async def test_a_discarded_copy_fails_the_attempt_and_a_row_lock_does_not(server):
    with sandbox(server.url, TABLE, INSERT) as place:
        engine, async_engine = place.engine("psycopg"), place.async_engine("asyncpg")
        session, async_session = Session(engine), AsyncSession(async_engine)
        with UsedSessions():
            session.execute(select(Order).with_for_update())

        def copy_with_psycopg():
            cursor = session.connection().connection.cursor()
            with cursor, cursor.copy("copy orders from stdin") as copy:
                copy.write_row(("b", "placed", 0))

        async def copy_with_asyncpg():
            await async_session.execute(select(Order))
            raw = await (await async_session.connection()).get_raw_connection()
            await raw.driver_connection.copy_records_to_table("orders", records=[("b", "", 0)])

        with pytest.raises(RuntimeError, match="writes to orders"), UsedSessions():
            copy_with_psycopg()
        with pytest.raises(RuntimeError, match="writes to orders"):
            async with UsedSessions():
                await copy_with_asyncpg()
        engine.dispose()
        await async_engine.dispose()


def test_a_row_of_a_session_on_another_engine_stays_readable(with_order):
    with Session(with_order) as session, UsedSessions():
        order = session.get(Order, "a")

    assert order.state == "placed"


@pytest.mark.parametrize("work", ["insert", "add", "read", "commit"])
def test_changes_that_are_left_in_a_thread_pool_get_a_warning(with_order, caplog, work):
    warn_once.cache_clear()
    session = Session(with_order)
    jobs = {
        "insert": lambda: session.execute(text(INSERT.replace("'a'", "'b'"))),
        "add": lambda: session.add(Order("b")),
        "read": lambda: session.get(Order, "a"),
        "commit": lambda: (session.add(Order("b")), session.commit()),
    }
    with ThreadPoolExecutor(1) as pool, session:
        with UsedSessions():
            pool.submit(copy_context().run, jobs[work]).result()

        assert ("in another thread had uncommitted" in caplog.text) == (work in ("insert", "add"))
        assert (session.get(Order, "b") is None) == (work == "read")


@pytest.mark.parametrize("server", SERVERS[-1:])
def test_an_idle_worker_releases_only_the_engine_that_it_was_given(server):
    with sandbox(server.url) as place:
        given, other = place.engine("psycopg"), place.engine("psycopg")
        Postroom.from_engine(given, broker="memory:")
        for engine in (given, other):
            with UsedSessions(), Session(engine) as session:
                session.execute(text("select 1"))
            engine.dispose()

    assert given in handler_pools.kinds
    assert other not in handler_pools.kinds
