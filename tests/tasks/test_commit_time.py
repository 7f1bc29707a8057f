"""The commit and the application's code around it count towards `time_limit`."""

import asyncio
import sqlite3
import subprocess
import threading
import time
from contextlib import asynccontextmanager, closing, contextmanager

import aiosqlite
import psycopg
import psycopg2
import pytest
from sqlalchemy import event, text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
from sqlalchemy.util import await_only

from postroom import Postroom, State
from postroom.consumer.attempts import stopping
from tests.support.running_tasks import drained, rows
from tests.support.stopping import COMMAND, ONCE, application, working
from tests.support.tasks import async_application
from tests.tasks.conftest import engine_url

pytestmark = pytest.mark.soak

LIMIT = 1
SLOW = 3 * LIMIT


class Base(DeclarativeBase):
    pass


class Invoice(Base):
    __tablename__ = "invoice"

    number: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture(autouse=True)
def interrupted(monkeypatch):
    """Has the reason for each replacement that was requested; the consumer keeps working."""
    reasons = []
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    monkeypatch.setattr(stopping, "request_replacement", lambda why, **_: reasons.append(why))
    return reasons


@pytest.fixture
def release():
    released = threading.Event()
    yield released
    released.set()


def prepare(url):
    """Create the table, and defer two calls of `bill`."""
    producer = application(url)

    @producer.task
    def bill(number: int): ...

    with producer.begin() as session:
        Base.metadata.create_all(session.connection())
    with producer.begin() as session:
        for number in (1, 2):
            bill.defer(session, number)
    return producer


def invoices(producer):
    with producer.begin() as session:
        return session.scalars(text("select number from invoice order by 1")).all()


async def handle_both(app, url):
    """Return the invoices and the errors of the dead letters."""
    async with working(app), await asyncio.to_thread(prepare, url) as producer:
        await drained(app)
        return invoices(producer), [row.error for row in await rows(app, State.DEAD)]


@pytest.mark.parametrize("name", ["before_commit", "before_flush", "after_flush"])
async def test_a_listener_that_hangs_is_ended(store_url, name, release):
    app = application(store_url)

    @app.task(time_limit=LIMIT)
    def bill(context, number: int):
        context.connection.add(Invoice(number=number))
        if number == 1:
            event.listen(context.connection, name, lambda *_: release.wait(120))

    numbers, (error,) = await handle_both(app, store_url)

    assert numbers == [2]
    assert "exceeded its time limit" in error


@pytest.mark.parametrize("name", ["before_commit", "before_flush"])
async def test_a_listener_of_an_async_session_that_hangs_is_ended(store_url, name):
    app = async_application(store_url)

    @app.task(time_limit=LIMIT)
    async def bill(context, number: int):
        context.connection.add(Invoice(number=number))
        if number == 1:
            session = context.connection.sync_session
            event.listen(session, name, lambda *_: await_only(asyncio.sleep(120)))

    numbers, (error,) = await handle_both(app, store_url)

    assert numbers == [2]
    assert "exceeded its time limit" in error


@pytest.mark.parametrize("place", ["before", "after"])
@pytest.mark.parametrize("client", ["sqlite3", "sqlalchemy", "aiosqlite"])
async def test_a_begin_that_hangs_after_its_yield_is_ended(tmp_path, client, place):  # noqa: C901
    url = f"sqlite:///{tmp_path}/shop.db"
    app = Postroom.from_url(url, broker="memory:")
    hanging = []

    def hangs_at(here, connection):
        return here == place and connection in hanging

    def notify(here, connection):
        while hangs_at(here, connection):
            time.sleep(0.01)

    @contextmanager
    def begin_sqlite3():
        with closing(sqlite3.connect(tmp_path / "shop.db", check_same_thread=False)) as connection:
            connection.execute("begin immediate")
            yield connection
            notify("before", connection)
            connection.commit()
            notify("after", connection)

    @contextmanager
    def begin_sqlalchemy():
        with app.begin() as session:
            yield session
            notify("before", session)
        notify("after", session)

    @asynccontextmanager
    async def begin_aiosqlite():
        async with aiosqlite.connect(tmp_path / "shop.db") as connection:
            await connection.execute("begin immediate")
            yield connection
            await asyncio.sleep(120 * hangs_at("before", connection))
            await connection.commit()
            await asyncio.sleep(120 * hangs_at("after", connection))

    def bill(context, number: int):
        if number == 1:
            hanging.append(context.connection)
        insert = f"insert into invoice values ({number})"  # noqa: S608
        return context.connection.execute(text(insert) if client == "sqlalchemy" else insert)

    def bill_sync(context, number: int):
        bill(context, number)

    async def bill_async(context, number: int):
        await bill(context, number)

    begin = {"sqlite3": begin_sqlite3, "sqlalchemy": begin_sqlalchemy, "aiosqlite": begin_aiosqlite}
    app.consumer("tasks", broker=None, begin=begin[client], poll=0.05, retry=ONCE)
    app.task(name="bill", time_limit=LIMIT)(bill_async if client == "aiosqlite" else bill_sync)

    numbers, errors = await handle_both(app, url)

    assert numbers == ([2] if place == "before" else [1, 2])
    assert ["exceeded its time limit" in error for error in errors] == [True] * (place == "before")


