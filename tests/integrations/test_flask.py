"""The Flask extension, with an application factory."""

import json

import pytest
from flask import Flask, current_app, g
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import NullPool

from postroom import RetryPolicy, Route
from postroom.errors import SettingsError
from postroom.integrations.flask import FlaskPostroom
from postroom.testing.harness import Harness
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
