"""The command line with several brokers, or with none named: each command finds what is meant."""

from pathlib import Path

import pytest

from postroom.lab.servers.postgresql import free_port
from postroom.message import Message
from tests.cli.shop import CONFIG, Shop, billing_shop

ADDRESS = "sqlite:///audit.db?busy_timeout=200ms"
AUDIT = f"""
[[routes]]
name = "trail"
types = ["audit.*"]
broker = "audit"

[brokers]
audit = "{ADDRESS}"
"""
AWAY = {"POSTROOM_BROKERS__AUDIT": "sqlite:////no/such/directory/b.db"}


@pytest.fixture
def two(shop: Shop) -> Shop:
    """A shop with a second broker."""
    (shop.path / "postroom.toml").write_text(CONFIG + AUDIT)
    done = shop.cli("init", "--json")
    assert (done.code, done.json["brokers"]) == (0, {"audit": ADDRESS})
    return shop


def noted() -> Message:
    return Message(type="audit.noted", payload=b"{}")


def test_status_shows_each_broker_and_what_is_wrong_there(two: Shop) -> None:
    two.put(noted(), two.order())
    assert two.cli("relay", "--until-empty").code == 0

    seen, text = two.cli("status", "--json"), two.cli("status").out
    away = two.cli("status", "--json", **AWAY)

    assert seen.json["problems"] == [
        "topic shop.order-placed: 1 message and no subscriber (start its consumer)",
        "topic audit.noted: 1 message and no subscriber (start its consumer)",
    ]
    assert seen.json["broker"]["queues"][0]["topic"] == "shop.order-placed"
    assert seen.json["brokers"]["audit"]["queues"][0]["topic"] == "audit.noted"
    assert f"broker  {ADDRESS} (audit)" in text
    assert away.code == 3
    assert away.json["broker"]["reachable"] is True
    assert away.json["brokers"]["audit"]["reachable"] is False
    assert any(each.startswith("broker audit: ") for each in away.json["problems"])


def test_dead_letters_are_found_at_whatever_broker_has_the_group(two: Shop) -> None:
    ids = two.reject("archive", two.order(), file="audit.db")
    two.reject("shipping", two.order())

    found = two.cli("dead", "list", "--from", "archive", "--json")
    unknown = two.cli("dead", "list", "--from", "shiping")

    assert [one["id"] for one in found.json["messages"]] == ids
    assert unknown.code == 4
    assert "did you mean 'shipping'?" in unknown.err


def test_a_group_at_two_brokers_is_listed_as_one(two: Shop) -> None:
    """But a position alone could mean two messages."""
    two.reject("billing", two.order())
    ids = two.reject("billing", two.order(), file="audit.db")

    both = two.cli("dead", "list", "--from", "billing", "--json")
    one = two.cli("dead", "list", "--from", "audit:billing", "--json")
    unclear = two.cli("dead", "discard", "1", "--from", "billing", "--yes")

    assert [each["where"] for each in both.json["messages"]] == ["broker", "broker audit"]
    assert [each["id"] for each in one.json["messages"]] == ids
    assert unclear.code == 2
    assert "--from default:billing or --from audit:billing" in unclear.err


def test_topology_is_that_of_every_broker_which_has_one(two: Shop, monkeypatch) -> None:
    """Where a consumer consumes is said by the consumer, and for a group by hand with --broker."""
    monkeypatch.setattr("postroom.cli.commands.topology._INSPECTION_SECONDS", 0.05)
    closed = f"127.0.0.1:{free_port()}"
    urls = {"default": f"amqp://{closed}", "audit": f"kafka://{closed}"}
    environ = {"POSTROOM_BROKER": urls["default"], "POSTROOM_BROKERS__AUDIT": urls["audit"]}
    (two.path / "billing_at_audit.py").write_text(
        "from postroom import Consumer\n"
        "from postroom.connections import sqlite3_transactions\n"
        "from postroom.stores.sqlite import SqliteStore\n"
        "begin, store = sqlite3_transactions('s.db'), SqliteStore('s.db')\n"
        "one = Consumer('trail', begin=begin, store=store, broker='audit')\n"
        "one.on('audit.noted')(lambda message, context: None)\n"
    )
    groups = ("--group", "billing=shop.order-placed")

    both = two.cli("topology", "billing_at_audit:one", *groups, "--json", **environ).json
    there = two.cli("topology", *groups, "--broker", "audit", "--json", **environ).json
    wrong = two.cli("topology", *groups, "--broker", "adit", **environ)

    assert both["brokers"] == urls
    assert set(both["not_inspected"]) >= {"default"}
    assert {part["state"] for part in both["parts"]} == {"unknown"}
    assert {(one["broker"], one["kind"]) for one in both["parts"]} >= {
        ("default", "queue"),
        ("audit", "topic"),
    }
    assert not [
        one
        for one in both["parts"]
        if "audit.noted" in one["name"] + one["detail"] and one["broker"] != "audit"
    ]
    assert "queue" not in {one["kind"] for one in there["parts"]}
    assert (wrong.code, "did you mean 'audit'?" in wrong.err) == (2, True)


@pytest.mark.parametrize("command", [("relay",), ("consume", "billing:consumer")], ids=" ".join)
def test_a_new_broker_that_nobody_has_named_is_told_of(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    """The messages may be in another, or be waited for there; what is there already is meant."""
    shop = billing_shop(tmp_path, monkeypatch)
    assert shop.cli("init").code == 0
    shop.put(shop.order())
    word = f"no broker is configured, so a new and empty one is used, {tmp_path}/postroom-broker.db"

    named = shop.cli(*command, "--until-empty", POSTROOM_BROKER="sqlite:///broker.db")
    shop.put(shop.order())
    looked = shop.cli("status")
    first, second = (shop.cli(*command, "--until-empty") for _ in range(2))

    assert (named.code, looked.code, first.code, second.code) == (0, 0, 0, 0)
    assert word in first.err
    assert [word in one.err for one in (named, looked, second)] == [False] * 3


def test_a_relay_that_sends_to_named_brokers_alone_needs_no_other(empty_shop: Shop) -> None:
    routes = AUDIT.replace('["audit.*"]', '["*"]').replace("trail", "default")
    (empty_shop.path / "postroom.toml").write_text(routes)
    assert empty_shop.cli("init").code == 0

    done = empty_shop.cli("relay", "--until-empty")

    assert (done.code, "no broker is configured" in done.err) == (0, False)
