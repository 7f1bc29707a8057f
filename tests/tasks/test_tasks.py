"""Declaring, deferring and running tasks."""

import gc
import json
import threading
import traceback
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial

import pytest
import sqlalchemy as sa
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy
from pydantic import BaseModel
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from postroom import Context, Postroom, RetryPolicy, State
from postroom.errors import InvalidMessage, SettingsError
from postroom.integrations.flask import FlaskPostroom
from postroom.message import SENSITIVE
from postroom.testing.harness import Harness
from tests.support.tasks import TWICE, app, application, effects, run_all, write
from tests.tasks.conftest import engine_url

__all__ = ["app"]


class Address(BaseModel):
    city: str


@dataclass
class Line:
    price: Decimal


@pytest.fixture
def app_on_each(store_url):
    yield from application(engine_url(store_url))


async def test_tasks_commit_with_the_session_and_a_failed_one_runs_its_hook(app_on_each):
    app = app_on_each
    attempts = []

    @app.task(retry=TWICE)
    def charge(context, order: int, currency: str = "EUR"):
        attempts.append(order)
        write(context, f"charged {order} {currency}")
        if order == 2:
            raise ValueError("declined")

    @charge.on_failure
    def cancel(context, error, order, currency):
        write(context, f"cancelled {order} {currency}: {error}")

    with app.begin() as session:
        charge.defer(session, 1)
        (failing,) = charge.defer(session, order=2)
    with app.begin() as session:
        charge.defer(session, 3)
        session.rollback()

    (dead,) = await run_all(app)

    assert effects(app) == ["cancelled 2 EUR: ValueError: declined", "charged 1 EUR"]
    assert sorted(attempts) == [1, 2, 2]
    assert dead.message.id == failing.id


async def test_a_failing_hook_becomes_a_dead_letter_and_stays_sensitive(app):
    @app.task(transaction=False, retry=TWICE, sensitive=True)
    def send(token: str):
        raise ValueError(token)

    @send.on_failure
    async def report(error, token):
        raise KeyError(error, token)

    with app.begin() as session:
        (task,) = send.defer(session, "hunter2")

    rows = await run_all(app)

    assert [row.message.type for row in rows] == [task.type, f"{task.type}:failed"]
    assert rows[1].message.headers["causation-id"] == task.id
    for row in rows:
        assert SENSITIVE in row.message.headers
        assert "hunter2" not in f"{row.error} {row.message.headers}"


async def test_arguments_arrive_with_their_types(app):
    received = []
    given = (Address(city="Köln"), [Line(Decimal("1.10"))], datetime(2030, 1, 1, tzinfo=UTC))

    @app.task(transaction=False)
    def ship(address: Address, lines: "list[Line]", at: datetime, note=None):
        received.append((address, lines, at, note))

    with app.begin() as session:
        ship.defer(session, *given)
    await run_all(app)

    assert received == [(*given, None)]


async def test_calls_with_one_key_run_in_order_through_a_retry(app):
    done, failed = [], []

    @app.task(key="account", transaction=False, retry=TWICE)
    def post(number: int, account: int = 7):
        if not failed:
            failed.append(number)
            raise OSError
        done.append((account, number))

    with app.begin() as session:
        keys = [post.defer(session, number)[0].key for number in range(5)]
    await run_all(app)

    assert (keys, done) == (["7"] * 5, [(7, number) for number in range(5)])


async def test_using_sets_a_delay_a_key_and_a_unique_value_for_its_copy_only(app):
    done = []

    @app.task(transaction=False)
    def remind(number: int):
        done.append(number)

    with app.begin() as session:
        before = datetime.now(UTC)
        (later,) = remind.using(delay="1h").using(key="a").defer(session, 1)
        assert remind.using(unique="x").defer(session, 2)
        assert not remind.using(unique="x").defer(session, 3)
        remind.defer(session, 4)

    (scheduled,) = await run_all(app)

    assert sorted(done) == [2, 4]
    assert (scheduled.message.id, later.key) == (later.id, "a")
    assert later.deliver_at >= before + timedelta(hours=1)


