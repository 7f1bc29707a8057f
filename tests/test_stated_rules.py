"""Rules that the guides state for an application with one database."""

import gzip
import subprocess
import sys
import threading
from datetime import timedelta

import pytest
from flask import Flask, g
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import NullPool

from postroom import (
    Message,
    ParkGaps,
    Postroom,
    Query,
    RelayOptions,
    RetryPolicy,
    Route,
    Settings,
    State,
    events,
    ids,
)
from postroom.consumer import Result
from postroom.errors import InvalidMessage
from postroom.integrations.flask import FlaskPostroom
from postroom.operations import Operations, Selection
from postroom.testing.delivering import deliver
from postroom.testing.harness import Harness
from postroom.webhooks import Endpoint, WebhookSender, new_secret
from tests.support.draining import drain
from tests.support.waiting import until

ACTOR = "cli:ada"
DJANGO = """
import django
from django.conf import settings

settings.configure(
    INSTALLED_APPS=["postroom.integrations.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}},
)
django.setup()
from postroom.integrations.django import get_postroom

print(get_postroom().settings.grace)
"""


def order(**fields):
    return Message(type="order", payload=b"{}", **fields)


@pytest.fixture
async def create_app(tmp_path):
    apps = []

    async def create(name="shop", **settings):
        url = f"sqlite:///{tmp_path}/{name}.db"
        apps.append(app := Postroom.from_url(url, **{"broker": "memory:"} | settings))
        await app.__aenter__()
        await app.store.migrate()
        return app

    yield create
    for app in apps:
        await app.__aexit__(None, None, None)


def put(app, *messages):
    with app.begin() as session:
        app.put(session, *messages)


async def rows(app, **query):
    return await app.store.find(Query(**query), limit=100)


async def test_the_first_middleware_is_outermost_and_none_runs_for_a_duplicate(create_app):
    app, steps, message = await create_app(), [], order()
    billing = app.consumer("billing")

    def add(owner, name):
        @owner.middleware
        def middleware(_context):
            steps.append(f"{name}(")
            yield
            steps.append(")")

    for owner, name in [(billing, "c1"), (app, "a1"), (billing, "c2"), (app, "a2")]:
        add(owner, name)
    billing.on("order")(lambda _: steps.append("bill"))

    assert await deliver(billing, message, message) == [Result.DONE, Result.DUPLICATE]
    assert "".join(steps) == "a1(a2(c1(c2(bill))))"


async def test_observers_are_called_in_order_with_the_unredacted_exception(create_app):
    seen, error = [], OSError("amqp://ada:pa55word@host")

    def observer(name):
        return lambda event: (
            isinstance(event, events.HandlerFailed) and seen.append((name, event.exception.args))
        )

    app = await create_app(observers=[observer("first"), observer("second")])
    billing = app.consumer("billing")

    @billing.on("order")
    def bill(_message):
        raise error

    put(app, order())
    await drain(app)

    assert seen[:2] == [("first", error.args), ("second", error.args)]


async def test_a_type_without_a_handler_is_checked_again_after_30_seconds(create_app):
    app = await create_app()
    billing = app.consumer("billing")
    billing.on("refund")(lambda _: None)

    assert await deliver(billing, order()) == [Result.STORED]

    (row,) = await rows(app)
    assert (row.state, row.attempts) == (State.WAITING, 0)
    assert (row.due_at - row.created_at).total_seconds() == pytest.approx(30, abs=1)


async def test_a_dead_letter_is_a_missing_version(create_app):
    app = await create_app()
    billing = app.consumer("billing", versions=ParkGaps(), retry=RetryPolicy(max_attempts=1))
    billing.on("order")(lambda message: 1 / (message.version - 2))

    results = await deliver(billing, *(order(key="a", version=number) for number in (1, 2, 3)))

    assert results == [Result.DONE, Result.DEAD, Result.STORED]


async def test_a_put_of_a_handler_is_not_sensitive_because_its_cause_is(create_app):
    app = await create_app()
    billing = app.consumer("billing")
    billing.on("order")(lambda _message, context: context.put({}, type="billed"))

    await deliver(billing, order(headers={"postroom-sensitive": "true"}))

    (row,) = await rows(app, type="billed")
    assert "postroom-sensitive" not in row.message.headers


async def test_plain_bytes_are_refused_and_a_message_sends_them_unchanged(create_app):
    app = await create_app()

    with app.begin() as session:
        with pytest.raises(InvalidMessage, match="payload=body"):
            app.put(session, b"[7]", type="order")
        app.put(session, Message(type="order", payload=b"[7]"))

    assert [row.message.payload for row in await rows(app, type="order")] == [b"[7]"]


async def test_the_pause_of_a_route_does_not_stop_its_local_consumers(create_app):
    app = await create_app(routes=[Route(name="orders", consumers=["mail"], publish=True)])
    mail, handled = app.consumer("mail", broker=None), []
    mail.on("order")(handled.append)
    await Operations(app).pause(route="orders", actor=ACTOR)
    put(app, order())

    async with app.running_relay(), app.running_consumer(mail):
        await until(lambda: handled)

    assert [row.state for row in await rows(app, route="orders")] == [State.READY]


