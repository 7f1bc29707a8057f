"""A put after the last commit, in the error of the close or in the log."""

import asyncio
import gc
import inspect
import logging
import subprocess
import sys
import unittest
from contextlib import contextmanager, suppress
from typing import Annotated, Any

import pytest
import sqlmodel
from fastapi import Depends, FastAPI, HTTPException
from flask import Flask, abort
from flask_sqlalchemy import SQLAlchemy
from litestar import Litestar, post
from litestar.di import NamedDependency, Provide
from litestar.exceptions import NotFoundException
from litestar.testing import TestClient as LitestarClient
from sqlalchemy import event, insert, select, text, update
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from postroom import Postroom
from postroom.connections.sqlalchemy import begin_immediately
from postroom.errors import NoTransaction
from postroom.integrations.flask import FlaskPostroom
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.testing.harness import Harness
from tests.integrations.conftest import Changed, Order, OrderPlaced, place, template  # noqa: F401
from tests.support.asgi import TestClient
from tests.support.engines import (
    engine,  # noqa: F401
    on_sqlite,
)

# ruff: noqa: F811
pytestmark = on_sqlite
PLACED = OrderPlaced("1")
READ = select(Order.id)


@pytest.fixture
def app(place, engine):
    return Postroom.from_engine(engine, store=place.store, broker="memory:")


@pytest.fixture
async def async_engine(place):
    engine = place.async_engine()
    yield engine
    await engine.dispose()


@pytest.fixture
def expect(caplog):
    """Run a block in a harness; a close, or else the log, must name the appended lines."""

    @contextmanager
    def expecting(app, *, raises=True):
        lines, raised = [], []
        try:
            with Harness(app):
                yield lines
                if not raises:
                    gc.collect()
        except NoTransaction as error:
            raised = str(error).splitlines()
        records = [record for record in caplog.records if record.name == "postroom.outbox"]
        logged = [record.getMessage() for record in records]
        failures, others = (raised, logged) if raises else (logged, raised)
        assert others == []
        assert {record.levelno for record in records} <= {logging.ERROR}
        assert [failure.split(" came after")[0] for failure in failures] == [
            f"the put at {line}" for line in lines
        ]
        assert all("Call put() or defer() before" in failure for failure in failures)

    return expecting


def here(_result=None):
    return f"{__file__}:{inspect.currentframe().f_back.f_lineno}"


@pytest.mark.parametrize("kind", [Session, sqlmodel.Session])
def test_each_way_to_put_names_its_line(app, engine, expect, kind):
    own = SessionOutbox(app.store)

    @app.task
    def welcome(name: str) -> None: ...

    debounced = welcome.using(unique="ada", unique_for="until_start")
    with expect(app) as lines, own.bind(sessionmaker(engine, class_=kind))() as session:
        session.add(order := Order("1"))
        session.commit()
        lines.append(here(app.put(session, PLACED)))
        session.refresh(order)
        lines.append(here(welcome.defer(session, name="ada")))
        lines.append(here(debounced.defer(session, name="ada")))
        lines.append(here(own.put(session, PLACED)))
        lines.append(here(app.sync_outbox.put(session, PLACED)))
        lines.append(here(app.put(session.connection(), PLACED)))


def test_an_earlier_exception_or_a_clean_exit_excuses_no_put(app, engine, expect):
    with expect(app) as lines:
        try:
            int("declined")
        except ValueError:
            with Session(engine) as session:
                session.commit()
                lines.append(here(app.put(session, PLACED)))
    with expect(app) as lines, Session(engine) as session:
        session.commit()
        lines.append(here(app.put(session, PLACED)))
        raise SystemExit(0)


async def test_nor_does_a_clean_exit_from_async_code(async_engine, expect):
    app = Postroom.from_engine(async_engine, broker="memory:")

    with expect(app) as lines, suppress(SystemExit):
        async with AsyncSession(async_engine) as session:
            await session.commit()
            lines.append(here(app.put(session, PLACED)))
            raise SystemExit(0)


SCRIPT = """
import sys
from sqlalchemy import create_engine
from sqlalchemy.orm import Session
from postroom import Message, Postroom

engine = create_engine("sqlite:///shop.db")
app = Postroom.from_engine(engine)
kept = Session(engine)

def main(session):
    session.commit()
    app.put(session, Message(type="placed", payload=b""))
    return {code}

sys.exit(main({session}))
"""


@pytest.mark.slow
@pytest.mark.parametrize(("session", "code"), [("kept", 0), ("Session(engine)", 3)])
@pytest.mark.usefixtures("place")
def test_a_script_that_ends_with_sys_exit_is_reported(tmp_path, session, code):
    (tmp_path / "script.py").write_text(SCRIPT.format(session=session, code=code))

    result = subprocess.run(
        [sys.executable, "script.py"], cwd=tmp_path, capture_output=True, text=True, check=False
    )

    assert result.returncode == code
    assert result.stderr.count("script.py:13 came after the commit") == 1


