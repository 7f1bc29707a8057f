"""A producer calls services that commit, in `begin(savepoint_commits=True)`."""

import asyncio
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from functools import partial
from typing import Annotated

import pytest
import sqlalchemy as sa
from fastapi import Depends, FastAPI, HTTPException
from fastapi.testclient import TestClient
from flask import Flask, abort
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from postroom import Postroom, RelayOptions, Settings
from postroom.errors import NoTransaction
from postroom.integrations.flask import FlaskPostroom
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.testing.harness import Harness
from tests.connections.mysql import mysql_place, on_servers, rival
from tests.integrations.conftest import SERVERS, Changed, Order, OrderPlaced
from tests.support.manual import blocks, follow
from tests.support.postgresql import database
from tests.support.waiting import until
from tests.tasks.conftest import engine_url, store_url  # noqa: F401


def plain_engine(place):
    """On SQLite, leave BEGIN to the driver, which sends none before a savepoint."""
    if place.name == "sqlite":
        return sa.create_engine(f"sqlite:///{place.store.path}", poolclass=sa.NullPool)
    return place.engine(poolclass=sa.NullPool)


def application(place, sessions):
    return Postroom.from_engine(sessions, store=place.store, settings=Settings(broker="memory:"))


@pytest.fixture
def sessions(place):
    return sessionmaker(plain_engine(place))


@pytest.fixture
def app(place, sessions):
    return application(place, sessions)


@pytest.fixture
def local_sessions(simple):
    return sessionmaker(plain_engine(simple))


@pytest.fixture
def local(simple, local_sessions):
    return application(simple, local_sessions)


def create(session, name):
    """A service that commits."""
    order = Order(name)
    session.add(order)
    session.commit()
    session.refresh(order)
    return order


def create_and_put(app, session, name):
    app.put(session, OrderPlaced(create(session, name).id))


def collecting(place, sessions):
    outbox = SessionOutbox(place.store)
    outbox.collect(Order, Order.pull_events)
    outbox.bind(sessions)


def test_the_commits_and_the_put_become_visible_together(place, app, caplog):
    with app.begin(savepoint_commits=True) as session:
        order = create(session, "a")
        app.put(session, OrderPlaced(order.id))
        session.commit()
        order = create(session, "b")
        app.sync_outbox.put(session, OrderPlaced(order.id))
        assert (place.orders(), place.keys()) == ([], [])

    assert (place.orders(), place.keys()) == (["a", "b"], ["a", "b"])
    assert order.state == "placed"  # of a closed session
    assert caplog.messages == []


def test_an_exception_undoes_the_commits_and_the_session_stays_usable(place, app, sessions, caplog):
    with sessions() as session:
        with suppress(Changed), app.begin(session, savepoint_commits=True):
            order = create(session, "a")
            app.put(session, OrderPlaced("a"))
            raise Changed
        assert sa.inspect(order).transient
        assert not session.in_transaction()

        app.put(session, OrderPlaced("b"))
        create(session, "b")

        assert session.expire_on_commit
        assert (place.orders(), place.keys()) == (["b"], ["b"])
    assert caplog.messages == []


def test_a_rollback_discards_only_the_work_since_the_last_commit(place, app, caplog):
    with app.begin(savepoint_commits=True) as session:
        app.put(session, OrderPlaced("a"))
        create(session, "a")
        session.expunge_all()
        session.add(Order("a"))
        app.put(session, OrderPlaced("duplicate"))
        with pytest.raises(sa.exc.IntegrityError):
            session.commit()
        session.rollback()
        create_and_put(app, session, "b")

    assert (place.orders(), place.keys()) == (["a", "b"], ["a", "b"])
    assert caplog.messages == []


@pytest.mark.parametrize("end", ["rollback", "close"])
@pytest.mark.parametrize("is_queued", [True, False])
def test_a_put_that_is_discarded_without_its_commit_fails_the_block(simple, local, end, is_queued):
    def work():
        with local.begin(savepoint_commits=True) as session:
            create(session, "a")
            (local if is_queued else local.sync_outbox).put(session, OrderPlaced("a"))
            getattr(session, end)()

    with pytest.raises(NoTransaction, match=r"test_savepoint_block.py:.* Call commit\(\) after"):
        work()

    assert (simple.orders(), simple.keys()) == ([], [])


