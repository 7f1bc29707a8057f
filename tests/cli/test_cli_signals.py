"""SIGTERM and SIGHUP let a command clean up, as Ctrl-C does."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from textwrap import dedent

import pytest

from postroom.cli.runtime import run
from tests.cli.shop import billing_shop

PROGRAM = """
import asyncio, io, signal, sys, threading
import typer
from postroom.app import Postroom
from postroom.cli import runtime
from postroom.cli.main import app

async def hang(*numbers):
    try:
        for number in numbers:
            signal.raise_signal(number)
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0)
        print("cleaned up")

signal.signal(signal.SIGHUP, signal.SIG_DFL)
runtime._DUPLICATE_WINDOW = 3600
{}
app(sys.argv[1:])
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    made = billing_shop(tmp_path, monkeypatch)
    assert made.cli("init").code == 0
    return made


def command(shop, patch, *args):
    line = [sys.executable, "-c", PROGRAM.format(dedent(patch)), *args]
    ended = subprocess.run(
        line, env=shop.environ, capture_output=True, text=True, check=False, timeout=60
    )
    return ended.returncode, ended.stdout.strip()


@pytest.mark.soak_cases("doctor")
@pytest.mark.parametrize(
    ("args", "number"), [("dead list", signal.SIGTERM), ("doctor", signal.SIGHUP)]
)
def test_a_signal_lets_a_command_clean_up(shop, args, number):
    """`timeout` sends its signal twice: to the process and to its group."""
    patch = f"Postroom.__aenter__ = lambda _: hang({number}, {number})"

    assert command(shop, patch, *args.split()) == (128 + number, "cleaned up")


@pytest.mark.soak
def test_a_later_second_signal_ends_the_process(shop):
    patch = """
        runtime._DUPLICATE_WINDOW = -1
        Postroom.__aenter__ = lambda _: hang(signal.SIGTERM, signal.SIGTERM)
    """

    assert command(shop, patch, "status") == (-signal.SIGTERM, "")


@pytest.mark.soak
def test_sighup_stays_ignored_under_nohup(shop):
    patch = """
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        Postroom.__aenter__ = lambda _: hang(signal.SIGHUP, signal.SIGTERM)
    """

    assert command(shop, patch, "status") == (128 + signal.SIGTERM, "cleaned up")


@pytest.mark.soak
def test_sigterm_ends_a_command_that_waits_for_confirmation(shop):
    shop.reject("billing", shop.order(), file="postroom-broker.db")
    patch = """
        def prompt(*_, **__):
            signal.raise_signal(signal.SIGTERM)
            threading.Event().wait()

        sys.stdin = io.StringIO()
        sys.stdin.isatty = lambda: True
        typer.confirm = prompt
    """
    shop.environ["POSTROOM_BROKER"] = "sqlite:///postroom-broker.db"

    assert command(shop, patch, "dead", "discard", "--from", "billing") == (143, "")


@pytest.mark.soak_except("relay")
@pytest.mark.parametrize("args", ["relay", "consume billing:consumer"])
def test_a_service_keeps_the_default_action_of_sighup(shop, args):
    patch = "Postroom.__aenter__ = lambda _: hang(signal.SIGHUP)"

    assert command(shop, patch, *args.split()) == (-signal.SIGHUP, "")


async def seven():
    return 7


def test_a_command_runs_off_the_main_thread():
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(run, seven()).result() == 7


def test_the_handlers_are_removed_afterwards():
    before = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGHUP)

    run(seven())

    assert (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGHUP)) == before


WAITING = """
import sqlite3, types
from postroom import Consumer
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

late = sys.modules["late"] = types.ModuleType("late")
late.consumer = Consumer("late", begin=sqlite3_transactions("own.db"), store=SqliteStore("own.db"))
late.consumer.on("order")(lambda message, context: None)
opening = SqliteStore.open
SqliteStore.open = lambda store: hang(signal.SIGTERM) if store.path.name == {!r} else opening(store)
"""


@pytest.mark.soak
@pytest.mark.parametrize(
    ("line", "database"),
    [
        ("relay", "shop.db"),
        ("monitor --listen 127.0.0.1:0", "shop.db"),
        ("consume late:consumer", "shop.db"),
        ("consume late:consumer", "own.db"),
    ],
)
def test_a_service_that_waits_for_a_database_stops_with_0(shop, line, database):
    assert command(shop, WAITING.format(database), *line.split()) == (0, "cleaned up")
