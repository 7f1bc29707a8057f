"""`postroom run` and `postroom dev`; tests/system/crash/test_workers.py kills the workers."""

import json
import os
import re
import shutil
import signal
import sys

import pytest

from postroom import Message
from tests.cli.service import service
from tests.cli.shop import CONFIG
from tests.support.tenants import TENANTS, discover, put, tenants

__all__ = ["tenants"]

COUNTDOWN = """
import time
from pathlib import Path

from postroom import Consumer, Message
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

consumer = Consumer("count", begin=sqlite3_transactions("shop.db"), store=SqliteStore("shop.db"))

@consumer.on("shop.counted")
def count(message, context):
    number = int(message.payload)
    Path(f"first-{number}").touch()
    while Path("hold").exists():
        time.sleep(0.01)
    if number:
        context.put(Message(type="shop.counted", payload=b"%d" % (number - 1)))
"""
SIGN_UP = """
from postroom import Message

@billing.on("shop.order-paid")
def sign_up(message, context):
    context.put(Message(type="shop.signed-up", payload=b"1"))
"""
APPLICATION = """
from pathlib import Path
from postroom import Postroom

app = Postroom.from_url("sqlite:///shop.db", broker={broker!r})

@app.consumer("count").on("shop.counted")
def count(message):
    Path({marker!r}).touch()
"""
RUN = ("run", "countdown:consumer")
WORKERS = "run countdown:consumer --workers 2 --listen 127.0.0.1:0"