@pytest.mark.parametrize("transaction", [True, False])
async def test_a_task_defers_another_only_if_it_succeeds(app, transaction):
    done = []

    @app.task(transaction=False)
    def second(attempt: int):
        done.append(attempt)

    @app.task(transaction=transaction, retry=TWICE)
    def first(context):
        second.defer(context, context.attempt)
        if context.attempt == 1:
            raise OSError

    with app.begin() as session:
        first.defer(session)
    await run_all(app)

    assert done == [2]


async def test_async_tasks_on_an_async_engine(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/shop.db")
    app = Postroom.from_engine(engine)
    done = []

    @app.task
    async def first(context, number: int):
        await second.defer(context, number)

    @app.task(transaction=False)
    def second(number: int):
        done.append(number)

    async with app:
        await app.store.migrate()
    async with app.begin() as session:
        first.defer(session, 1)
        await first.defer(session, 2)
    async with engine.begin() as connection:
        await first.defer(connection, 3)
    async with engine.connect() as connection:
        first.defer(connection, 4).close()
        gc.collect()
    await run_all(app)
    await engine.dispose()

    assert sorted(done) == [1, 2, 3]
    assert f"at {__file__}:" in caplog.text  # the call without `await`


async def test_a_worker_waits_for_an_unknown_argument_and_refuses_a_missing_one(app):
    @app.task(transaction=False)
    def send(user: int):
        raise AssertionError(user)

    with app.begin() as session:
        (template,) = send.defer(session, 1)
        session.rollback()
    with app.begin() as session:
        newer = replace(template, payload=json.dumps({"user": 1, "language": "de"}).encode())
        app.put(session, newer, replace(template, payload=b"{}", id=template.id[:-4] + "0000"))

    waiting, dead = await run_all(app, until_only=(State.WAITING, State.DEAD))

    assert (waiting.state, waiting.attempts) == (State.WAITING, 0)
    assert "has no parameter language" in waiting.error
    assert dead.state is State.DEAD
    assert "missing required field `user`" in dead.error


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({}, TypeError, "send.defer.*missing.*user"),
        ({"user": 1, "usr": 1}, TypeError, "unexpected keyword argument 'usr'"),
        ({"user": "7"}, InvalidMessage, "send .*Expected `int`, got `str` - at `\\$.user`"),
        ({"user": object()}, InvalidMessage, r"send\['user'\] .* JSON cannot represent"),
        (
            {"user": 1, "at": "2030-01-01T00:00:00Z"},
            InvalidMessage,
            r"send\['at'\] \(from str to datetime\) would decode",
        ),
        ({"user": 1, "extra": Line(Decimal(1))}, InvalidMessage, r"send\['extra'\] .* annotate"),
    ],
)
def test_a_wrong_argument_is_refused_at_defer(app, arguments, error, text):
    @app.task
    def send(user: int, at: datetime | None = None, extra=None): ...

    with app.begin() as session, pytest.raises(error, match=text):
        send.defer(session, **arguments)

    with app.begin() as session:
        assert session.scalar(sa.text("select count(*) from postroom_outbox")) == 0


def plain(user: int): ...
def late_context(user: int, context): ...
def misnamed(ctx: Context, user: int): ...
def with_session(session: Session): ...
def undefined(user: "Missing"): ...  # noqa: F821
async def coroutine(): ...
def generator():
    yield


@pytest.mark.parametrize(
    ("declare", "text"),
    [
        (lambda app: app.task(late_context), "must be its first parameter"),
        (lambda app: app.task(misnamed), "name the first parameter `context`"),
        (lambda app: app.task(with_session), "context.connection"),
        (lambda app: app.task(plain).defer(object(), 1, delay=5), r"plain.using\(delay="),
        (lambda app: app.task(generator), "generator"),
        (lambda app: app.task(undefined).defer(object(), 1), "'Missing' is not defined.*import"),
        (lambda app: app.task("name"), "name="),
        (lambda app: app.task(lambda: None), "pass name="),
        (lambda app: app.task(partial(plain, 1)), "pass name="),
        (lambda app: app.task(name="a:b")(plain), "no colon"),
        (lambda app: app.task(key="usr")(plain), "must name one of its parameters"),
        (lambda app: app.task(retry=3), "retry must be"),
        (lambda app: app.task(queue="mail"), "no option queue"),
        (lambda app: app.task(timeout="soon")(plain), "not a duration"),
        (lambda app: [app.task(plain), app.task(plain)], "two tasks are called plain"),
        (lambda app: [app.task(plain), app.task(coroutine)], "transaction=False"),
        (lambda app: app.task(consumer=app.consumer("mail"))(plain), "broker=None"),
        (lambda app: app.task(plain).on_failure(plain), r"def hook\(error, user\)"),
        (lambda app: app.task(plain).defer(user=1), "pass the session first"),
        (lambda app: app.task(plain).using(countdown=1), "no option countdown.*use delay="),
        (lambda app: app.task(plain).using(delay=-1).defer(object(), 1), "delay must be from"),
        (lambda app: app.periodic("1h")(plain), "rename or remove user"),
        (lambda app: app.periodic(plain), "a function is not a schedule"),
        (lambda app: app.periodic("1h", missed="none"), "missed must be"),
    ],
)
def test_a_mistake_is_explained(tmp_path, declare, text):
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db")

    with pytest.raises((SettingsError, TypeError, ValueError), match=text):
        declare(app)


