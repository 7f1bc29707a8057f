"""`find` and `show`: from a key to the cause, and to a command that works as it is printed."""

import shlex
import subprocess
import sys
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from postroom import Message
from postroom.store import Kept
from postroom.store.outcome import Retry

ROOMY = "sqlite:///broker.db"
"""The shop's broker without its size limit."""
BILLING = """
from pathlib import Path
from postroom import Consumer
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

consumer = Consumer(
    "billing",
    begin=sqlite3_transactions("its own.db"),
    store=SqliteStore("its own.db"),
    errors={KeyError: "dead"},
    on_dead="park",
)

@consumer.on("shop.order-placed")
def bill(message, context):
    if not Path("fixed").exists():
        raise KeyError("tax rate")
"""


def execute(shop, line, *more):
    words, environ = shlex.split(line), {}
    if words[0] != "postroom":
        environ = dict([words.pop(0).split("=", 1)])
    split = words.index("--") if "--" in words else len(words)
    done = shop.cli(*words[1:split], *more, *words[split:], **environ)
    assert done.code == 0, done.err
    return done


def commands(shop, *arguments):
    waits = shop.cli("show", "--json", *arguments).json["waits"]
    return [one["command"] for wait in waits for one in wait["repairs"]]


def steps(shop, *arguments):
    return [one["kind"] for one in shop.cli("show", "--json", *arguments).json["timeline"]]


def test_from_an_order_number_to_the_repair(shop, monkeypatch):
    path = "own_billing:consumer"
    monkeypatch.delitem(sys.modules, "own_billing", raising=False)
    (shop.path / "own_billing.py").write_text(BILLING)
    shop.cli("init", POSTROOM_STORE="sqlite:///its own.db")
    shop.subscribe("billing", "shop.order-placed")
    first, second = shop.put(shop.order(1, key="order-42"), shop.order(2, key="order-42"))
    shop.cli("relay", "--until-empty")
    (start,) = commands(shop, first, path)
    execute(shop, start, "--until-empty")

    found = shop.cli("find", "--key", "order-42", path)
    shown = execute(shop, found.err.partition("timeline: ")[2]).out
    (shop.path / "fixed").touch()
    replay = next(line for line in shown.splitlines() if "dead replay" in line)
    execute(shop, replay, "--yes")
    execute(shop, start, "--until-empty")

    assert "KeyError: 'tax rate'" in found.out
    assert f"it waits behind {first} of the same key, which is dead" in shown
    assert steps(shop, first, path) == ["put", "sent", "dead", "replayed", "handled"]
    assert steps(shop, second, path) == ["put", "sent", "handled"]
    assert commands(shop, second, path) == []


@pytest.mark.parametrize("choice", [0, 1])
def test_both_commands_free_a_held_message(shop, choice):
    _, held = shop.parcels("order 7", 2)
    assert shop.cli("show", held, "--json").json["state"] == "held"

    execute(shop, commands(shop, held)[choice], "--yes")
    shop.cli("relay", "--until-empty", POSTROOM_BROKER=ROOMY)

    assert shop.cli("show", held, "--json").json["state"] == "sent"


def test_a_failure_of_a_single_round_outlasts_its_repair(shop):
    (dead,) = shop.put(shop.order(size=2000))
    (start,) = commands(shop, dead)
    execute(shop, start, "--once")

    execute(shop, commands(shop, dead)[0], "--yes")
    shop.cli("relay", "--once", POSTROOM_BROKER=ROOMY)

    assert steps(shop, dead) == ["put", "dead", "replayed", "sent"]


def test_a_waiting_message_is_retried(shop):
    order = replace(shop.order(), id="-it's $(foreign)")
    shop.keep(Kept("a b", order, Retry(delay=timedelta(days=1), error="not yet"), attempts=1))

    execute(shop, commands(shop, "--config", "postroom.toml", "--", order.id)[0], "--yes")

    assert shop.cli("show", "--json", "--", order.id).json["state"] == "ready"


def test_a_dead_letter_in_the_broker_needs_no_row(shop):
    (with_row,) = shop.put(shop.order())
    (dead,) = shop.reject("mail", shop.order(key="order-7"), reason="no address")

    seen = shop.cli("show", dead, "--json").json
    assert "no address" in shop.cli("show", dead).out
    replayed = execute(shop, commands(shop, dead)[0], "--yes")

    assert seen.keys() == shop.cli("show", with_row, "--json").json.keys()
    assert (seen["key"], seen["state"], seen["consumers"][0]["state"]) == ("order-7", None, "dead")
    assert replayed.out == "1 dead message of mail was replayed\n"


def test_only_an_inbox_knows_the_id(shop):
    order = shop.order()
    shop.keep(Kept("billing", order))
    shop.cli("discard", "--from", "billing", order.id, "--yes")

    assert "discarded by cli" in shop.cli("show", order.id).out
    assert shop.cli("show", order.id, "--route", "default").code == 4


