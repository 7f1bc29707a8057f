"""The handler check on SQLAlchemy, Flask and sqlite3; Django's cases are in its test site."""

import smtplib
from uuid import uuid4

import httpx
import pytest
import requests
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import NullPool, create_engine, event, text

from postroom import Postroom, RetryPolicy
from postroom.codecs import encode
from postroom.connections import separate_commits, sqlite3_transactions
from postroom.consumer import ParkGaps
from postroom.errors import SettingsError, UnknownType
from postroom.integrations.celery import CeleryOutbox
from postroom.integrations.flask import FlaskPostroom
from postroom.testing.handler_check import check_handler, check_handler_async
from postroom.testing.harness import Harness
from tests.integrations.conftest import Changed, Order, OrderChanged, OrderPlaced, place, template  # noqa: F401
from tests.support.engines import (
    app,  # noqa: F401
    engine,  # noqa: F401
    on_sqlite,
)
from tests.testing.services import celery, host, reported, ship, smtp_host  # noqa: F401

# ruff: noqa: F811, S113
ORDER = OrderPlaced("1")
REPEATS = "repeats on a retry, after a failed commit"


def findings(consumer, check=check_handler, **options):
    with pytest.raises(AssertionError, match="cannot safely handle") as caught:
        check(consumer, ORDER, **options)
    return reported(caught.value)


def test_a_correct_handler_passes_and_takes_effect_once(app, place):
    policies = {"retry": RetryPolicy(max_attempts=1), "errors": {Exception: "ignore"}}
    billing, attempts = app.consumer("billing", versions=ParkGaps(), starts=1, **policies), []
    tasks = CeleryOutbox(app, celery)

    @billing.on(OrderPlaced)
    def bill(order, context):
        attempts.append(context.attempt)
        context.connection.add(Order(order.order_id))
        context.put(OrderChanged("1", 1), tasks.message(ship.s()))

    check_handler(billing, ORDER, effects=place.orders)

    assert (attempts, place.orders(), len(place.types())) == ([1, 2, 3], ["1"], 2)


@on_sqlite
@pytest.mark.parametrize("options", [{}, {"transaction": False}, {"inbox": False}], ids=str)
def test_calls_repeat_unless_they_have_a_stable_key(app, host, smtp_host, options):
    billing, url = app.consumer("billing"), f"http://{host}"

    @billing.on(OrderPlaced, **options)
    def bill(_order, context):
        requests.post(f"{url}/stable", headers={"Idempotency-Key": context.idempotency_key("a")})
        requests.post(f"{url}/random", headers={"Idempotency-Key": uuid4().hex})
        requests.post(f"{url}/metrics")
        requests.put(f"{url}/orders/1")
        with smtplib.SMTP(smtp_host, 0, "localhost") as smtp:
            smtp.sendmail("a@example.com", "b@example.com", "hello")
        ship.delay()

    lines, texts = zip(*findings(billing, allow=["/metrics"]), strict=True)

    cases = REPEATS + (", for a duplicate" if "inbox" in options else "")
    calls = (f"POST {host}/random", "e-mail to b@example.com", "task shop.ship")
    assert list(texts) == [f"{call} {cases}" for call in calls]
    assert [line.partition("(")[0] for line in lines] == [
        "requests.post",
        "smtp.sendmail",
        "ship.delay",
    ]


@pytest.mark.parametrize("transaction", [True, False])
@on_sqlite
async def test_an_async_handler_and_async_effects(place, host, transaction):
    engine, sent = place.async_engine(), []
    billing = Postroom.from_engine(engine, store=place.store).consumer("billing")
    transport = httpx.MockTransport(lambda request: sent.append(request) or httpx.Response(204))

    @billing.on(OrderPlaced, transaction=transaction)
    async def bill(_order, context):
        await httpx.AsyncClient(transport=transport).post(f"http://{host}/pay")
        await context.put(OrderChanged("1", 1))

    async def count():
        return len(sent)

    with pytest.raises(AssertionError, match="from 0 to 1, then to 2") as caught:
        await check_handler_async(billing, ORDER, effects=count)
    await engine.dispose()

    assert reported(caught.value)[0][1] == f"POST {host}/pay {REPEATS}"
    assert (len(reported(caught.value)), place.types()) == (2, ["changed"])


@pytest.mark.soak_except("psycopg")
def test_without_an_inbox_row_only_idempotent_writes_pass(place, engine):
    with engine.begin() as connection:
        connection.execute(text("insert into orders values ('1', 'placed', 0)"))
    app = Postroom.from_engine(place.async_engine(), store=place.store)

    @app.consumer("billing").on(OrderPlaced, inbox=False)
    async def bill(_order, context):
        await context.connection.execute(text("update orders set state = 'paid'"))
        await context.connection.execute(text("update orders set version = version + 1"))
        await context.put(OrderChanged("1", 1))

    with Harness(app) as outbox:
        increment, put = findings(app.consumers[0], outbox.check_handler)

    assert "version + 1" in increment[0]
    assert increment[1] == "UPDATE orders repeats for a duplicate"
    assert "context.put" in put[0]


