"""The Flask extension, with an application factory."""

import asyncio
import json

import pytest
from celery import Celery
from flask import Flask, current_app, g
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import NullPool

from postroom import RetryPolicy, Route
from postroom.codecs import encode
from postroom.consumer import Result
from postroom.errors import SettingsError
from postroom.integrations.celery import CeleryOutbox
from postroom.integrations.flask import FlaskPostroom
from postroom.testing.delivering import deliver
from postroom.testing.harness import Harness
from postroom.webhooks import GitHub, WebhookReceiver
from tests.integrations.conftest import OrderPlaced

db = SQLAlchemy(engine_options={"poolclass": NullPool})
postroom = FlaskPostroom(db)
billing = postroom.consumer("billing", retry=RetryPolicy(max_attempts=1))


class Invoice(db.Model):
    text = db.Column(db.String, primary_key=True)


@postroom.middleware
def remember_key(context):
    assert "key" not in g
    g.key = context.message.key
    yield


@billing.on(OrderPlaced)
def bill(order):
    db.session.add(Invoice(text=f"{current_app.name} {g.key}"))
    db.session.flush()
    if order.order_id == "bad":
        raise ValueError("declined")


def create_app(folder, name, **config):
    app = Flask(name)
    app.config.update(SQLALCHEMY_DATABASE_URI=f"sqlite:///{folder}/{name}.db", **config)
    db.init_app(app)
    postroom.init_app(app)
    with app.app_context():
        db.create_all()

    @app.post("/<order_id>")
    def place(order_id):
        postroom.put(db.session, OrderPlaced(order_id))
        db.session.commit()
        return {}

    @app.get("/")
    def invoices():
        return sorted(db.session.scalars(db.select(Invoice.text)))

    return app


def test_deliver_names_the_copy_of_the_consumer_that_it_needs(tmp_path):
    app = create_app(tmp_path, "north")
    (copy,) = postroom.for_app(app).consumers
    order = encode(OrderPlaced("42"))

    with Harness(postroom.for_app(app)):
        with pytest.raises(SettingsError, match=r"for_app\(app\).consumers"):
            asyncio.run(deliver(billing, order))
        results = asyncio.run(deliver(copy, order, order))

    assert results == [Result.DONE, Result.DUPLICATE]


def test_each_application_has_its_own_context_and_database(tmp_path):
    for app in [create_app(tmp_path, name) for name in ("north", "south")]:
        with Harness(postroom.for_app(app)) as outbox, app.app_context():
            app.test_client().post("/1")
            outbox.drain()

        assert app.test_client().get("/").json == [f"{app.name} 1"]