@pytest.fixture(autouse=True)
def countdown(empty_shop, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    (empty_shop.path / "countdown.py").write_text(COUNTDOWN)
    yield
    sys.modules.pop("countdown", None)


def counted(number):
    return Message(type="shop.counted", payload=b"%d" % number)


def test_until_empty_includes_what_handlers_put(shop):
    shop.put(counted(3))

    ended = shop.cli(*RUN, "--until-empty", "--json", POSTROOM_LOG__LEVEL="debug")

    assert ended.code == 0, ended.err
    assert (ended.json["sent"], ended.json["handled"], ended.json["waiting"]) == (4, 4, 0)
    order = ["subscribed", "relay-started", "consumer-stopped", "relay-stopped"]
    assert re.findall(f"event=({'|'.join(order)})", ended.err) == order


def test_an_endless_chain_times_out(shop):
    shop.put(counted(-1))

    ended = shop.cli(*RUN, "--until-empty", "--timeout", "100ms")

    assert ended.code == 1
    assert "gave up after 100ms" in ended.err


def test_without_consumers_it_is_a_relay(shop):
    shop.put(counted(0))

    ended = shop.cli("run", "--until-empty", "--json")

    assert (ended.code, ended.json["sent"]) == (0, 1)
    assert "only the relay runs" in ended.err


def test_local_routes_need_no_broker(shop):
    route = '[[routes]]\nname = "local"\ntypes = ["*"]\nconsumers = ["count"]'
    (shop.path / "postroom.toml").write_text(f'store = "sqlite:///shop.db"\n{route}')
    shop.put(counted(1))

    ended = shop.cli(*RUN, "--until-empty", "--json")

    assert (ended.code, ended.json["handled"]) == (0, 2)
    assert "no broker is configured" not in ended.err
    assert not (shop.path / "postroom-broker.db").exists()


@pytest.mark.parametrize("command", ["run", "consume"])
def test_a_consumer_outside_the_local_routes_is_warned_of_a_new_broker(shop, command):
    route = '[[routes]]\nname = "default"\nconsumers = ["other"]'
    (shop.path / "postroom.toml").write_text(f'store = "sqlite:///shop.db"\n{route}')

    assert "no broker is configured" in shop.cli(command, *RUN[1:], "--until-empty").err


@pytest.mark.soak
def test_until_empty_follows_messages_between_outboxes_and_names_a_broken_one(tenants):
    (tenants.path / "tenants.py").write_text(TENANTS + SIGN_UP)
    del sys.modules["tenants"]
    discover(tenants, "bolt", broken="sqlite:///tenants.py")
    put("bolt", kind="shop.order-paid")

    ended = tenants.cli("run", "tenants:billing", "tenants:mail", "--until-empty", "--json")

    assert (ended.code, ended.json["sent"], ended.json["handled"]) == (3, 2, 2)
    assert "error: outbox broken: " in ended.err


@pytest.mark.parametrize(
    ("options", "environ", "error"),
    [
        ("--workers 2 --until-empty", {}, "exclude each other"),
        ("--unordered", {}, "needs --workers"),
        ("--workers 2", {"POSTROOM_BROKER": "memory:"}, "cannot share a memory:"),
        ("--workers=2", {"POSTROOM_STORE": "memory:"}, "cannot share a memory:"),
    ],
)
def test_refusals(shop, monkeypatch, options, environ, error):
    monkeypatch.setattr(sys, "orig_argv", ["python", "-c", "exit(70)", *options.split()])

    ended = shop.cli(*RUN, *options.split(), **environ)

    assert ended.code == 2
    assert error in ended.err


def test_workers_that_would_reorder_keys_are_refused(shop, rabbitmq, monkeypatch):
    monkeypatch.setattr(sys, "orig_argv", ["python", "-c", "exit(70)", "--workers"])
    url = f"{rabbitmq}?single_active_consumer=false"

    refused = shop.cli(*RUN, "--workers", "2", POSTROOM_BROKER=url)
    allowed = shop.cli(*RUN, "--workers", "2", "--unordered", POSTROOM_BROKER=url)

    assert refused.code == 2
    assert "without single_active_consumer=false" in refused.err
    assert "exited with code 70" in allowed.err


def test_a_program_that_calls_the_command_is_not_started_again(shop, monkeypatch):
    monkeypatch.setattr(sys, "orig_argv", ["python", "program.py"])

    ended = shop.cli(*RUN, "--workers", "2")

    assert ended.code == 2
    assert "repeats the command line" in ended.err


@pytest.mark.soak
def test_a_first_run_on_an_empty_rabbitmq_has_no_refusal(shop, rabbitmq):
    shop.put(counted(1))

    ended = shop.cli(*RUN, "--until-empty", "--json", POSTROOM_BROKER=f"{rabbitmq}?declare=true")

    assert (ended.code, ended.json["handled"], ended.json["retried"]) == (0, 2, 0)


@pytest.mark.soak
@pytest.mark.parametrize("command", [" ".join(RUN), WORKERS])
@pytest.mark.parametrize(
    ("send", "number"), [(os.kill, signal.SIGTERM), (os.killpg, signal.SIGINT)]
)
def test_a_stop_lets_the_handler_finish(shop, command, send, number):
    (shop.path / "hold").touch()
    with service(shop, f"{command} --json") as running:
        processes = len(running.ready_workers()) + 1 if command == WORKERS else 1
        shop.put(counted(1))
        running.until((shop.path / "first-1").exists)

        send(running.process.pid, number)
        running.until(lambda: running.output.count(": stopping") == processes)
        (shop.path / "hold").unlink()

        assert running.process.wait(60) == 0, running.output
    assert running.output.count('"handled": 1') == 1
    assert not list(shop.path.glob("postroom-metrics-*"))
    if command != WORKERS:  # the worker that owned the message's lane may have stopped
        assert shop.states() == {"sent": 2}


@pytest.mark.soak
def test_workers_without_tables_exit_with_their_error(empty_shop):
    (empty_shop.path / "postroom.toml").write_text(CONFIG)

    with service(empty_shop, WORKERS) as running:
        assert running.process.wait(120) == 3

    assert "postroom init" in running.output
    assert "restarting" not in running.output


@pytest.mark.soak
def test_a_worker_that_keeps_dying_is_a_problem(shop):
    series = 'postroom_problems{code="worker_restarts"} 1.0'
    with service(shop, WORKERS) as running:
        victim = None
        for _ in range(3):
            _, victim = running.ready_workers(without=victim)
            assert series not in running.get("/metrics")[1]
            os.kill(victim, signal.SIGKILL)
        running.ready_workers(without=victim)

        assert series in running.get("/metrics")[1]
        assert "postroom_process_start_time_seconds " in running.get("/metrics")[1]
        assert json.loads(running.get("/health")[1])["status"] == "degraded"
        assert running.stop() == 0


@pytest.mark.soak
def test_a_frozen_worker_shows_and_is_stopped(shop):
    with service(shop, WORKERS) as running:
        frozen, _ = running.ready_workers()

        os.kill(frozen, signal.SIGSTOP)

        for path in ("/ready", "/health", "/live"):
            running.until(lambda path=path: running.get(path)[0] == 503)
            running.until(lambda path=path: f"{frozen}): process is frozen" in running.get(path)[1])
        assert running.stop() == 0


@pytest.mark.soak
def test_workers_serve_many_outboxes_and_report_a_broken_one(tenants):
    discover(tenants, "bolt", broken="sqlite:///tenants.py")
    put("bolt", 3)

    with service(tenants, "run tenants:billing --workers 2 --listen 127.0.0.1:0") as running:
        running.ready_workers()
        handled = r'handled_total\{.*outbox="bolt".*\} 3'
        running.until(lambda: re.search(handled, running.get("/metrics")[1]))
        health = json.loads(running.get("/health")[1])

        assert running.stop() == 0
    assert "outbox broken: consumer billing has failed" in " ".join(health["reasons"])


@pytest.mark.soak
def test_workers_under_django(empty_shop, pytestconfig):
    example = pytestconfig.rootpath / "examples/django_shop"
    shutil.copytree(example, empty_shop.path, dirs_exist_ok=True)
    with service(empty_shop, "migrate", ["manage.py"]) as migrating:
        assert migrating.process.wait(120) == 0

    command = "postroom run --workers 2 --listen 127.0.0.1:0"
    with service(empty_shop, command, ["manage.py"]) as running:
        running.printed("consumer=billing")
        assert len(running.ready_workers()) == 2
        assert running.stop() == 0


@pytest.mark.soak
def test_dev_prepares_everything_and_survives_errors(empty_shop, rabbitmq):
    shop, source = empty_shop, empty_shop.path / "main.py"
    source.write_text(APPLICATION.format(broker=rabbitmq, marker="first-0"))
    (shop.path / "postroom.toml").write_text("store = ")

    with service(shop, "--app main:app dev --listen 127.0.0.1:0") as running:
        token = running.printed(r"token=(\S+)")[1]
        running.printed("waiting for a file to change")
        (shop.path / "postroom.toml").write_text("")
        running.printed("relay-started")
        shop.put(counted(0))
        running.until((shop.path / "first-0").exists)
        source.write_text("def broken(")
        running.printed(r"(?s)SyntaxError.*waiting for a file to change")
        source.write_text(APPLICATION.format(broker=rabbitmq, marker="second-0"))
        shop.put(counted(0))
        running.until((shop.path / "second-0").exists)

        assert running.get("/", Authorization=f"Bearer {token}")[0] == 200
        assert running.get("/")[0] == 401
        assert running.stop() == 0


@pytest.mark.soak
def test_dev_without_its_extras_prepares_all_databases(tenants):
    discover(tenants, "bolt", "cork")
    script = (
        "import sys; sys.modules.update(uvicorn=None, watchfiles=None); "
        "from postroom.__main__ import run; run()"
    )

    with service(tenants, "dev tenants:billing tenants:audit", ["-c", script]) as running:
        running.until(lambda: running.output.count("routes=inbox:") >= 4)

        assert running.kill() == 1
    assert "postroom[web]" in running.output
    assert "postroom[reload]" in running.output


@pytest.mark.soak
def test_a_time_limit_supervises_the_consumers_of_many_outboxes(tenants):
    discover(tenants, "bolt")
    put("bolt", 3)
    limited = SIGN_UP.replace('paid"', 'paid", time_limit="1h"')
    (tenants.path / "tenants.py").write_text(TENANTS + limited)

    with service(tenants, "run tenants:billing --listen 127.0.0.1:0") as running:
        assert len(running.ready_workers()) == 1
        handled = r'handled_total\{.*outbox="bolt".*\} 3'
        running.until(lambda: re.search(handled, running.get("/metrics")[1]))

        assert running.stop() == 0
