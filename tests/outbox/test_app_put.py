"""`Postroom.put` with sessions and connections."""

import gc
import random
from contextlib import nullcontext, suppress
from datetime import UTC, datetime, timedelta

import pytest
from sqlalchemy import event
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from postroom import Postroom, Settings
from postroom.errors import InvalidMessage, NoTransaction, PutRefused
from postroom.integrations.sqlalchemy import SessionOutbox
from tests.integrations.conftest import Changed, Order, OrderPlaced
from tests.support.engines import app, engine, on_sqlite

__all__ = ["app", "engine"]

UNCOMMITTED = "a session ended without a commit"


def test_a_first_put_is_written_after_the_business_rows(app, engine, place):
    statements = []
    event.listen(engine, "before_cursor_execute", lambda *call: statements.append(call[2].lower()))
    with Session(engine) as session:
        app.put(session, OrderPlaced("1"))
        session.add(Order("1"))
        session.commit()

    assert ["postroom_outbox" in sql for sql in statements if "insert" in sql] == [False, True]
    assert place.keys() == ["1"]


async def test_only_an_async_connection_needs_await(app, place, caplog):
    engine = place.async_engine()
    async with AsyncSession(engine) as session:
        app.put(session, OrderPlaced("1"))
        (message,) = await app.put(session, OrderPlaced("2"))
        await app.put(await session.connection(), OrderPlaced("3"))
        await session.commit()
        with pytest.warns(RuntimeWarning, match="never awaited"):
            app.put(await session.connection(), OrderPlaced("forgotten"))
        with pytest.raises(TypeError, match="not awaited before the commit"):
            await session.commit()
    await engine.dispose()

    assert (message.key, place.keys()) == ("2", ["1", "2", "3"])
    assert __file__ in caplog.text


@pytest.mark.soak_except("psycopg-False", "psycopg2-True")
@pytest.mark.parametrize("bound", [False, True])
def test_mixed_puts_and_savepoints_keep_their_order(app, engine, place, bound):
    """Compare with a list of the keys at each level of savepoints."""
    sessions, own = sessionmaker(engine), SessionOutbox(app.store)
    session, choices = (own.bind(sessions) if bound else sessions)(), random.Random(1)  # noqa: S311
    committed, number = [], 0
    for _ in range(40):
        blocks, keys, has_put = [session.begin()], [[]], False
        for action in choices.choices("aaaocinnrs", k=8):
            placed = OrderPlaced(str(number := number + 1))
            if action == "n":
                blocks.append(session.begin_nested())
                keys.append([])
            elif action in "rs" and len(blocks) > 1:
                inner, savepoint = keys.pop(), blocks.pop()
                (savepoint.commit if action == "s" else savepoint.rollback)()
                keys[-1] += inner if action == "s" else []
            elif action in "aoci":
                outbox = {"i": app.sync_outbox, "o": own if bound and has_put else app}.get(
                    action, app
                )
                outbox.put(session.connection() if action == "c" else session, placed)
                has_put = has_put or action == "a"
                keys[-1].append(placed.order_id)
        end = choices.choice([session.commit, blocks[0].commit, session.rollback, session.close])
        is_commit = getattr(end, "__name__", "") == "commit"
        with nullcontext() if is_commit else suppress(NoTransaction):  # a close after a late put
            end()
        committed += [key for level in keys for key in level if is_commit]
    session.close()

    assert place.keys() == committed


@on_sqlite
def test_a_shared_queue_keeps_the_routes_of_each_outbox(app, engine, place):
    own = SessionOutbox(app.store)
    with own.bind(sessionmaker(engine)).begin() as session:
        own.put(session, OrderPlaced("1"))
        app.put(session, OrderPlaced("2"))

    assert place.rows("key, route") == [("1", "default"), ("2", "orders")]


@on_sqlite
@pytest.mark.parametrize("moment", ["before_commit", "before_flush", "after_flush"])
@pytest.mark.parametrize("savepoint", ["none", "open", "released"])
def test_a_first_put_from_a_listener_is_written(app, engine, place, moment, savepoint):
    with Session(engine) as session, session.begin():
        event.listen(session, moment, lambda *_: app.put(session, OrderPlaced("1")), once=True)
        nested = None if savepoint == "none" else session.begin_nested()
        session.add(Order("1"))
        if savepoint == "released":
            nested.commit()
            session.begin_nested()

    assert place.keys() == place.orders() == ["1"]


@on_sqlite
def test_a_put_after_the_commit_is_refused_or_logged(app, engine, place, caplog):
    session = Session(engine)
    session.commit()
    app.put(session, OrderPlaced("1"))
    with pytest.raises(NoTransaction, match="came after the commit"):
        session.close()
    app.put(session, OrderPlaced("2"))
    del session
    gc.collect()
    assert caplog.text.count("came after the commit") == 1

    with Session(engine) as late:
        event.listen(late, "after_commit", lambda _: app.put(late, OrderPlaced("3")))
        with pytest.raises(NoTransaction):
            late.commit()
    with Session(engine, autobegin=False) as manual, pytest.raises(NoTransaction):
        app.put(manual, OrderPlaced("4"))
    assert place.keys() == []