CHANGES = {
    "add": lambda session: session.add(Order("2")),
    "flush": lambda session: (session.add(Order("2")), session.flush()),
    "update": lambda session: session.execute(update(Order).values(id="2")),
    "no-row": lambda session: session.execute(update(Order).where(Order.id == "").values(id="2")),
    "returning": lambda session: session.execute(update(Order).values(id="2").returning(Order.id)),
    "bulk": lambda session: session.execute(
        insert(Order), [{"id": "2", "state": "new", "version": 1}]
    ),
    "text": lambda session: session.execute(text("delete from orders")),
    "connection": lambda session: session.connection().execute(Order.__table__.delete()),
}


@pytest.mark.parametrize("is_put_first", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_a_put_that_is_dropped_with_other_changes_is_no_error(
    app, engine, caplog, change, is_put_first
):
    with Harness(app), Session(engine) as session:
        session.add(Order("1"))
        session.commit()
        if is_put_first:
            app.put(session, PLACED)
        CHANGES[change](session)
        app.put(session, PLACED)
        session.close()

    assert [record.levelno for record in caplog.records] == [logging.WARNING]


def test_nor_is_it_in_an_outer_transaction(app, engine):
    begin_immediately(engine)

    with Harness(app) as outbox, engine.connect() as connection, connection.begin():
        with (
            outbox.joined(connection),
            Session(connection, join_transaction_mode="create_savepoint") as session,
        ):
            session.commit()
            CHANGES["update"](session)
            app.put(session, PLACED)
        outbox_rows = connection.scalar(text("select count(*) from postroom_outbox"))

    assert outbox_rows == 0


@pytest.mark.parametrize("change", ["flush", "update"])
def test_a_session_with_other_changes_that_nobody_closes_warns(app, engine, caplog, change):
    session = Session(engine)
    session.commit()
    app.put(session, PLACED)
    CHANGES[change](session)
    connection = session.connection()

    del session
    gc.collect()
    connection.close()

    assert [record.levelno for record in caplog.records] == [logging.WARNING]


def test_a_raw_query_is_no_other_change(app, engine, expect):
    with expect(app) as lines, Session(engine) as session:
        session.commit()
        session.execute(text("select 1"))
        lines.append(here(app.put(session, PLACED)))


@pytest.mark.parametrize("ending", ["remove", "collect"])
def test_a_scoped_session_is_removed_or_only_collected(app, engine, expect, ending):
    sessions = scoped_session(sessionmaker(engine))

    def place_order():
        sessions.commit()
        return here(app.put(sessions, PLACED))

    with expect(app, raises=ending == "remove") as lines:
        lines.append(place_order())
        (sessions.remove if ending == "remove" else sessions.registry.clear)()


async def test_async_sessions(async_engine, expect):
    sessions = async_scoped_session(async_sessionmaker(async_engine), asyncio.current_task)
    app = Postroom.from_engine(sessions, broker="memory:")

    with expect(app) as lines:
        async with AsyncSession(async_engine) as session:
            await session.commit()
            lines.append(here(app.put(session, PLACED)))
            lines.append(here(await app.put(session, PLACED)))
            await session.execute(READ)
            lines.append(here(await app.outbox.put(session, PLACED)))
    with expect(app) as lines:
        await sessions.commit()
        lines.append(here(app.put(sessions, PLACED)))
        await sessions.remove()


@pytest.mark.parametrize("ending", ["commit", "rollback", "close", "raise"])
def test_only_a_plain_close_is_reported(app, engine, expect, ending):
    opened = Session(engine)

    with expect(app) as lines, suppress(Changed), opened:
        opened.execute(READ)
        opened.commit()
        opened.execute(READ)
        line = here(app.put(opened, PLACED))
        if ending == "raise":
            raise Changed
        lines.extend([line] if ending == "close" else [])
        getattr(opened, ending)()


@pytest.mark.parametrize("closing", ["async with", "finally"])
async def test_an_exception_in_async_code_is_silent(async_engine, expect, closing):
    app = Postroom.from_engine(async_engine, broker="memory:")
    opened = AsyncSession(async_engine)

    async def put_late():
        await opened.execute(READ)
        await opened.commit()
        await opened.execute(READ)
        await app.put(opened, PLACED)

    with expect(app), suppress(Changed):
        if closing == "async with":
            async with opened:
                await put_late()
                raise Changed
        try:
            await put_late()
            raise Changed
        finally:
            await opened.close()


def test_a_savepoint_drops_only_its_own_puts(app, engine, expect):
    begin_immediately(engine)

    with expect(app) as lines, Session(engine) as session:
        session.commit()
        with session.begin_nested():
            lines.append(here(app.put(session, PLACED)))
        savepoint = session.begin_nested()
        with session.begin_nested():
            app.put(session, PLACED)
        savepoint.rollback()


def test_a_commit_that_fails_is_silent(app, engine, expect):
    def refuse(_session):
        raise Changed

    with expect(app), Session(engine) as session:
        session.commit()
        app.put(session, PLACED)
        event.listen(session, "before_commit", refuse)
        with pytest.raises(Changed):
            session.commit()


@pytest.mark.parametrize("status", [200, 409, 500])
def test_flask_reports_at_its_teardown_unless_the_view_raises(engine, expect, status):
    flask = Flask(__name__)
    flask.config |= {"SQLALCHEMY_DATABASE_URI": engine.url, "POSTROOM_BROKER": "memory:"}
    db = SQLAlchemy(flask)
    postroom = FlaskPostroom(db, flask)

    @flask.post("/")
    def place_order():
        db.session.commit()
        line = here(postroom.put(db.session, PLACED))
        lines.extend([line] if status == 200 else [])
        if status == 500:
            raise Changed
        return line if status == 200 else abort(status)

    with expect(postroom.for_app(flask)) as lines:
        assert flask.test_client().post("/").status_code == status != 200
    with flask.app_context():
        db.engine.dispose()


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("status", [200, 409])
def test_a_fastapi_dependency(engine, async_engine, expect, is_async, status):
    app, api = Postroom.from_engine(async_engine if is_async else engine), FastAPI()

    def sync_session():
        with Session(engine) as session:
            yield session

    async def async_session():
        async with AsyncSession(async_engine) as session:
            yield session

    def put_late(session):
        line = here(app.put(session, PLACED))
        if status != 200:
            raise HTTPException(status)
        lines.append(line)

    @api.post("/False")
    def place_order(session: Annotated[Any, Depends(sync_session)]):
        session.commit()
        return put_late(session)

    @api.post("/True")
    async def place_order_async(session: Annotated[Any, Depends(async_session)]):
        await session.commit()
        return put_late(session)

    with expect(app) as lines:
        assert TestClient(api).post(f"/{is_async}").status_code == status != 200


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("error", "status"), [(None, 500), (NotFoundException, 404)])
def test_a_litestar_dependency(engine, async_engine, place, is_async, error, status):
    app, raised = Postroom.from_engine(async_engine if is_async else engine), []

    def sync_session():
        with Session(engine) as session:
            yield session

    async def async_session():
        async with AsyncSession(async_engine) as session:
            yield session

    @post("/", dependencies={"session": Provide(async_session if is_async else sync_session)})
    async def place_order(session: NamedDependency[Any]) -> None:
        await session.commit() if is_async else session.commit()
        app.put(session, PLACED)
        if error:
            raise error

    def note(exception, _scope):
        raised.append(exception)

    api = Litestar([place_order], after_exception=[note], logging_config=None)
    with LitestarClient(api, raise_server_exceptions=False) as client:
        assert client.post("/").status_code == status

    assert [type(each) for each in raised] == [error or NoTransaction]
    assert place.keys() == []


