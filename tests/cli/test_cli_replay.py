"""From `dead groups` to a controlled replay, and `status --watch`."""

import asyncio
import shlex
import signal
import sqlite3
import sys
import threading
from contextlib import closing, contextmanager
from importlib import import_module

import pytest

from postroom import Message, Postroom
from postroom.cli.filters import parse_rate
from postroom.cli.views import replay as replay_view
from postroom.connections import run
from postroom.errors import StoreError, StoreUnavailable
from postroom.operations import Change
from postroom.operations.changes.watchers import RowWatcher
from postroom.operations.status.reader import StatusReader
from postroom.store import Kept
from postroom.store.outcome import Dead

MAILER = """
from datetime import timedelta

from postroom import Consumer
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

begin, store, broken = sqlite3_transactions("mail.db"), SqliteStore("mail.db"), True
consumer = Consumer("mail", begin=begin, store=store)
running = Consumer(
    "mail", begin=begin, store=SqliteStore("mail.db"), handlers=consumer.handlers,
    errors={KeyError: "dead"}, poll=timedelta(milliseconds=50),
)

@consumer.on("shop.order-placed")
def send(message, context):
    if broken:
        raise KeyError("sku")
"""
NAMED = ("--consumer", "mailer:consumer")


@pytest.fixture
def mailer(shop, monkeypatch):
    """A consumer with its own database, which holds seven dead messages."""
    (shop.path / "mailer.py").write_text(MAILER)
    monkeypatch.syspath_prepend(shop.path)
    assert shop.cli("init", POSTROOM_STORE="sqlite:///mail.db").code == 0
    module = import_module("mailer")
    kept = [Kept("mail", shop.order(n), Dead("KeyError: 'sku'", blocks=False)) for n in range(7)]
    with module.begin() as connection:
        run(connection, module.store.keep(kept))
    yield module
    module.begin.close()
    del sys.modules["mailer"]


@contextmanager
def consuming(consumer):
    started, stop = threading.Event(), threading.Event()

    async def consume():
        postroom = Postroom.from_settings(observers=[])
        async with postroom, postroom.running_consumer(consumer):
            started.set()
            await asyncio.to_thread(stop.wait)

    thread = threading.Thread(target=lambda: asyncio.run(consume()))
    thread.start()
    try:
        assert started.wait(60)  # it locks the broker's file while it creates it
        yield
    finally:
        stop.set()
        thread.join()


def test_the_printed_commands_lead_to_the_repair(shop, mailer):
    groups = shop.cli("dead", "groups", *NAMED)
    listing, preview, replay = (shlex.split(line)[1:] for line in groups.err.splitlines()[-3:])

    listed, previewed = shop.cli(*listing, "--json"), shop.cli(*preview)
    with consuming(mailer.running):
        failed = shop.cli(*replay, "--yes", "--json")
        mailer.broken = False
        fixed = shop.cli(*replay, "--yes", "--rate", "6000/m")

    assert "7 dead messages of consumer mail\n  cause   KeyError: 'sku'\n" in groups.out
    assert listed.json["total"] == 7
    assert previewed.out.splitlines()[1].split() == ["mail", "7", "0"]
    assert failed.code == 1
    assert failed.json | {"failed_id": ""} == {
        "action": "replay",
        "count": 5,
        "dry_run": False,
        "total": 7,
        "replayed": 5,
        "succeeded": 0,
        "failed": 5,
        "pending": 0,
        "left": 2,
        "stopped": "failed",
        "detail": "5 canary messages failed again",
        "failed_id": "",
        "error": "KeyError: 'sku'",
    }
    assert fixed.code == 0
    assert fixed.out == "7 dead messages of mail were replayed: 7 succeeded, 0 failed, 0 left\n"
    assert "the canary succeeded" in fixed.err
    assert shop.cli(*listing).code == 4


@pytest.mark.usefixtures("mailer")
def test_a_consumer_in_another_database_gets_a_hint(shop):
    for command in (["groups"], ["groups", "--from", "mail"], ["list", "--cause", "0123abcd"]):
        assert "--consumer MODULE:CONSUMER" in shop.cli("dead", *command).err


def test_groups_keep_text_as_text_and_hide_passwords(shop):
    error = "[red]x\x1b[2J amqp://ann:secret@host/"
    message = Message(type="t", key="a\nb", payload=b"")
    shop.keep(Kept("it's me", message, Dead(error, blocks=False)))

    text, document = shop.cli("dead", "groups"), shop.cli("dead", "groups", "--json")

    assert r"[red]x\x1b[2J" in text.out
    assert r"key a\x0ab" in text.out
    assert "secret" not in text.out + document.out
    assert document.json["groups"][0]["where"] == "consumer it's me"
    assert shop.cli(*shlex.split(text.err.splitlines()[-3])[1:], "--json").json["total"] == 1


