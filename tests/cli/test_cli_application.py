"""Commands use the user's own application."""

import json
import re
import sys

import pytest

MODULE = """
from sqlalchemy import create_engine, NullPool
from postroom import Consumer, Message, Outboxes, Postroom, Route, Settings
from postroom.drivers import open_broker, open_store

engine, seen, handled = create_engine("sqlite:///own.db", poolclass=NullPool), [], []
{definition}
billing.on("shop.order-placed")(handled.append)

def place():
    with engine.begin() as connection:
        return app.put(connection, Message(type="shop.order-placed", payload=b"{{}}"))[0].id
"""
FROM_ENGINE = """
app = Postroom.from_engine(engine, observers=[seen.append], {})
billing = app.consumer('billing')
"""
EMBEDDED = FROM_ENGINE.format("broker='sqlite:///own-broker.db'")
LOCAL = FROM_ENGINE.format("routes=[Route(consumers=('billing',))]")
INSTANCES = """
store, broker = open_store('sqlite:///own.db'), open_broker('sqlite:///own-broker.db')
app = Postroom(store=store, broker=broker, observers=[seen.append])
billing = app.consumer('billing', begin=engine.begin)
"""
RELEASED = """
app = Postroom(Settings(store='sqlite:///own.db', broker='sqlite:///own-broker.db'))
billing = Consumer('billing', begin=engine.begin, store=app.store)
"""
FAILING = "app.middleware(lambda _: {}[0])"
MANY = """
urls = {'shop': 'sqlite:///own.db', 'ledger': 'sqlite:///ledger.db'}
outboxes = Outboxes(Settings(outboxes=urls, broker='sqlite:///own-broker.db'))
app, ledger = outboxes['shop'], create_engine(urls['ledger'], poolclass=NullPool)
billing = outboxes['ledger'].consumer('billing', begin=ledger.begin)
"""


@pytest.fixture
def project(empty_shop, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])

    def write(definition):
        (empty_shop.path / "own_app.py").write_text(MODULE.format(definition=definition))
        return lambda line: empty_shop.cli(*line.split())

    yield write
    sys.modules.pop("own_app", None)
    assert not list(empty_shop.path.rglob("postroom*")), "a command used a default file"


@pytest.mark.soak_except("broker")
@pytest.mark.parametrize(
    "definition", [EMBEDDED, LOCAL, INSTANCES], ids=["broker", "local", "instances"]
)
def test_every_command_uses_the_application(project, definition):
    run = project(definition)
    assert run("--app own_app:app init").code == 0
    message_id = (module := sys.modules["own_app"]).place()

    for line in (
        *("topology --apply", "relay --until-empty", "consume --until-empty", "status --check"),
        *("doctor", "schema", f"show {message_id}", "dead groups", "dead list --from billing"),
        *("held list", "audit", "prune", "consume billing --until-empty"),
    ):
        done = run(f"{line} --app own_app")
        assert done.code == 0, (line, done)
        assert "warning" not in done.err + done.out, (line, done)

    assert [message.id for message in module.handled] == [message_id]
    assert "Committed" in {type(event).__name__ for event in module.seen}


@pytest.mark.parametrize("source", ["environment", "pyproject"])
def test_the_application_may_be_named_once(project, source, monkeypatch, tmp_path):
    run = project(FROM_ENGINE.format("broker='amqp://127.0.0.1:1'"))
    if source == "environment":
        monkeypatch.setenv("POSTROOM_APP", "own_app:app")
    else:
        (tmp_path / "pyproject.toml").write_text('[tool.postroom]\napp = "own_app:app"')
        (tmp_path / "tests").mkdir()
        monkeypatch.chdir("tests")

    assert "postroom.billing" in {
        part["name"] for part in json.loads(run("topology --json").out)["parts"]
    }


@pytest.mark.parametrize("definition", [EMBEDDED, RELEASED], ids=["from_engine", "settings"])
def test_a_consumer_implies_its_application(project, definition):
    run = project(definition)
    run("--app own_app init")
    sys.modules["own_app"].place()
    run("--app own_app relay --until-empty")

    assert json.loads(run("consume own_app:billing --until-empty --json").out)["handled"] == 1


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("--app own_app:engine status", "use --app own_app:app"),
        ("--app own_app:ap status", "use --app own_app:app"),
        ("--app ./own_app.py status", "as in an import"),
        ("--app missing:app status", "no module 'missing'"),
        ("--app own_app --config a.toml status", "cannot be combined"),
        ("--app own_app consume biling", "did you mean"),
        ("--app own_app status", "`postroom --app own_app init`"),
        ("consume own_app:app", "use --app own_app:app"),
        ("consume", "no consumer to run"),
        ("status", "pass --app"),
    ],
)
def test_a_mistake_is_explained(project, line, hint):
    done = project(EMBEDDED)(line)

    assert done.code in {2, 3}
    assert hint in done.err


def test_a_wrong_pyproject_entry_is_not_ignored(project, tmp_path):
    (tmp_path / "pyproject.toml").write_text('[tool.postroom]\napplication = "own_app:app"')
    run = project(EMBEDDED)

    assert "takes only app" in run("init").err
    assert run("init --help").code == 0


@pytest.mark.soak
@pytest.mark.parametrize("naming", ["--app own_app:outboxes", "own_app:billing"])
def test_a_consumer_of_one_outbox_runs_beside_all_of_them(project, naming):
    run = project(MANY)
    run("--app own_app:outboxes init")
    sys.modules["own_app"].place()

    assert run(f"run {naming} --until-empty --json").json["handled"] == 1


def test_suggested_commands_name_the_application(project):
    run = project(EMBEDDED.replace("'billing'", "'billing', errors={KeyError: 'dead'}") + FAILING)
    run("--app own_app init")
    sys.modules["own_app"].place()
    run("--app own_app run --until-empty")

    for command in ("status", "doctor"):
        suggested = re.search(r"postroom (.*dead list[^)\n]*)", run(f"--app own_app {command}").out)
        assert "KeyError" in run(suggested[1]).out


@pytest.mark.parametrize("definition", [EMBEDDED, RELEASED], ids=["engine", "settings"])
def test_a_variable_that_names_another_database_is_refused(project, monkeypatch, definition):
    cli = project(definition)

    monkeypatch.setenv("POSTROOM_STORE", "sqlite:///copy.db")
    refused = cli("--app own_app:app init")
    monkeypatch.setenv("POSTROOM_STORE", "sqlite:///own.db?busy_timeout=2s")

    assert refused.code == 2
    assert "unset POSTROOM_STORE" in refused.err
    assert cli("--app own_app:app init").code == 0


def test_a_command_refuses_a_file_that_names_another_database(empty_shop):
    source = 'from postroom import Postroom\napp = Postroom.from_url("sqlite:///kiosk.db")\n'
    (empty_shop.path / "kiosk_app.py").write_text(source)
    config = empty_shop.path / "postroom.toml"

    config.write_text('store = "sqlite:///other.db"')
    refused = empty_shop.cli("--app", "kiosk_app:app", "init")
    config.write_text('store = "sqlite:///kiosk.db"')
    agreeing = empty_shop.cli("--app", "kiosk_app:app", "init")

    assert (refused.code, agreeing.code) == (2, 0)
    assert "remove `store` from postroom.toml" in refused.err