def test_the_command_runs_the_consumers(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    app = create_app(tmp_path, "shop", POSTROOM_ROUTES=[Route(consumers=("billing",))])

    def run(line):
        return app.test_cli_runner().invoke(args=f"postroom {line}")

    assert "`flask postroom init`" in run("status").output
    assert run("init").exit_code == 0
    for order_id in ("1", "bad", "2"):
        app.test_client().post(f"/{order_id}")
    done = run("consume --until-empty --json")

    assert json.loads(done.stdout)["handled"] == 2
    assert "second transaction" not in done.output
    assert app.test_client().get("/").json == ["shop 1", "shop 2"]
    assert "declined" in run("dead list --from billing --json").output
    assert run("status --check").exit_code == 1
    assert "topology" in run("--help").output
    assert not list(tmp_path.glob("postroom*"))


def test_a_mistake_is_explained(tmp_path):
    with pytest.raises(SettingsError, match="did you mean .?POSTROOM_BROKER"):  # noqa: RUF043
        create_app(tmp_path, "shop", POSTROOM_BROKER_URL="memory:")
    with pytest.raises(SettingsError, match=r"db\.init_app"):
        postroom.init_app(Flask("shop"))
    with pytest.raises(SettingsError, match="SQLAlchemy object first"):
        FlaskPostroom(Flask("shop"))


def extension(folder):
    app = Flask("shop")
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{folder}/shop.db"
    db.init_app(app)
    with app.app_context():
        db.create_all()
    return app, FlaskPostroom(db, app)


def handle(app, postroom):
    """Handle one order, and return the invoices."""
    with Harness(postroom.for_app(app)) as outbox, app.app_context():
        postroom.put(db.session, OrderPlaced("1"))
        db.session.commit()
        outbox.drain()
        return db.session.scalars(db.select(Invoice.text)).all()


def test_a_write_in_a_nested_context_is_not_dropped(tmp_path):
    app, postroom = extension(tmp_path)

    @postroom.consumer("billing").on(OrderPlaced)
    def nested(_order):
        with app.app_context():
            db.session.add(Invoice(text="1"))

    with pytest.raises(RuntimeError, match="nested application context"):
        handle(app, postroom)


def test_a_removed_session_stays_in_the_handlers_transaction(tmp_path):
    app, postroom = extension(tmp_path)

    @postroom.consumer("billing").on(OrderPlaced)
    def replace_session(_order):
        db.session.remove()
        db.session.add(Invoice(text="1"))
        db.session.commit()
        raise KeyError

    with pytest.raises(KeyError):
        handle(app, postroom)

    with app.app_context():
        assert db.session.scalars(db.select(Invoice.text)).all() == []


def test_run_sync_reads_g_and_a_teardown_may_commit(tmp_path):
    app, postroom = extension(tmp_path)
    closed = []

    @app.teardown_appcontext
    def teardown(_error):
        db.session.commit()
        closed.append(g.get("reader"))

    @postroom.consumer("billing").on(OrderPlaced, transaction=False)
    async def call(_order, context):
        g.reader = "ann"
        await context.run_sync(lambda: db.session.add(Invoice(text=g.reader)))

    assert handle(app, postroom) == ["ann"]
    assert closed.count("ann") == 1


@pytest.mark.parametrize("when", ["before init_app", "after init_app", "after first use"])
def test_a_factory_may_declare_consumers(when):
    postroom, declared = FlaskPostroom(db), {}

    def declare(app):
        receiver = WebhookReceiver(postroom, "github", GitHub("secret"))
        tasks = CeleryOutbox(postroom, Celery(broker="memory://", set_as_current=False))
        declared[app] = {receiver.consumer.handlers, tasks.consumer.handlers}

    for app in [Flask("shop") for _ in range(3)]:
        app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite:////unused.db"
        db.init_app(app)
        if when == "before init_app":
            declare(app)
        postroom.init_app(app)
        if when == "after first use":
            postroom.for_app(app)
        if when != "before init_app":
            declare(app)

    for app, handlers in declared.items():
        assert {consumer.handlers for consumer in postroom.for_app(app).consumers} == handlers
    with pytest.raises(SettingsError, match="two consumers are called"):  # noqa: PT012
        declare(app)
        postroom.for_app(app)


def test_an_in_memory_database_takes_puts_but_cannot_be_opened():
    app = Flask("shop")
    app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
    in_memory = SQLAlchemy(app)
    postroom = FlaskPostroom(in_memory, app)

    with app.app_context():
        postroom.put(in_memory.session, OrderPlaced("1"))
        in_memory.session.commit()
        assert in_memory.session.scalar(db.text("select count(*) from postroom_outbox")) == 1
        in_memory.session.close()
        in_memory.engine.dispose()

    with pytest.raises(SettingsError, match="in-memory"), Harness(postroom.for_app(app)):
        pass
    assert "in-memory SQLite" in app.test_cli_runner().invoke(args="postroom init").output


def test_an_object_stays_attached_from_one_run_sync_to_the_next(tmp_path):
    app, postroom = extension(tmp_path)

    @postroom.consumer("billing").on(OrderPlaced, transaction=False)
    async def call(_order, context):
        await context.run_sync(db.session.add, Invoice(text="new"))
        await context.run_sync(db.session.commit)
        invoice = await context.run_sync(db.session.get, Invoice, "new")
        invoice.text = "paid"
        await context.run_sync(db.session.commit)

    assert handle(app, postroom) == ["paid"]


def test_a_thread_with_the_handlers_context_shares_its_transaction(tmp_path):
    app, postroom = extension(tmp_path)

    @postroom.consumer("billing").on(OrderPlaced)
    def in_thread(_order):
        asyncio.run(asyncio.to_thread(db.session.add, Invoice(text="1")))

    assert handle(app, postroom) == ["1"]