@on_sqlite
@pytest.mark.parametrize(
    "statement",
    ["update log set n = 1 + n", "insert into log (n) values (1) on conflict do nothing"],
)
def test_writes_that_only_look_idempotent_repeat(app, tmp_path, statement):
    other = create_engine(f"sqlite:///{tmp_path}/log.db", poolclass=NullPool)

    @app.consumer("billing").on(OrderPlaced)
    def bill(_order):
        with separate_commits(), other.begin() as connection:
            connection.execute(text("create table if not exists log (id integer primary key, n)"))
            connection.execute(text("insert into log values (1, 0) on conflict do nothing"))
            connection.execute(text(statement))

    assert [line for line, _ in findings(app.consumers[0])] == [
        "connection.execute(text(statement))"
    ]


@on_sqlite
def test_a_session_that_joins_the_handler_passes(app):
    @app.consumer("billing").on(OrderPlaced)
    def bill(_order):
        with app.begin() as session:
            session.add(Order(uuid4().hex))

    check_handler(app.consumers[0], OrderPlaced("1"))


@on_sqlite
@pytest.mark.parametrize("isolation", ["SERIALIZABLE", "AUTOCOMMIT"])
def test_a_write_on_another_connection_repeats(app, tmp_path, isolation):
    other = create_engine(
        f"sqlite:///{tmp_path}/log.db", poolclass=NullPool, isolation_level=isolation
    )

    @app.consumer("billing").on(OrderPlaced)
    def bill(_order):
        with separate_commits(), other.connect() as connection:
            connection.execute(text("create table if not exists log (line)"))
            connection.execute(text("insert into log values (1)"))
            if isolation != "AUTOCOMMIT":
                connection.commit()

    assert findings(app.consumers[0]) == [
        ('connection.execute(text("insert into log values (1)"))', f"INSERT INTO log {REPEATS}")
    ]


@on_sqlite
def test_listeners_before_the_commit_repeat_and_those_after_it_do_not(app):
    @app.consumer("billing").on(OrderPlaced)
    def bill(_order, context):
        context.connection.add(Order("1"))
        event.listen(context.connection, "before_commit", lambda _: ship.delay())
        event.listen(context.connection, "after_commit", lambda _: celery.send_task("audit"))

    ((_, finding),) = findings(app.consumers[0])

    assert finding == "task shop.ship repeats after a failed commit"


@on_sqlite
@pytest.mark.parametrize("order_id", [lambda: "1", lambda: uuid4().hex], ids=["unique", "new"])
def test_a_flask_handler_that_commits(engine, order_id):
    flask = Flask(__name__)
    flask.config["SQLALCHEMY_DATABASE_URI"] = str(engine.url)
    db = SQLAlchemy(flask, engine_options={"poolclass": NullPool})
    postroom = FlaskPostroom(db, flask)
    billing = postroom.consumer("billing")

    @billing.on(OrderPlaced)
    def bill(_order):
        db.session.add(Order(order_id()))
        db.session.commit()

    with Harness(postroom.for_app(flask)) as outbox:
        outbox.check_handler(billing, OrderPlaced("1"))

    with flask.app_context():
        assert db.session.query(Order).count() == 1


@on_sqlite
@pytest.mark.parametrize("then", ["select 1", "delete from orders"])
def test_a_commit_on_a_plain_connection(app, engine, then):
    billing = app.consumer("billing", begin=sqlite3_transactions(engine.url.database))

    @billing.on(OrderPlaced)
    def bill(_order, context):
        context.connection.execute("commit")
        context.connection.execute(then)

    ((line, finding),) = findings(billing)

    assert line == "@billing.on(OrderPlaced)"
    assert finding.startswith("the handler ends its transaction")


@on_sqlite
def test_a_check_that_cannot_run_does_not_pass(app):
    billing, handled = app.consumer("billing"), encode(ORDER)

    @billing.on_batch(OrderPlaced)
    def bill(orders):
        if orders != [ORDER]:
            raise Changed

    check_handler(billing, handled)

    with pytest.raises(AssertionError, match="did not run"):
        check_handler(billing, handled)
    with pytest.raises(Changed):
        check_handler(billing, OrderPlaced("2"))
    with pytest.raises(UnknownType):
        check_handler(billing, OrderChanged("1", 1))
    with pytest.raises(SettingsError, match="consumer first"):
        check_handler(bill, ORDER)
    for effects in (3, object):
        with pytest.raises(SettingsError, match="effects"):
            check_handler(billing, ORDER, effects=effects)
