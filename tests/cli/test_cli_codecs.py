"""Commands decode binary payloads with the application's codecs, and keep broker fields."""

import sys
from dataclasses import replace
from types import ModuleType

import pytest

from postroom import Consumer, Message
from postroom.codecs import encode
from postroom.store import Kept
from postroom.store.outcome import Dead
from postroom.stores.sqlite import SqliteStore
from tests.support.avro_orders import order_class
from tests.support.protobuf import protobuf_class


@pytest.fixture
def dead_order(shop, schema_registry, monkeypatch):
    def keep(**declared):
        sent = encode(order_class(schema_registry)("margherita", 1), key="k")
        shop.keep(
            Kept(
                "billing",
                replace(sent, type="pizzas", topic="pizzas"),
                Dead("failed", blocks=False),
            )
        )
        module = ModuleType("pizzeria")
        module.billing = Consumer("billing", begin=lambda: None, store=SqliteStore("shop.db"))
        module.billing.on("pizzas", into=order_class(schema_registry, **declared))(lambda _: None)
        monkeypatch.setitem(sys.modules, "pizzeria", module)
        return sent.id

    return keep


def test_a_dead_avro_message_is_decoded(shop, dead_order):
    message_id = dead_order()

    document = shop.cli("show", message_id, "pizzeria:billing", "--json").json
    shown = shop.cli("dead", "show", message_id, "--consumer=pizzeria:billing").out

    assert document["payload"] == {"order_id": "margherita", "step": 1}
    assert document["payload_text"].startswith("\0")
    assert '"order_id": "margherita"' in shown
    assert shop.cli("rehearse", "pizzeria:billing").code == 0


def test_rehearse_fails_on_a_payload_that_the_codec_cannot_read(shop, dead_order, schema_registry):
    dead_order()
    schema_registry.schemas.clear()

    [row] = shop.cli("rehearse", "pizzeria:billing", "--json").json["types"]

    assert row["result"] == "undecodable"


def test_rehearse_applies_type_from_to_the_outbox(shop, monkeypatch):
    module = ModuleType("deletions")
    module.billing = Consumer(
        "billing", begin=lambda: None, store=SqliteStore("shop.db"), type_from=lambda _: "deleted"
    )
    module.billing.on("order", into=dict)(lambda _: None)
    module.billing.on("deleted")(lambda _: None)
    monkeypatch.setitem(sys.modules, "deletions", module)
    shop.put(Message(type="order", payload=None, key="a"))

    [row] = shop.cli("rehearse", "deletions:billing", "--json").json["types"]

    assert (row["type"], row["result"]) == ("deleted", "ok")


def test_an_outage_is_named(shop, dead_order, schema_registry):
    message_id = dead_order()
    schema_registry.failure = 503

    rehearsed = shop.cli("rehearse", "pizzeria:billing")

    assert "schema registry" in shop.cli("show", message_id, "pizzeria:billing").out
    assert rehearsed.code != 0
    assert "schema registry" in rehearsed.err


def test_a_sensitive_class_stays_hidden(shop, dead_order):
    shown = shop.cli("show", dead_order(sensitive=True), "pizzeria:billing", "--json")

    assert shown.json["payload_hidden"]
    assert "margherita" not in shown.out


def test_a_producers_protobuf_needs_no_consumer(shop):
    [message_id] = shop.put(encode(protobuf_class("cli.Paid", order_id=str)(order_id="a")))

    assert shop.cli("show", message_id, "--json").json["payload"] == {"order_id": "a"}


def test_broker_fields_and_an_own_id_survive_an_archive_and_a_replay(shop):
    shop.put(Message(id="1041", type="t", payload=None, key=b"\0\xff", headers={"severity": 20}))
    before = shop.cli("show", "1041", "--json").json
    shop.cli("relay", "--until-empty")
    shop.cli("prune", "--sent-older-than=0s", "--archive=old")
    assert shop.states() == {}

    shop.cli("replay", "--archive=old", "1041", "--yes")

    after = shop.cli("show", "1041", "--json").json
    assert (after["state"], after["key"]) == ("ready", before["key"])
    assert after["headers"]["postroom-fields"] == before["headers"]["postroom-fields"]
    assert "is a tombstone" in shop.cli("show", "1041").out