@on_sqlite
def test_a_failure_drops_the_message_without_a_warning(app, engine, place, caplog):
    sessions = scoped_session(sessionmaker(engine))
    with pytest.raises(Changed), sessions():  # noqa: PT012
        app.put(sessions, OrderPlaced("1"))
        raise Changed
    app.put(sessions, OrderPlaced("2"))
    sessions.add_all([Order("2"), Order("2")])
    with pytest.raises(IntegrityError):
        sessions.commit()
    sessions.rollback()
    app.put(sessions, OrderPlaced("3"))
    sessions.commit()
    sessions.remove()

    assert place.keys() == ["3"]
    assert UNCOMMITTED not in caplog.text


def test_a_queued_message_can_be_moved_and_cancelled(app, place):
    later = datetime.now(UTC) + timedelta(hours=1)
    with app.begin() as session:
        (first,) = app.put(session, OrderPlaced("1"), deliver_at=later)
        assert app.cancel(session, first.id) == 1
        (second,) = app.put(session, OrderPlaced("2"), deliver_at=later)
        assert app.move(session, second.id, deliver_at=later + timedelta(hours=1)) == 1

    assert place.keys() == ["2"]


@on_sqlite
def test_wrong_arguments_are_refused(app, engine, place):
    with pytest.raises(PutRefused, match="as the first argument"):
        app.put(OrderPlaced("1"))
    with app.begin() as session, pytest.raises(InvalidMessage):
        app.put(session, object())
    with Session(engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
        app.put(session, OrderPlaced("1"))
        session.add(Order("1"))
        with pytest.raises(NoTransaction, match="AUTOCOMMIT"):
            session.commit()
        session.close()
        session.get(Order, "1")
        with pytest.raises(NoTransaction, match="AUTOCOMMIT"):
            app.put(session, OrderPlaced("1"))

    assert place.keys() == place.orders() == []


@on_sqlite
def test_an_application_from_settings_puts_too(engine, place):
    app = Postroom(Settings(), store=place.store)
    with Session(engine) as session:
        app.put(session, OrderPlaced("1"))
        session.commit()

    assert place.keys() == ["1"]


def test_the_owner_of_a_sessions_connection_may_commit(app, engine, place):
    with engine.begin() as connection, Session(connection) as session:
        session.add(Order("1"))
        app.put(session, OrderPlaced("1"))
        session.flush()

    assert place.keys() == place.orders() == ["1"]


@on_sqlite
async def test_a_put_can_follow_a_query_of_an_async_session(app, place):
    engine = place.async_engine()
    async with AsyncSession(engine) as session:
        await session.connection()
        app.put(session, OrderPlaced("1"))
        await session.commit()
    await engine.dispose()

    assert place.keys() == ["1"]


@on_sqlite
@pytest.mark.parametrize("same_thread", [False, True])
async def test_a_put_on_aiosqlite_with_autocommit_is_refused(app, engine, place, same_thread):
    url = engine.url.set(drivername="sqlite+aiosqlite")
    arguments = {"autocommit": True, "check_same_thread": same_thread}
    autocommitting = create_async_engine(url, connect_args=arguments)
    steps = []

    async def put_and_commit():
        async with AsyncSession(autocommitting) as session:
            await session.connection()
            app.put(session, OrderPlaced("1"))
            steps.append("put")
            await session.commit()

    with pytest.raises(NoTransaction, match=r"(?i)autocommit"):
        await put_and_commit()
    await autocommitting.dispose()

    assert steps == (["put"] if same_thread else [])
    assert place.keys() == []


async def test_an_async_session_on_a_connection_must_commit_first(app, place):
    engine = place.async_engine()

    async def announce(name, ending):
        async with engine.begin() as connection:
            session = AsyncSession(connection)
            app.put(session, OrderPlaced(name))
            await getattr(session, ending)()

    with pytest.raises(PutRefused, match=r"Call session\.commit"):
        await announce("1", "close")
    await announce("2", "commit")
    await engine.dispose()

    assert place.keys() == ["2"]


@pytest.mark.parametrize("collected", [False, True])
@pytest.mark.parametrize("ending", ["close", "flush"])
def test_an_outer_commit_cannot_pass_a_bound_outbox(engine, place, collected, ending):
    outbox = SessionOutbox(place.store)
    if collected:
        outbox.collect(Order, Order.pull_events)

    def place_order(name, ending):
        with engine.begin() as connection:
            session = outbox.bind(Session(connection))
            session.add(Order(name))
            outbox.put(session, *[] if collected else [OrderPlaced(name)])
            session.flush()
            getattr(session, ending)()

    with pytest.raises(PutRefused, match=r"Call session\.commit"):
        place_order("1", ending)
    place_order("2", "commit")

    assert place.keys() == place.orders() == ["2"]
