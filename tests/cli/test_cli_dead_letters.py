"""What the `dead` commands show and warn about, whatever a message contains."""

import json
import socket

import pytest

from postroom.message import Message
from postroom.store import Kept
from postroom.store.outcome import Dead
from tests.cli.shop import billing_shop

PAYLOADS = {
    "deep": b"[" * 1000 + b"]" * 1000,
    "deep-and-wide": b"[" * 900 + b"1," * 2000 + b"1" + b"]" * 900,
    "wide": b"[" * 60 + b"1," * 40_000 + b"1" + b"]" * 60,
    "unclosed": b'{"a":' * 50_000,
    "not-finite": b"[NaN, 1e999]",
    "controls": '["\\ud800", "\x9b\u202e\u2028"]'.encode(),
}


def store_dead(shop, message):
    shop.keep(Kept("billing", message, Dead(error="given up", blocks=False)))


@pytest.mark.soak_except("deep-and-wide", "unclosed")
@pytest.mark.parametrize("name", PAYLOADS)
def test_output_stays_valid_and_proportional_to_the_payload(shop, name):
    message = Message(type="t", payload=PAYLOADS[name])
    store_dead(shop, message)

    for command in (["dead", "list"], ["dead", "show", message.id], ["show", message.id]):
        text, document = shop.cli(*command), shop.cli(*command, "--json")

        assert (text.code, document.code) == (0, 0)
        assert max(len(text.out), len(document.out)) < 3 * len(message.payload) + 2000
        assert text.out.replace("\n", "").isprintable()
        parsed = json.loads(document.out, parse_constant=pytest.fail)
        assert parsed.get("messages", [parsed])[0]["payload_text"] == message.payload.decode()


def test_brackets_in_strings_are_not_nesting(shop):
    value = {"text": '\\"[{' * 100}
    message = Message(type="brackets", payload=json.dumps(value).encode())
    store_dead(shop, message)

    assert shop.cli("dead", "show", message.id, "--json").json["payload"] == value


def test_a_key_cannot_add_a_row_to_the_list(shop):
    store_dead(shop, Message(type="t", key="a\nb\u202e", payload=b""))

    assert r"a\x0ab\u202e" in shop.cli("dead", "list").out


def test_the_broker_position_is_shown(shop):
    position = "orders, partition 3, offset 17"
    message = Message(type="t", payload=b"", headers={"postroom-broker-position": position})
    store_dead(shop, message)

    assert position in shop.cli("dead", "list").out
    assert position in shop.cli("dead", "show", message.id).out


def test_replay_warns_that_a_released_head_was_overtaken(shop):
    shop.dead(1)
    shop.parcels("parcel-7")
    assert "out of order" not in shop.cli("dead", "replay", "--dry-run").err
    shop.cli("held", "release", "--all", "--yes")
    shop.cli("relay", "--until-empty")

    ended = shop.cli("dead", "replay", "--yes")

    assert ended.code == 0
    assert "out of order" in ended.err
    assert "parcel-7" in ended.err


def test_replay_does_not_claim_that_later_messages_were_delivered(shop):
    for _ in range(2):
        store_dead(shop, Message(type="t", key="a", payload=b""))

    ended = shop.cli("dead", "replay", "--dry-run")

    assert "the replay may be out of order" in " ".join(ended.err.split())


@pytest.mark.parametrize("command", [["list"], ["show", "1"], ["replay", "--yes"]])
def test_the_error_says_where_kafka_keeps_dead_letters(shop, command):
    with socket.socket() as unused:  # the command needs no answer from Kafka
        unused.bind(("127.0.0.1", 0))
        url = f"kafka://127.0.0.1:{unused.getsockname()[1]}"
        ended = shop.cli("dead", *command, "--from=mail", POSTROOM_BROKER=url)

    said = " ".join(ended.err.split())
    assert ended.code == 4
    assert "cannot list or change Kafka's dead letters" in said
    assert "the topic mail.dead" in said


def test_an_unknown_consumer_on_another_broker_is_not_sought_in_kafka(shop):
    ended = shop.cli("dead", "list", "--from=mail")

    assert ended.code == 4
    assert "Kafka" not in ended.err


def test_a_message_that_took_effect_is_no_longer_dead(tmp_path, monkeypatch):
    shop = billing_shop(tmp_path, monkeypatch)
    shop.cli("init")
    order = shop.order(key="a")
    store_dead(shop, order)
    shop.put(order)
    shop.cli("relay", "--until-empty")

    assert shop.cli("consume", "billing:consumer", "--until-empty").code == 0

    assert shop.cli("dead", "list").out == "no dead messages\n"