@pytest.mark.parametrize(("keep_sent", "states"), [(True, [State.SENT]), (False, [])])
async def test_keep_sent(create_app, keep_sent, states):
    app = await create_app(relay=RelayOptions(keep_sent=keep_sent))
    app.consumer("billing").on("order")(lambda _: None)
    put(app, order())

    await drain(app)

    assert [row.state for row in await rows(app)] == states


@pytest.mark.parametrize(
    ("rule", "missing", "unknown"), [(ids.native, 1, 0), (ids.body("id"), 0, 1)]
)
async def test_reconcile_checks_only_a_consumer_with_the_messages_own_ids(
    create_app, rule, missing, unknown
):
    app = await create_app()
    app.consumer("billing", ids=rule).on("order")(lambda _: None)
    put(app, order())
    subscription = app.broker.subscribe(["order"], group="billing", prefetch=1)
    async with subscription as deliveries, app.running_relay():
        await (await anext(deliveries)).ack()

    (balance,) = (await Operations(app).reconcile(Selection())).consumers

    assert (balance.missing, balance.unknown) == (missing, unknown)


async def test_a_consumers_own_database_has_a_subfolder_of_the_archive(create_app, tmp_path):
    shop, service = (
        await create_app(),
        await create_app("ledger", routes=[Route(consumers=["ledger"])]),
    )
    ledger = service.consumer("ledger", broker=None, keep_handled=True)
    ledger.on("order")(lambda _: None)
    put(service, message := order())
    await drain(service)

    options = {"sent_older_than": timedelta(0), "archive": tmp_path / "old"}
    await Operations(shop).prune(consumers=[ledger], **options).apply(actor=ACTOR)

    (path,) = (tmp_path / "old/consumer-ledger").glob("*.gz")
    assert message.id in gzip.decompress(path.read_bytes()).decode()


@pytest.mark.slow
async def test_a_progress_text_is_cut_to_200_characters(create_app):
    app, release = await create_app(), threading.Event()

    @app.task(transaction=False)
    def export(context):
        context.report_progress("p" * 300)
        release.wait(60)

    async def texts():
        return [each.progress for worker in await app.store.workers() for each in worker.running]

    with app.begin() as session:
        export.defer(session)
    async with app.running_consumer(export.consumer):
        try:
            assert await until(texts) == ["p" * 200]
        finally:
            release.set()


async def test_the_webhooks_of_a_concurrent_endpoint_have_numbered_keys(create_app):
    crm = Endpoint(name="crm", url="http://localhost/crm", secret=new_secret(), concurrency=3)
    app = await create_app(webhooks=[crm])
    webhooks = WebhookSender(app)

    with app.begin() as session:
        for _ in range(90):
            webhooks.send(session, {}, type="order")

    assert {row.message.key for row in await rows(app)} == {"crm#1", "crm#2", "crm#3"}


async def test_drain_runs_delayed_calls_that_delayed_calls_defer(create_app):
    app, runs = await create_app(), []

    @app.task
    def remind(context, left: int):
        runs.append(left)
        if left > 1:
            remind.using(delay="1h").defer(context, left - 1)

    with Harness(app) as outbox:
        with app.begin() as session:
            remind.defer(session, 3)

        assert await outbox.drain_async() == 1
        assert await outbox.drain_async(scheduled=True) == 2
    assert runs == [3, 2, 1]


async def test_each_flask_task_of_a_batch_has_its_own_application_context(tmp_path):
    flask = Flask("shop", instance_path=str(tmp_path))
    flask.config.update(SQLALCHEMY_DATABASE_URI="sqlite:///shop.db", POSTROOM_BROKER="memory:")
    db = SQLAlchemy(flask, engine_options={"poolclass": NullPool})
    postroom = FlaskPostroom(db, flask)
    postroom.consumer("tasks", broker=None, batch=10, concurrency=1)
    earlier_users, transactions = [], set()

    @postroom.task
    def greet(user: str):
        earlier_users.append(g.get("user"))
        transactions.add(db.session().get_transaction())
        g.user = user

    async with postroom.for_app(flask) as app:
        await app.store.migrate()
        with flask.app_context():
            for name in ("ann", "bob", "cy"):
                greet.using(key="greetings").defer(db.session, name)
            db.session.commit()
        # Waiting calls are stored under these default names.
        stored = {(row.route, row.message.type) for row in await rows(app)}
        await drain(app)

    assert stored == {("inbox:tasks", "postroom:tasks:greet")}
    assert (earlier_users, len(transactions)) == ([None] * 3, 1)


@pytest.mark.slow
def test_django_reads_no_settings_file(tmp_path):
    (tmp_path / "postroom.toml").write_text('grace = "7s"')

    printed = subprocess.check_output([sys.executable, "-c", DJANGO], cwd=tmp_path, text=True)

    assert printed.strip() == str(Settings().grace)