def test_a_discarded_message_is_not_found_and_the_error_says_why(shop):
    (dead,) = shop.dead(1)
    shop.cli("dead", "discard", "--all", "--yes")

    done = shop.cli("show", dead)

    assert done.code == 4
    assert "discarded by cli" in done.err


def test_a_scheduled_message_shows_its_time(shop):
    (later,) = shop.put(replace(shop.order(), deliver_at=datetime(2200, 1, 2, tzinfo=UTC)))

    assert "it is scheduled for 2200-01-02 00:00:00Z" in shop.cli("show", later).out
    assert steps(shop, later) == ["put", "scheduled"]


def test_the_printed_command_continues_the_list(shop):
    key = "--debug [bold]'7'"
    ids = shop.put(*(shop.order(key=key) for _ in range(5)), shop.order())[:5]
    options = (f"--key={key}", "--since", "1h", "--state", "ready", "--limit", "2")

    pages = [shop.cli("find", *options, "--json").json]
    while following := pages[-1]["next_command"]:
        pages.append(execute(shop, following).json)
    text = shop.cli("find", *options)

    assert [one["id"] for page in pages for one in page["messages"]] == ids[::-1]
    assert key in text.out
    assert ids[2] in execute(shop, text.err.partition("next page: ")[2]).out


def test_control_characters_reach_the_shell_but_not_the_terminal(shop):
    key = "é\x1b[2J\nab"
    shop.put(*(Message(type="t", payload=b"", key=key) for _ in range(2)))

    done = shop.cli("find", "--key", key, "--limit", "1")
    line = done.err.partition("next page: postroom ")[2]
    echoed = subprocess.run(
        ["/bin/bash", "-c", f"printf %s {line}"], capture_output=True, check=True
    )

    assert "\x1b" not in done.out + done.err
    assert f"--key{key}--limit".encode() in echoed.stdout


@pytest.mark.parametrize(
    "options", [("--state", "gone"), ("--cursor", "7.7"), ("--since", "1h", "--until", "2h")]
)
def test_wrong_use_exits_with_2(shop, options):
    done = shop.cli("find", *options)

    assert (done.code, done.out) == (2, "")


def test_a_broker_that_cannot_be_used_is_a_warning(shop):
    (ready,) = shop.put(shop.order())

    done = shop.cli("show", ready, POSTROOM_BROKER="sqlite:///missing/broker.db")

    assert (done.code, "its dead letters are left out" in done.err) == (0, True)


@pytest.mark.soak
def test_a_dead_letter_in_rabbitmq_is_found_and_replayed(shop, rabbitmq, monkeypatch):
    path = "amqp_billing:consumer"
    monkeypatch.setenv("POSTROOM_BROKER", rabbitmq)
    monkeypatch.delitem(sys.modules, "amqp_billing", raising=False)
    (shop.path / "amqp_billing.py").write_text(BILLING.replace('on_dead="park"', 'mode="broker"'))
    shop.cli("init", POSTROOM_STORE="sqlite:///its own.db")
    shop.cli("topology", path, "--apply")
    (dead,) = shop.put(shop.order())
    shop.cli("relay", "--until-empty")
    execute(shop, commands(shop, dead, path)[0], "--until-empty")

    (shop.path / "fixed").touch()
    execute(shop, commands(shop, dead, path)[0], "--yes")
    shop.cli("consume", path, "--until-empty")

    assert steps(shop, dead, path) == ["put", "sent", "dead", "replayed", "handled"]


def test_a_bare_key_and_a_bad_health_address_get_their_own_fix(shop):
    found, monitored = shop.cli("find", "order 42"), shop.cli("monitor", "--listen", "8080")

    assert (found.code, monitored.code) == (2, 2)
    assert "postroom find --key 'order 42'" in found.err
    assert "give --listen a free port" in monitored.err


def test_find_suggests_the_timeline_of_the_row_that_is_stuck(shop):
    (dead,) = shop.dead(1, key="a")
    shop.put(shop.order(key="a"))
    shop.cli("relay", "--until-empty")

    assert f"timeline: postroom show {dead}" in shop.cli("find", "--key", "a").err


def test_a_long_search_prints_how_to_continue(shop, monkeypatch):
    monkeypatch.setattr("postroom.operations.search_scan._STEP", 2)
    monkeypatch.setattr("postroom.operations.search._QUICK_SECONDS", 0)
    oldest, *_ = shop.put(*(shop.order(number) for number in range(3)))
    find = ("find", "--correlation-id", oldest)

    first = shop.cli(*find)

    assert "no messages found so far" in first.out
    assert oldest in execute(shop, first.err.partition("next page: ")[2]).out
    assert oldest in shop.cli(*find, "--complete").out
    assert shop.cli(*find, "--json").json["count"] == 1
    assert "--complete" in shop.cli("show", oldest).err
    assert "--complete" not in shop.cli("show", oldest, "--complete").err
