"""Hints lead to a command that works, and warnings appear only where they apply."""

import asyncio
import sys
from importlib import import_module

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from postroom.integrations.flask import FlaskPostroom
from postroom.operations import Operations, Selection
from postroom.webhooks import Endpoint, GitHub, WebhookReceiver
from tests.cli.two_applications import apps  # noqa: F401

# ruff: noqa: F811
pytestmark = pytest.mark.soak
SECRET = "whsec_" + "QUJD" * 8
HOOKS = f"""
from postroom import Postroom
from postroom.webhooks import Endpoint, WebhookSender

endpoint = Endpoint("crm", "https://crm.invalid/", {SECRET!r}, concurrency=3)
app = Postroom.from_url("sqlite:///hooks.db", webhooks=[endpoint])
sender = WebhookSender(app, lookup=lambda name: None)
bare = Postroom.from_url("sqlite:///hooks.db")
"""


@pytest.fixture
def hooks(apps):
    (apps.path / "hooks.py").write_text(HOOKS)
    apps.succeed("--app=hooks:app", "init")
    yield import_module("hooks")
    del sys.modules["hooks"]


@pytest.mark.usefixtures("hooks")
@pytest.mark.parametrize("command", ["reconcile", "rehearse"])
def test_a_comparison_asks_for_the_consumer(apps, command):
    for arguments in ("--app=shop:app billing:app", "billing:app", "--app=hooks:bare"):
        result = apps.cli(command, *arguments.split())

        assert result.code == 2
        assert "billing:consumer" in result.err
        assert "--app" not in result.err


def test_dead_retry_suggests_replay(empty_shop):
    result = empty_shop.cli("dead", "retry", "--key=ann")

    assert result.code == 2
    assert "dead replay" in result.err


def test_a_replay_warns_of_a_handler_that_committed(apps):
    billing = import_module("billing")

    @billing.consumer.on("refund")
    def refund(_message, context):
        context.connection.connection().connection.commit()
        raise RuntimeError("after the commit")

    async def preview_as_the_console():
        async with billing.app:
            return await Operations(billing.app).preview("replay", Selection())

    shop = import_module("shop").app
    with shop.begin() as session:
        shop.put(session, {}, type="refund")
    billing.refused.add(1)
    apps.send(1)
    apps.bill()
    replay = ("--app=billing:app", "dead", "replay")
    warning = "repeats what it has committed"

    assert warning not in apps.succeed(*replay, "--type=order", "--dry-run").err
    assert warning in apps.succeed(*replay, "--dry-run").err
    assert warning in str(asyncio.run(preview_as_the_console()).warnings)
    assert warning in apps.succeed(*replay, "--yes").err


@pytest.mark.parametrize(
    "command", ["dead replay", "dead discard --from=webhooks", "discard", "erase"]
)
def test_the_name_of_a_concurrent_endpoint_as_a_key(apps, hooks, command):
    looked_up = Endpoint("acme", "https://acme.invalid/", SECRET, concurrency=2)
    with hooks.app.begin() as session:
        for _ in range(2):
            hooks.sender.send(session, {}, type="order", to=looked_up)
    words = ("--app=hooks:app", *command.split(), "--yes")

    assert "#1 to #3" in apps.succeed(*words, "--key=crm").err
    assert "#1, #2" in apps.succeed(*words, "--key=acme").err
    assert "#1" not in apps.succeed(*words, "--key=ann").err


def test_a_webhook_receiver_needs_no_broker(apps, hooks):
    WebhookReceiver(hooks.app, "github", GitHub("secret")).on("push")(lambda _: None)

    assert "no broker" not in apps.succeed("--app=hooks:app", "run", "--until-empty").err


@pytest.mark.usefixtures("empty_shop")
def test_an_in_memory_database_gets_no_hint_about_settings():
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
    FlaskPostroom(SQLAlchemy(app), app)

    result = app.test_cli_runner().invoke(args=["postroom", "status"])

    assert "use a file" in result.output
    assert "postroom init" not in result.output