def import_orders(session, put, *, commits_puts):
    for key in "abac":
        session.expunge_all()
        try:
            create(session, key)
        except sa.exc.IntegrityError:
            session.rollback()
            continue
        put(OrderPlaced(key))
        if commits_puts:
            session.commit()


def test_a_loop_that_skips_duplicates_must_commit_its_puts(place, app):
    def work(*, commits_puts):
        with app.begin(savepoint_commits=True) as session:
            import_orders(session, partial(app.put, session), commits_puts=commits_puts)

    with pytest.raises(NoTransaction, match="the block is rolled back"):
        work(commits_puts=False)
    work(commits_puts=True)

    assert (place.orders(), place.keys()) == (["a", "b", "c"], ["a", "b", "c"])


@pytest.mark.parametrize("savepoint_commits", [False, True])
def test_the_same_loop_in_a_handler_must_commit_its_puts(local, savepoint_commits):
    local.consumer("tasks", broker=None, savepoint_commits=savepoint_commits)

    @local.task
    def run_import(context, commits_puts: bool):
        import_orders(context.connection, context.put, commits_puts=commits_puts)

    def work(*, commits_puts):
        with Harness(local) as harness:
            with local.begin() as session:
                run_import.defer(session, commits_puts)
            harness.drain()
            return [event.order_id for event in harness.of(OrderPlaced)]

    with pytest.raises(NoTransaction, match="the handler is rolled back"):
        work(commits_puts=False)

    assert work(commits_puts=True) == ["a", "b", "c"]


def test_a_failed_inner_block_does_not_drop_the_outer_put_silently(simple, local):
    def work():
        with local.begin(savepoint_commits=True) as session:
            create_and_put(local, session, "a")
            with suppress(KeyError), local.begin(session, savepoint_commits=True):
                create(session, "b")
                raise KeyError

    with pytest.raises(NoTransaction, match="the block is rolled back"):
        work()

    assert (simple.orders(), simple.keys()) == ([], [])


def test_a_put_before_the_blocks_first_commit_may_be_rolled_back(simple, local, local_sessions):
    with local_sessions() as session:
        create(session, "a")
        with local.begin(session, savepoint_commits=True):
            local.put(session, OrderPlaced("b"))
            session.rollback()

    assert (simple.orders(), simple.keys()) == (["a"], [])


@pytest.mark.parametrize("close_resets_only", [True, False])
def test_a_service_may_begin_and_close(simple, local, local_sessions, close_resets_only):
    session = local_sessions(close_resets_only=close_resets_only, autobegin=False)

    with local.begin(session, savepoint_commits=True), session, session.begin():
        session.add(Order("a"))
        local.put(session, OrderPlaced("a"))

    assert (simple.orders(), simple.keys()) == (["a"], ["a"])


def test_earlier_work_of_the_session_outlasts_a_rollback_in_the_block(place, app, sessions):
    with sessions() as session:
        app.put(session, OrderPlaced("a"))
        session.add(Order("a"))
        with app.begin(session, savepoint_commits=True):
            session.rollback()
            create_and_put(app, session, "b")
            assert place.orders() == []

    assert (place.orders(), place.keys()) == (["a", "b"], ["a", "b"])


def test_an_enclosing_transaction_keeps_the_commit_and_survives_a_failure(place, app):
    with app.begin() as session:
        app.put(session, OrderPlaced("first"))
        with app.begin(session, savepoint_commits=True):
            create_and_put(app, session, "a")
        with suppress(Changed), app.begin(session, savepoint_commits=True):
            create_and_put(app, session, "b")
            session.commit()
            raise Changed
        app.put(session, OrderPlaced("last"))
        assert place.orders() == []

    assert (place.orders(), place.keys()) == (["a"], ["first", "a", "last"])