@pytest.fixture
def slow_commits(store_url):
    """The URL of a PostgreSQL database in which the commit of invoice 1 is slow."""
    if not store_url.startswith("postgresql"):
        pytest.skip("it needs a deferred trigger")
    with psycopg.connect(store_url) as connection:
        connection.execute(
            "create table invoice (number integer primary key);"
            "create function stall() returns trigger language plpgsql as "
            f"'begin perform pg_sleep({SLOW}); return null; end';"
            "create constraint trigger stall after insert on invoice initially deferred "
            "for each row when (new.number = 1) execute function stall()"
        )
    return store_url


async def test_an_abandoned_commit_that_succeeds_is_not_repeated(slow_commits, interrupted):
    app = Postroom.from_url(engine_url(slow_commits), broker="memory:")
    calls = []

    @contextmanager
    def begin():
        with closing(psycopg2.connect(slow_commits)) as connection, connection:
            connection.cursor().execute("select 1")
            yield connection

    app.consumer("tasks", broker=None, begin=begin, poll=0.05, retry=ONCE)

    @app.task(time_limit=LIMIT)
    def bill(context, number: int):
        calls.append(number)
        context.connection.cursor().execute("insert into invoice values (%s)", [number])

    assert await handle_both(app, slow_commits) == ([1, 2], [])
    assert sorted(calls) == [1, 2]
    assert "exceeded its time limit" in interrupted[0]


@pytest.mark.parametrize("make_app", [application, async_application])
async def test_a_slow_commit_of_a_session_is_ended(slow_commits, make_app):
    app = make_app(slow_commits)

    def bill(context, number: int):
        context.connection.add(Invoice(number=number))

    async def bill_async(context, number: int):
        bill(context, number)

    app.task(name="bill", time_limit=LIMIT)(bill if make_app is application else bill_async)

    numbers, errors = await handle_both(app, slow_commits)

    # The server may finish the commit before it gets the cancellation.
    assert (numbers, len(errors)) in [([2], 1), ([1, 2], 0)]
    assert all("exceeded its time limit" in error for error in errors)


async def test_a_commit_that_ends_before_the_interruption_succeeds(
    slow_commits, monkeypatch, interrupted
):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 3600)
    app = application(slow_commits)

    @app.task(time_limit=LIMIT)
    def bill(context, number: int):
        context.connection.add(Invoice(number=number))

    assert await handle_both(app, slow_commits) == ([1, 2], [])
    assert interrupted == []


DJANGO_PROGRAM = """
import time
from contextlib import contextmanager
import django
from django.conf import settings
from django.db import connection, transaction
from postroom import Postroom, RetryPolicy

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
settings.configure(DATABASES={"default": database})
django.setup()
app = Postroom.from_url("sqlite:///shop.db")
hanging = []

def notify():
    while hanging:
        time.sleep(0.01)

@contextmanager
def begin():
    with transaction.atomic():
        yield transaction.get_connection()
        try:
            notify()
        finally:
            hanging.clear()

app.consumer("tasks", broker=None, begin=begin, retry=RetryPolicy(max_attempts=1))

@app.task(name="bill", time_limit=0.5)
def bill(number: int):
    connection.cursor().execute("insert into invoice values (%s)", [number])
    if number == 1:
        hanging.append(number)
"""


async def test_a_begin_that_hangs_in_djangos_atomic_block_is_ended(tmp_path):
    (tmp_path / "shop.py").write_text(DJANGO_PROGRAM)
    url = f"sqlite:///{tmp_path}/shop.db"
    async with application(url) as app:
        await app.store.migrate()
    producer = prepare(url)

    command = [*COMMAND, "run", "--until-empty"]
    await asyncio.to_thread(subprocess.run, command, cwd=tmp_path, check=False, timeout=120)

    assert invoices(producer) == [2]