def test_a_task_keeps_its_stored_format_and_stays_callable(app):
    mail = app.consumer("mail", broker=None)

    @app.task(name="mail.send", consumer=mail)
    def renamed(user: int, language: str = "en"):
        """Send it."""
        return user, language

    with app.begin() as session:
        (message,) = renamed.defer(session, 7)

    assert (message.type, message.payload) == ("postroom:mail:mail.send", b'{"user":7}')
    assert (renamed(7), renamed.__doc__) == ((7, "en"), "Send it.")


def test_flask_tasks_run_in_each_applications_context(tmp_path):
    db = SQLAlchemy(engine_options={"poolclass": sa.NullPool})
    postroom = FlaskPostroom(db)
    done = []

    @postroom.task
    def greet(number: int):
        done.append((current_app.name, db.session.scalar(sa.select(number))))

    for number, name in enumerate(["north", "south"]):
        flask = Flask(name)
        flask.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{tmp_path}/{name}.db"
        db.init_app(flask)
        postroom.init_app(flask)
        with Harness(postroom.for_app(flask)) as outbox, flask.app_context():
            greet.defer(db.session, number)
            db.session.commit()
            outbox.drain()

    assert done == [("north", 0), ("south", 1)]


@pytest.mark.parametrize("transaction", [True, False])
async def test_a_task_runs_at_most_nine_frames_below_its_thread(app, transaction):
    stacks = []

    @app.task(transaction=transaction)
    def look():
        stacks.append(traceback.extract_stack())

    with app.begin() as session:
        look.defer(session)

    await run_all(app)

    (stack,) = stacks
    names = [frame.name for frame in stack if frame.filename != threading.__file__]
    assert names[-1] == "look"
    assert len(names) <= 9, names


@pytest.mark.parametrize("how", ["commit", "error after the commit", "rollback"])
async def test_a_last_attempt_runs_its_hook_only_if_it_has_not_committed(app, how):
    @app.task(retry=RetryPolicy(max_attempts=1))
    def ship(context):
        write(context, "shipped")
        if how == "error after the commit":
            sa.event.listen(context.connection, "after_transaction_end", fail_at_the_end)
        else:
            context.connection.execute(sa.text(how))

    def fail_at_the_end(_session, transaction):
        if transaction.parent is None:
            raise ValueError("a listener failed")

    @ship.on_failure
    def cancel(context, _error):
        write(context, "cancelled")

    with app.begin() as session:
        ship.defer(session)

    await run_all(app)

    assert effects(app) == ["cancelled" if how == "rollback" else "shipped"]


async def test_a_timeout_stops_a_statement_of_async_sqlalchemy_on_sqlite(tmp_path):
    app = Postroom.from_url(f"sqlite+aiosqlite:///{tmp_path}/shop.db", broker="memory:")
    app.consumer("tasks", broker=None, poll="20ms")
    endless = "with recursive n(i) as (select 1 union all select i + 1 from n) select max(i) from n"

    @app.task(timeout="200ms", retry=RetryPolicy(max_attempts=1))
    async def report(context):
        await context.connection.execute(sa.text(endless))

    async with app:
        await app.store.migrate()
        async with app.begin() as session:
            report.defer(session)

    (dead,) = await run_all(app)

    assert "exceeded its timeout" in dead.error