def test_an_earlier_put_outlasts_the_rollback_of_a_savepoint_around_the_block(simple):
    app = application(simple, simple.engine(poolclass=sa.NullPool))

    with app.begin() as session:
        app.put(session, OrderPlaced("first"))
        with suppress(Changed), session.begin_nested():
            with app.begin(session, savepoint_commits=True):
                create_and_put(app, session, "a")
            raise Changed

    assert (simple.orders(), simple.keys()) == ([], ["first"])


def test_blocks_nest(place, app):
    with app.begin(savepoint_commits=True) as session:
        with app.begin(session, savepoint_commits=True):
            create_and_put(app, session, "a")
        with suppress(Changed), app.begin(session, savepoint_commits=True):
            create_and_put(app, session, "b")
            session.commit()
            raise Changed
        create_and_put(app, session, "c")
        assert place.orders() == []

    assert (place.orders(), place.keys()) == (["a", "c"], ["a", "c"])


def test_a_unique_claim_ends_with_the_block(place, app):
    with suppress(Changed), app.begin(savepoint_commits=True) as session:
        app.put(session, OrderPlaced("a"), unique="a")
        session.commit()
        raise Changed

    with app.begin(savepoint_commits=True) as session:
        first = app.put(session, OrderPlaced("a"), unique="a")
        session.commit()
        second = app.put(session, OrderPlaced("a"), unique="a")

    assert (len(first), len(second), place.keys()) == (1, 0, ["a"])


def test_domain_events_are_collected_before_in_and_after_the_block(simple, local, local_sessions):
    collecting(simple, local_sessions)

    with local_sessions.begin() as session:
        session.add(Order("a"))
        with local.begin(session, savepoint_commits=True):
            session.rollback()
            order = create(session, "b")
        order.change()

    assert (simple.keys(), simple.types()) == (["a", "b", "b"], ["placed", "placed", "changed"])


def test_an_object_that_is_added_again_after_a_failure_has_its_event(simple, local, local_sessions):
    collecting(simple, local_sessions)

    with local_sessions(expire_on_commit=False) as session:
        with suppress(Changed), local.begin(session, savepoint_commits=True):
            order = create(session, "a")
            raise Changed
        with local.begin(session, savepoint_commits=True):
            session.add(order)

    assert (simple.orders(), simple.keys()) == (["a"], ["a"])


@pytest.mark.filterwarnings("ignore:nested transaction already deassociated")
@pytest.mark.parametrize("how", ["connection", "sql"])
def test_a_transaction_that_has_ended_early_fails_the_block(place, app, how):
    def roll_back_and_continue():
        with app.begin(savepoint_commits=True) as session:
            create(session, "a")
            with suppress(sa.exc.DBAPIError):
                if how == "sql":
                    session.execute(sa.text("rollback"))
                else:
                    session.connection().rollback()
                session.rollback()
            app.put(session, OrderPlaced("a"))

    with pytest.raises((NoTransaction, sa.exc.SQLAlchemyError)):
        roll_back_and_continue()

    assert (place.orders(), place.keys()) == ([], [])


@pytest.mark.parametrize("target", on_servers(["pymysql"], default=["pymysql"]))
def test_a_swallowed_deadlock_fails_the_block(target):
    driver, server = target
    take = sa.text("update stock set pieces = pieces - 1 where article = :article")

    def swallow_deadlock(app, place):
        with app.begin(savepoint_commits=True) as session:
            session.execute(take, {"article": "a"})
            session.commit()
            with rival(place), suppress(sa.exc.DBAPIError):
                session.execute(take, {"article": "b"})
            with suppress(sa.exc.DBAPIError):
                session.rollback()
            app.put(session, OrderPlaced("a"))

    with mysql_place(server) as place:
        app = application(place, place.engine(driver, poolclass=sa.NullPool))
        with pytest.raises((NoTransaction, sa.exc.DBAPIError), match=r"deadlock|1305"):
            swallow_deadlock(app, place)

        assert place.query("select count(*) from postroom_outbox") == [(0,)]


def test_sqlite_takes_the_write_lock_before_a_service_reads(simple, local):
    with (
        local.begin(savepoint_commits=True) as session,
        closing(sqlite3.connect(simple.store.path, timeout=0)) as other,
    ):
        session.get(Order, "a")

        with pytest.raises(sqlite3.OperationalError, match="locked"):
            other.execute("begin immediate")