def test_the_close_raises_once_and_leaves_a_usable_session(app, engine, place):
    session = Session(engine)
    session.commit()
    app.put(session, OrderPlaced("late"))
    session.execute(READ)

    with pytest.raises(NoTransaction, match="came after the commit"):
        session.close()
    assert engine.pool.checkedout() == 0
    app.put(session, PLACED)
    session.commit()
    session.close()

    assert place.keys() == ["1"]


def test_a_change_that_was_not_flushed_prevents_the_error(app, engine, place):
    with Session(engine) as session:
        session.commit()
        app.put(session, PLACED)
        session.add(Order("2"))

    assert place.keys() == []


def test_a_test_that_rolls_back_gets_the_same_error(app, engine, expect):
    begin_immediately(engine)

    with (
        expect(app) as lines,
        engine.connect() as connection,
        connection.begin(),
        Session(connection, join_transaction_mode="create_savepoint") as session,
    ):
        session.commit()
        lines.append(here(app.put(session, PLACED)))


@pytest.mark.parametrize("kind", ["context", "joined", "own"])
def test_a_late_put_on_a_session_of_a_task_fails_the_attempt(app, engine, kind):
    @app.task(transaction=kind != "own")
    def place_order(context):
        with context.connection if kind == "context" else Session(engine) as session:
            session.add(Order("1"))
            session.commit()
            app.put(session, PLACED)

    with Harness(app) as outbox:
        with app.begin() as session:
            place_order.defer(session)

        with pytest.raises(NoTransaction, match="the put at"):
            outbox.drain()


def test_the_owner_of_the_connection_may_still_commit(app, engine, place, caplog):
    with engine.begin() as connection, Session(connection) as session:
        session.commit()
        app.put(session, PLACED)
    del session
    gc.collect(1)

    assert (place.keys(), caplog.text) == (["1"], "")


@pytest.fixture
def session_of_the_test(app, engine):
    with Harness(app), Session(engine) as session:
        yield session


def test_a_fixture_may_close_its_session_without_a_commit(app, session_of_the_test):
    session_of_the_test.commit()

    (message,) = app.put(session_of_the_test, PLACED)

    assert message.key == "1"  # and the fixture's teardown passes


def test_a_test_case_rolls_back_before_it_closes_its_session(app, engine):
    class Case(unittest.TestCase):
        def runTest(self):  # noqa: N802
            self.enterContext(Harness(app))
            session = self.enterContext(Session(engine))
            self.addCleanup(session.rollback)
            session.commit()
            app.put(session, PLACED)

    result = Case().run(unittest.TestResult())

    assert (result.testsRun, result.failures, result.errors) == (1, [], [])
