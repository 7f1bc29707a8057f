"""A correct setup is quiet, and advice names something that the reader can change."""

import socket
import sqlite3
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from postroom.store import Kept
from postroom.store.outcome import Retry

APPLICATION = """
from postroom import Postroom
from postroom.errors import UnknownType

app = Postroom.from_url({url!r}, {arguments})
{body}
"""
TASK = "@app.task\ndef remind() -> None: ..."
PERIODIC = "@app.periodic('0 3 1 1 *')\ndef close_year() -> None: ..."
IGNORING = """
billing = app.consumer("billing", errors={UnknownType: "ignore"})
billing.on("paid", into=dict, topic="orders")(lambda order: None)
"""
ON_DEMAND = {"POSTROOM_HEALTH__ON_DEMAND": "true"}
EMBEDDED = "broker='sqlite:///broker.db'"


@pytest.fixture
def application(empty_shop, monkeypatch):
    """Write `shop:app`, and return a function that runs its commands."""

    def write(body="", url="sqlite:///shop.db", arguments=EMBEDDED):
        text = APPLICATION.format(url=url, arguments=arguments, body=body)
        (empty_shop.path / "advised.py").write_text(text)
        return run

    def run(*arguments, **environ):
        monkeypatch.delitem(sys.modules, "advised", raising=False)
        return empty_shop.cli("--app", "advised:app", *arguments, **environ)

    return write


@pytest.fixture
def closed_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def text_of(result):
    return " ".join((result.out + result.err).split())


@pytest.mark.parametrize("is_in_code", [True, False])
def test_the_advice_for_a_broker_names_where_its_url_is_set(application, closed_port, is_in_code):
    url = f"amqp://127.0.0.1:{closed_port}"
    cli = application(IGNORING, arguments=f"broker={url!r}" if is_in_code else "")
    environ = {} if is_in_code else {"POSTROOM_BROKER": url}
    place = "the application's `broker`" if is_in_code else "POSTROOM_BROKER"

    for command in ("init", "doctor"):
        assert f"set {place} if another is meant" in text_of(cli(command, **environ))


@pytest.mark.parametrize("command", ["doctor", "status"])
def test_the_advice_for_an_applications_database_names_no_variable(
    application, closed_port, command
):
    cli = application(url=f"postgresql+psycopg://127.0.0.1:{closed_port}/shop")

    text = text_of(cli(command))

    assert "the application's database URL" in text
    assert "POSTROOM_STORE" not in text


@pytest.mark.parametrize(("delay", "code"), [(timedelta(days=1), 0), (timedelta(0), 1)])
def test_a_consumer_needs_no_worker_until_a_call_is_due(application, delay, code):
    cli = application(TASK)
    cli("init")
    module = sys.modules["advised"]
    with module.app.begin() as session:
        module.remind.using(delay=timedelta(days=1)).defer(session)
    assert cli("run", "--until-empty").code == 0
    with closing(sqlite3.connect("shop.db")) as connection, connection:
        if not delay:
            connection.execute("update postroom_outbox set due_at = 1")

    (problem,) = cli("status", "--json").json["problems"]
    status = cli("status", "--check", "--json", **ON_DEMAND)

    assert ("set health.on_demand" in problem) == bool(delay)
    assert (status.code, status.json["warnings"]) == (code, [])


@pytest.mark.soak
def test_the_advice_for_a_locked_database_is_not_to_start_it(application):
    cli = application(TASK, url="sqlite:///shop.db?timeout=0.05")
    cli("init")
    with closing(sqlite3.connect("shop.db")) as holder:
        holder.execute("begin immediate")

        text = text_of(cli("doctor"))

    assert "end the transaction of the program that has the lock" in text
    assert "start the database" not in text


def test_a_relay_is_not_needed_until_a_message_is_due(application):
    cli = application()
    cli("init")
    app = sys.modules["advised"].app
    with app.begin() as session:
        app.put(session, {}, type="paid", deliver_at=datetime.now(UTC) + timedelta(days=1))

    assert "set health.on_demand" in text_of(cli("status"))
    assert cli("status", "--check", **ON_DEMAND).code == 0


def test_periodic_tasks_of_workers_that_a_scheduler_starts_get_no_warning(application):
    cli = application(PERIODIC)
    cli("init")

    assert cli("run", "--until-empty").code == 0

    assert "has no worker" in cli("status", "--json").json["warnings"][0]
    assert cli("status", "--json", **ON_DEMAND).json["warnings"] == []


def test_only_init_mentions_alembics_autogenerate(application):
    cli = application(TASK)
    with closing(sqlite3.connect("shop.db")) as connection:
        connection.execute("create table alembic_version (version_num text)")

    assert "autogenerate" in text_of(cli("init"))
    assert "autogenerate" not in text_of(cli("doctor"))


def test_a_message_that_loses_its_handler_after_one_failure_is_reported(shop):
    outcome = Retry(
        delay=timedelta(hours=1), error="nobody takes shop.order-placed", wait_reason="no_handler"
    )
    shop.keep(Kept("billing", shop.order(1), outcome, attempts=1))
    shop.lease("consumer", {"inbox:billing": True})

    (problem,) = shop.cli("status", "--json").json["problems"]

    assert "nobody takes shop.order-placed" in problem


def test_rehearse_says_how_to_accept_a_row_that_its_consumer_ignores(application):
    cli = application(IGNORING)
    cli("init")
    app = sys.modules["advised"].app
    with app.begin() as session:
        for kind in ("paid", "placed"):
            app.put(session, {}, type=kind, topic="orders")

    result = cli("rehearse")

    assert (result.code, "--ignore TYPE" in result.err) == (1, True)
    assert cli("rehearse", "--ignore", "placed").code == 0