@pytest.mark.parametrize("is_scoped", [False, True])
async def test_async_sessions(place, is_scoped):
    factory = async_sessionmaker(place.async_engine(poolclass=sa.NullPool))
    if is_scoped:
        factory = async_scoped_session(factory, asyncio.current_task)
    app = application(place, factory)

    async def place_order(name, error=None):
        async with app.begin(savepoint_commits=True) as session:
            order = Order(name)
            session.add(order)
            await session.commit()
            await session.refresh(order)
            app.put(session, OrderPlaced(order.id))
            if error:
                raise error
        return order.state

    state = await place_order("a")
    for error in (Changed, asyncio.CancelledError):
        with pytest.raises(error):
            await place_order("b", error)

    assert (state, place.orders(), place.keys()) == ("placed", ["a"], ["a"])


def test_removing_the_scoped_session_fails_the_block(simple, local, local_sessions):
    scoped = scoped_session(local_sessions)

    def remove():
        with local.begin(scoped, savepoint_commits=True):
            create(scoped, "a")
            scoped.remove()

    with pytest.raises(NoTransaction, match=r"remove\(\)"):
        remove()

    assert simple.orders() == []


@pytest.mark.parametrize("savepoint_commits", [False, True])
def test_in_a_handler_the_consumer_commits(place, app, savepoint_commits):
    app.consumer("tasks", broker=None, savepoint_commits=savepoint_commits)

    @app.task
    def place_order(context, name: str):
        with app.begin(context.connection, savepoint_commits=True) as session:
            create(session, name)
            context.put(OrderPlaced(name))
        if name == "b":
            raise Changed

    with Harness(app) as harness:
        for name in "ab":
            with app.begin() as session:
                place_order.defer(session, name)
        with pytest.raises(Changed):
            harness.drain()

        assert (place.orders(), harness.of(OrderPlaced)) == (["a"], [OrderPlaced("a")])


def test_a_handler_without_a_transaction_commits_its_block(simple, local):
    @local.task(transaction=False)
    def place_order(name: str):
        with local.begin(savepoint_commits=True) as session:
            create_and_put(local, session, name)

    with Harness(local) as harness:
        with local.begin() as session:
            place_order.defer(session, "a")
        harness.drain()

        assert (simple.orders(), harness.of(OrderPlaced)) == (["a"], [OrderPlaced("a")])


@pytest.mark.parametrize("is_joined", [False, True])
def test_an_eager_harness_runs_a_task_after_the_real_commit(simple, is_joined):
    engine = simple.engine(poolclass=sa.NullPool)
    app = application(simple, sessionmaker(engine))
    calls = []

    @app.task
    def welcome(name: str):
        calls.append(name)

    def sign_up():
        with app.begin(savepoint_commits=True) as session:
            welcome.defer(session, create(session, "a").id)
            session.commit()
            assert calls == []

    with Harness(app, eager=True) as harness:
        if is_joined:
            with engine.connect() as connection, connection.begin() as transaction:
                with harness.joined(connection):
                    sign_up()
                transaction.rollback()
        else:
            sign_up()

    assert (calls, simple.orders()) == (["a"], [] if is_joined else ["a"])


@pytest.mark.parametrize("is_async", [False, True])
def test_a_dependency_of_fastapi(simple, is_async):
    engine = simple.async_engine(poolclass=sa.NullPool) if is_async else plain_engine(simple)
    postroom = application(simple, engine)
    api = FastAPI()

    def get_session():
        with postroom.begin(savepoint_commits=True) as session:
            yield session

    async def get_async_session():
        async with postroom.begin(savepoint_commits=True) as session:
            yield session

    def place_order(name: str, session: Annotated[Session, Depends(get_session, scope="function")]):
        create_and_put(postroom, session, name)
        if name == "b":
            raise HTTPException(409)

    async def place_order_async(
        name: str, session: Annotated[AsyncSession, Depends(get_async_session, scope="function")]
    ):
        await session.run_sync(lambda inner: place_order(name, inner))

    api.post("/{name}")(place_order_async if is_async else place_order)
    with TestClient(api) as client:
        statuses = [client.post(f"/{name}").status_code for name in "ab"]

    assert (statuses, simple.orders(), simple.keys()) == ([200, 409], ["a"], ["a"])