def test_the_forecast_precedes_the_prompt_and_covers_sent_messages(shop):
    shop.subscribe("shipping", "shop.order-placed")
    shop.put(shop.order())
    shop.dead(1)

    asked = shop.cli("dead", "replay")
    sent = shop.cli("replay", "--since", "1h", "--dry-run", "--json").json

    assert (asked.code, asked.out) == (5, "")
    assert "unknown for shipping: its inbox was not found" in asked.err
    assert [(one["consumer"], one["unknown"]) for one in sent["consumers"]] == [("shipping", 1)]


def test_a_dry_run_does_not_need_the_forecast(shop, monkeypatch):
    async def refuse(_):
        raise StoreError("permission denied")

    shop.dead(1)
    monkeypatch.setattr(Change, "forecast", refuse)

    ended = shop.cli("dead", "replay", "--dry-run")

    assert (ended.code, ended.out) == (0, "1 dead message would be replayed\n")
    assert "permission denied" in ended.err


def test_a_dry_run_says_that_a_risky_replay_needs_its_flag(shop):
    shop.dead(1)
    with closing(sqlite3.connect(shop.path / "shop.db")) as connection, connection:
        connection.execute("update postroom_outbox set created_at = 1")
    refusal = "without --allow-duplicates, the replay is refused"

    assert refusal in shop.cli("dead", "replay", "--dry-run").err
    assert refusal not in shop.cli("dead", "replay", "--dry-run", "--allow-duplicates").err
    assert shop.cli("dead", "replay", "--yes").code == 2
    assert shop.cli("dead", "replay", "--yes", "--allow-duplicates").code == 0


def test_without_a_relay_a_controlled_replay_says_so(shop):
    shop.dead(2)

    ended = shop.cli("dead", "replay", "--canary", "1", "--timeout", "10ms", "--yes")

    assert (ended.code, shop.states()) == (1, {"dead": 2})
    assert "stopped: no relay is running for route default" in ended.err


@pytest.mark.parametrize(("kind", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_signal_reports_what_was_done(shop, monkeypatch, kind, code):
    shop.dead(3)
    shop.lease("relay", {"default": True})

    def interrupt(line, *_):
        if line.startswith("canary: 1 of 3"):
            signal.raise_signal(kind)

    monkeypatch.setattr(replay_view, "eprint", interrupt)

    ended = shop.cli("dead", "replay", "--canary", "1", "--yes", "--json")

    assert ended.code == code
    assert [ended.json[name] for name in ("stopped", "pending", "left")] == ["cancelled", 1, 2]


def test_an_outage_reports_what_was_done(shop, monkeypatch):
    async def refuse(*_):
        raise StoreUnavailable("down")

    shop.dead(3)
    shop.lease("relay", {"default": True})
    monkeypatch.setattr(RowWatcher, "outcomes", refuse)

    ended = shop.cli("dead", "replay", "--canary", "1", "--yes", "--json")

    assert (ended.code, ended.out) == (3, "")
    assert "1 of 3 were replayed" in ended.err


@pytest.mark.parametrize(("text", "rate"), [("50", 50), ("0.5/s", 0.5), ("600 / Min", 10)])
def test_a_rate_has_an_optional_unit(text, rate):
    assert parse_rate(text) == rate


@pytest.mark.parametrize(
    "option",
    ["--rate=0", "--rate=nan", "--rate=5/d", "--canary=0", "--timeout=0s", "--cause=KeyError"],
)
def test_an_invalid_option_changes_nothing(shop, option):
    ended = shop.cli("dead", "replay", option, "--yes")

    assert (ended.code, ended.out) == (2, "")
    assert option[2:].partition("=")[0] in ended.err


@pytest.mark.parametrize(
    ("args", "seconds"),
    [
        (["--watch"], 2),
        (["--watch", "--max-age", "1m"], 2),
        (["--watch", "mailer:consumer"], 2),
        (["--watch", "5", "mailer:consumer"], 5),
    ],
)
@pytest.mark.usefixtures("mailer")
def test_watch_needs_no_value(shop, monkeypatch, args, seconds):
    seen = []

    async def watch(opening, _render, *, seconds):
        async with opening() as reader:
            seen.append((len(reader.consumers), seconds))

    monkeypatch.setattr("postroom.cli.commands.status._watch", watch)

    assert shop.cli("status", *args).code == 0
    assert seen == [("mailer:consumer" in args, seconds)]


def test_watch_survives_an_outage_and_shows_the_trend(shop, monkeypatch):
    status, calls = StatusReader.overview, []

    async def flaky(*args, **options):
        calls.append(None)
        if len(calls) == 2:
            shop.put(shop.order())
            raise StoreUnavailable("connection refused")
        if len(calls) == 3:
            signal.raise_signal(signal.SIGINT)
        return await status(*args, **options)

    monkeypatch.setattr(StatusReader, "overview", flaky)
    handlers = {kind: signal.getsignal(kind) for kind in (signal.SIGINT, signal.SIGTERM)}

    ended = shop.cli("status", "--watch", "0.1")

    for kind, handler in handlers.items():
        signal.signal(kind, handler)
    assert ended.code == 0
    assert "retrying: connection refused" in ended.out
    assert "unsent 1 (+" in ended.out
