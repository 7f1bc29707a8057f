"""The commands that only look: what status finds wrong, and all that show tells of one message."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from textwrap import dedent

import pytest

from postroom.message import Message
from postroom.store import Kept
from postroom.store.outcome import Dead
from tests.cli.shop import Shop


def test_status_counts_by_route_and_state(shop: Shop) -> None:
    shop.dead(2)
    shop.parcels("a")
    shop.put(shop.order(), shop.order())

    seen = shop.cli("status", "--json").json

    assert seen["outbox"]["unsent"] == 4
    assert seen["outbox"]["dead"] == 3
    assert seen["outbox"]["blocked_keys"] == 1
    assert seen["outbox"]["routes"]["default"]["ready"] == 2
    assert seen["outbox"]["routes"]["default"]["oldest_unsent_seconds"] >= 0
    assert seen["outbox"]["routes"]["parcels"]["held"] == 2
    assert seen["store"]["schema_version"] == 10
    assert seen["broker"]["reachable"] is True


def test_status_shows_queues_and_dead_letters(shop: Shop) -> None:
    shop.reject("shipping", shop.order(1), shop.order(2))

    seen = shop.cli("status", "--json").json

    (queue,) = seen["broker"]["queues"]
    assert (queue["group"], queue["topic"], queue["dead"]) == ("shipping", "shop.order-placed", 2)
    assert seen["broker"]["dead_letters"] == 2
    assert seen["problems"] == [
        "group shipping: 2 dead letters (postroom dead list --from shipping)"
    ]


def test_status_for_people_names_what_is_wrong(shop: Shop) -> None:
    shop.put(shop.order())

    text = shop.cli("status").out

    assert "sqlite:///shop.db" in text
    assert "! 1 unsent and no relay alive (postroom relay)" in text


def test_status_check_fails_only_when_something_is_wrong(shop: Shop) -> None:
    assert shop.cli("status", "--check").code == 0

    shop.put(shop.order())

    assert shop.cli("status").code == 0
    assert shop.cli("status", "--check").code == 1
    assert shop.cli("status", "--check", "--json").json["problems"]


def test_status_finds_what_waits_too_long(shop: Shop) -> None:
    shop.put(shop.order())

    done = shop.cli("status", "--json", "--max-age", "0s")

    assert any("the oldest unsent message has waited for" in each for each in done.json["problems"])


def test_no_text_of_a_message_steers_the_terminal(shop: Shop) -> None:
    shop.put(replace(shop.order(), topic="\x1b[2J\nall is well"))
    assert shop.cli("relay", "--until-empty").code == 0

    seen = shop.cli("status").out

    assert "\x1b[2J" not in seen
    assert r"! topic \x1b[2J\x0aall is well: 1 message and no subscriber" in seen


def test_status_worries_about_what_nobody_consumes(shop: Shop) -> None:
    shop.put(shop.order(1), shop.order(2))
    assert shop.cli("relay", "--until-empty").code == 0

    unclaimed = shop.cli("status", "--check", "--json")
    shop.subscribe("shipping", "shop.order-placed")
    stopped = shop.cli("status", "--check", "--json")
    on_demand = {"POSTROOM_HEALTH__ON_DEMAND": "true"}
    fresh = shop.cli("status", "--check", "--json", **on_demand)
    old = shop.cli("status", "--check", "--max-age", "0s", "--json", **on_demand)

    assert unclaimed.code == 1
    assert unclaimed.json["problems"] == [
        "topic shop.order-placed: 2 messages and no subscriber (start its consumer)"
    ]
    assert unclaimed.json["broker"]["queues"][0]["group"] == ""
    assert stopped.code == 1
    assert stopped.json["findings"] == [
        {
            "code": "no_worker",
            "severity": "problem",
            "about": "group shipping",
            "problem": "2 messages and no consumer is alive",
            "cure": "run it: postroom consume MODULE:CONSUMER",
            "link": "guides/runbook.md#postroomnoworker",
        }
    ]
    assert (fresh.code, fresh.json["problems"]) == (0, [])
    assert fresh.json["broker"]["queues"][0]["consumers"] == 0
    assert old.code == 1
    (told,) = old.json["problems"]
    assert told.startswith(
        "group shipping: the oldest message of shop.order-placed has waited for "
    )
    assert " and no consumer is alive" in told
    assert "(none)" not in shop.cli("status").out


def test_status_names_three_blocked_keys_and_says_where_the_others_are_shown(shop: Shop) -> None:
    for key in "abcde":
        shop.parcels(key)

    problems = shop.cli("status", "--json").json["problems"]

    named = [text.split()[3] for text in problems if "dead replay --route parcels" in text]
    assert named == ["a", "b", "c"]
    more = "route parcels: 2 more blocked keys, 5 in all (postroom held list --route parcels)"
    assert more in problems


ONE_ROUTE = 'store = "sqlite:///shop.db"\nbroker = "sqlite:///broker.db"\n'
"""Settings from which the route of the parcels was removed."""
STRANDED = "no relay serves route parcels: 1 unsent row (is it in the settings of the relays?)"


def parcel(due: datetime | None = None) -> Message:
    return Message(type="shop.parcel-packed", payload=b"{}", deliver_at=due)


@pytest.mark.parametrize("scheduled", [False, True])
def test_status_finds_messages_of_a_route_that_nobody_serves(
    shop: Shop, *, scheduled: bool
) -> None:
    later = datetime.now(UTC) + timedelta(hours=1)
    shop.put(parcel(later if scheduled else None))
    (shop.path / "postroom.toml").write_text(ONE_ROUTE)
    routes = {"default": True}

    alone = shop.cli("status", "--check", "--json")
    shop.lease("relay", routes)
    beside = shop.cli("status", "--check", "--json")
    shop.lease("relay", {**routes, "parcels": False})
    served = shop.cli("status", "--check", "--json")

    assert (alone.code, beside.code) == (1, 1)
    no_relay, stranded = alone.json["problems"]
    assert no_relay.startswith("1 unsent and no relay alive (")
    assert stranded == STRANDED
    assert beside.json["problems"] == [STRANDED]
    assert beside.json["relays"][0]["routes"] == ["default"]
    assert STRANDED not in served.json["problems"]


def test_the_last_relay_is_missed_unless_it_was_stopped(shop: Shop) -> None:
    """Also when nothing is unsent: on a full disk nothing can be put."""
    assert shop.cli("relay", "--until-empty").code == 0
    stopped = shop.cli("status", "--check")
    shop.lease("killed", {"default": True})
    alive = shop.cli("status", "--check")
    with closing(sqlite3.connect(shop.path / "shop.db")) as connection, connection:
        connection.execute("update postroom_relay set seen_at = seen_at - 2 * lease")
    gone = shop.cli("status", "--check", "--json")
    shop.lease("next", {"default": True})
    replaced = shop.cli("status", "--check")

    assert (stopped.code, alive.code, gone.code, replaced.code) == (0, 0, 1, 0)
    (told,) = gone.json["problems"]
    assert told.startswith("relay killed: no heartbeat for 2h")
    assert told.endswith("and no clean stop, and no other relay is alive (postroom relay)")


def test_until_empty_is_not_empty_with_messages_that_nobody_serves(shop: Shop) -> None:
    shop.put(parcel(), shop.order())
    (shop.path / "postroom.toml").write_text(ONE_ROUTE)

    done = shop.cli("relay", "--until-empty", "--json")

    assert done.code == 1
    assert (done.json["sent"], done.json["unserved"]) == (1, {"parcels": 1})
    assert f"not empty: {STRANDED}" in done.err


def test_status_goes_on_while_the_broker_is_away(shop: Shop) -> None:
    done = shop.cli("status", "--json", POSTROOM_BROKER="sqlite:////no/such/directory/b.db")

    assert done.code == 3
    assert done.json["broker"]["reachable"] is False
    assert done.json["outbox"]["unsent"] == 0


# show


def test_show_tells_everything_about_one_message(shop: Shop) -> None:
    message = Message(
        type="shop.order-placed", key="order-7", payload=b'{"amount": 0.10}', headers={"a": "b"}
    )
    shop.put(message)

    text, seen = shop.cli("show", message.id).out, shop.cli("show", message.id, "--json").json

    assert (seen["state"], seen["key"], seen["headers"]) == ("ready", "order-7", {"a": "b"})
    assert (seen["payload"], seen["payload_text"]) == ({"amount": 0.1}, '{"amount": 0.10}')
    assert '"amount": 0.1' in text
    assert "order-7" in text


@pytest.mark.parametrize(
    ("content_type", "payload", "expected"),
    [
        ("text/plain", "grün".encode(), {"payload_text": "grün"}),
        ("application/octet-stream", b"\xff\x00", {"payload_base64": "/wA="}),
        ("application/json", b"{broken", {"payload_text": "{broken"}),
    ],
)
def test_show_keeps_any_payload_readable(
    shop: Shop, content_type: str, payload: bytes, expected: dict[str, str]
) -> None:
    message = Message(type="shop.order-placed", content_type=content_type, payload=payload)
    shop.put(message)

    seen = shop.cli("show", message.id, "--json").json

    assert {name: seen[name] for name in seen if name.startswith("payload")} == expected
    assert next(iter(expected.values())) in shop.cli("show", message.id).out


def test_a_message_cannot_steer_the_terminal(shop: Shop) -> None:
    message = Message(
        type="t", content_type="text/plain", payload=b"\x1b]0;owned\x07", key="\x1b[2J"
    )
    shop.put(message)

    assert "\x1b" not in shop.cli("show", message.id).out


def test_show_of_an_unknown_id_exits_with_4(shop: Shop) -> None:
    done = shop.cli("show", "nothing", "--json")

    assert (done.code, done.out) == (4, "")


@pytest.mark.parametrize(
    ("given", "cure"),
    [
        ("01a2987b", "give the whole id"),
        ("01a2987b-7c1e-7d55", "give the whole id"),
        ("01a2987b-7c1e-7d55-8f0e-2f1f5b6c7d8e", "sent messages are deleted by prune"),
        ("order-7", "sent messages are deleted by prune"),
        ("order-7", "tasks, webhooks and local messages are kept only with keep_handled"),
    ],
)
def test_show_of_a_shortened_id_asks_for_the_whole(shop: Shop, given: str, cure: str) -> None:
    done = shop.cli("show", given)

    assert done.code == 4
    assert cure in done.err


def test_show_tells_what_a_consumer_stored_from_the_message_itself(shop: Shop) -> None:
    order = shop.order()
    shop.put(order)
    shop.keep(Kept("billing", order, Dead("no such customer", blocks=True)))

    both = shop.cli("show", order.id, "--json")
    stored = shop.cli("show", order.id, "--route", "inbox:billing", "--json")

    assert (both.json["state"], stored.json["state"]) == ("ready", "dead")
    assert "--route inbox:billing" in both.err
    assert stored.json["error"] == "no such customer"


def test_a_named_consumer_without_a_queue_is_a_problem(shop: Shop, rabbitmq: str) -> None:
    """Somebody has deleted it: nothing else would ever say so."""
    (shop.path / "queueless.py").write_text(
        dedent("""
            from postroom import Consumer
            from postroom.connections import sqlite3_transactions
            from postroom.stores.sqlite import SqliteStore

            begin, store = sqlite3_transactions("shop.db"), SqliteStore("shop.db")
            one = Consumer("billing", begin=begin, store=store)
            other = Consumer("shipping", begin=begin, store=store)
            for each in one, other:
                each.on("shop.order-placed")(lambda message, context: None)
        """)
    )
    there = {"POSTROOM_BROKER": rabbitmq}
    assert shop.cli("topology", "queueless:other", "--apply", **there).code == 0

    before = shop.cli("status", "queueless:one", "--check", **there)
    made = shop.cli("topology", "queueless:one", "--apply", **there)
    after = shop.cli("status", "queueless:one", "--check", **there)

    assert (before.code, made.code, after.code) == (1, 0, 0)
    assert "! group billing: it has no queue in the broker" in before.out


def test_a_broker_that_lacks_its_exchange_is_not_away(shop: Shop, rabbitmq: str) -> None:
    """Who reads that it is looks for a server that does not run."""
    there = {"POSTROOM_BROKER": f"{rabbitmq}?exchange=sales"}

    status, seen = shop.cli("status", **there), shop.cli("status", "--json", **there)
    doctor, init = shop.cli("doctor", **there), shop.cli("init", **there)

    assert (status.code, doctor.code, init.code) == (3, 1, 0)
    assert seen.json["broker"]["reachable"] is True
    assert "unreachable" not in status.out
    for said in (status.out, doctor.out, init.err):
        assert "the exchange 'sales' does not exist" in said
        assert "`postroom topology MODULE:CONSUMER --apply` creates what is missing" in said
    for said in (doctor.out, init.err):
        assert "?exchange=NAME" in said
        assert "if another is meant" not in said