def test_a_view_of_flask(simple):
    flask = Flask(__name__)
    flask.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{simple.store.path}"
    flask.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"poolclass": sa.NullPool}
    flask.config["POSTROOM_BROKER"] = "memory:"
    db = SQLAlchemy(flask)
    postroom = FlaskPostroom(db, flask)

    @flask.post("/<name>")
    def place_order(name):
        db.session.get(Order, name)  # as a login does, it begins a transaction
        with postroom.begin(db.session, savepoint_commits=True):
            create_and_put(postroom, db.session, name)
            if name == "b":
                abort(409)
        return name

    statuses = [flask.test_client().post(f"/{name}").status_code for name in "ab"]

    assert (statuses, simple.orders(), simple.keys()) == ([200, 409], ["a"], ["a"])


def test_the_errors_for_a_late_put_name_the_block(local, local_sessions):
    with local_sessions() as session:
        session.commit()
        with pytest.raises(NoTransaction, match="savepoint_commits=True"):
            local.sync_outbox.put(session, OrderPlaced("a"))
        create_and_put(local, session, "a")
        with pytest.raises(NoTransaction, match="savepoint_commits=True"):
            session.close()


def test_wrong_arguments(local, local_sessions):
    with pytest.raises(TypeError, match="only with savepoint_commits"):
        local.begin(local_sessions())
    with pytest.raises(TypeError, match="takes a SQLAlchemy session, not a sessionmaker"):
        local.begin(local_sessions, savepoint_commits=True)
    with pytest.raises(TypeError, match="twophase"):
        local.begin(local_sessions(twophase=True), savepoint_commits=True).__enter__()


@pytest.mark.parametrize("server", SERVERS[:1])
async def test_the_real_commit_wakes_the_relay(server):
    settings = Settings(broker="memory:", relay=RelayOptions(poll="1h"))
    with database(server.url) as url:
        async with Postroom.from_url(engine_url(url), settings=settings) as app:
            await app.store.migrate()
            async with app.running_relay():
                for count in (1, 2):  # the relay's start may find the first
                    with app.begin(savepoint_commits=True) as session:
                        app.put(session, OrderPlaced("a"))
                        session.commit()
                    await until(lambda count=count: len(app.broker.published) == count)

    assert len(app.broker.published) == 2


@pytest.mark.soak
def test_the_program_of_the_guide(tmp_path):
    page = list(blocks("docs/guides/sqlalchemy.md"))
    start = [block.title for block in page].index("accounts.py")

    follow(page[start : start + 2], tmp_path)

    with closing(sqlite3.connect(tmp_path / "accounts.db")) as connection:
        assert connection.execute("select email from users").fetchall() == [("ada@example.com",)]


KILLED = """
import asyncio, os, signal, sys
from sqlalchemy import create_engine, text
from postroom import Postroom

app = Postroom.from_engine(create_engine(sys.argv[1]), broker="memory:")

async def migrate():
    async with app:
        await app.store.migrate()

asyncio.run(migrate())
with app.begin() as session:
    session.execute(text("create table orders (id int)"))
for number in (1, 2):
    with app.begin(savepoint_commits=True) as session:
        session.execute(text(f"insert into orders values ({number})"))
        session.commit()
        if number == 2:
            os.kill(os.getpid(), signal.SIGKILL)
        app.put(session, {"id": number}, type="order.placed")
"""


@pytest.mark.soak
@pytest.mark.crash
def test_a_kill_after_the_services_commit_leaves_nothing(store_url):  # noqa: F811
    url = engine_url(store_url)

    ended = subprocess.run([sys.executable, "-c", KILLED, url], check=False, timeout=60)

    assert ended.returncode == -signal.SIGKILL
    with sa.create_engine(url, poolclass=sa.NullPool).connect() as connection:
        assert connection.scalars(sa.text("select id from orders")).all() == [1]
        assert connection.scalar(sa.text("select count(*) from postroom_outbox")) == 1
