"""What consumers have stored, as the commands show and change it."""

import sqlite3
import sys
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from textwrap import dedent

import pytest

from postroom.message import Message
from postroom.store import Kept
from postroom.store.outcome import Dead, Retry
from tests.cli.shop import Shop

TRACE = "ValueError: no such customer\n  in bill"
LATER = timedelta(hours=1)


def given_up(message: Message, *, blocks: bool = False, consumer: str = "billing") -> Kept:
    return Kept(consumer, message, Dead(TRACE, blocks=blocks), attempts=3)


# dead


def test_what_a_consumer_gave_up_is_one_list(shop: Shop) -> None:
    """Whether it stands in the inbox or at the broker; other consumers have their own."""
    stored, other = shop.order(1), shop.order(2)
    (rejected,) = shop.reject("billing", shop.order(3))
    shop.keep(given_up(stored), given_up(other, consumer="mail"))

    listed = shop.cli("dead", "list", "--from", "billing", "--json").json
    text = shop.cli("dead", "list", "--from", "billing").out

    found = {each["id"]: each["where"] for each in listed["messages"]}
    assert (found, listed["total"]) == ({rejected: "broker", stored.id: "inbox"}, 2)
    assert "ValueError: no such customer" in text
    assert "in bill" not in text
    assert "  in bill" in shop.cli("dead", "show", stored.id, "--from", "billing").out


def test_all_dead_messages_say_where_they_are(shop: Shop) -> None:
    (sent,) = shop.dead(1)
    order = shop.order()
    shop.keep(given_up(order), given_up(order, consumer="mail"))

    found = shop.cli("dead", "list", "--json").json["messages"]
    shown = shop.cli("dead", "show", order.id)

    assert [(each["id"], each["where"]) for each in found] == [
        (sent, "route default"),
        (order.id, "consumer billing"),
        (order.id, "consumer mail"),
    ]
    assert "also dead: consumer mail" in shown.err


@pytest.mark.parametrize("action", ["replay", "discard"])
def test_a_change_takes_both_places_and_keeps_to_the_limit(shop: Shop, action: str) -> None:
    shop.keep(
        given_up(shop.order(3)), given_up(shop.order(5)), given_up(shop.order(4), consumer="mail")
    )
    shop.reject("billing", shop.order(1), shop.order(2))
    group = ("--from", "billing")

    dry = shop.cli("dead", action, *group, "--limit", "3", "--dry-run", "--json").json["count"]
    done = shop.cli("dead", action, *group, "--limit", "3", "--yes", "--json").json["count"]

    assert (dry, done) == (3, 3)
    assert shop.cli("dead", "list", *group, "--json").json["total"] == 1
    assert shop.cli("dead", "list", "--from", "mail", "--json").json["total"] == 1


def test_the_inbox_is_seen_while_the_broker_is_away(shop: Shop) -> None:
    shop.keep(given_up(shop.order()))
    away = {"POSTROOM_BROKER": "sqlite:////no/such/directory/b.db"}

    done = shop.cli("dead", "list", "--from", "billing", "--json", **away)

    assert (done.code, done.json["count"]) == (3, 1)
    assert "broker is unreachable" in done.err


def test_an_inbox_elsewhere_is_not_taken_for_an_empty_one(shop: Shop) -> None:
    shop.subscribe("shipping", "shop.order-placed")

    done = shop.cli("dead", "list", "--from", "shipping")

    assert (done.code, done.out) == (0, "no dead messages of shipping\n")
    assert "has no inbox of shipping" in done.err
    assert "POSTROOM_STORE" in done.err


# held


def test_keys_that_wait_for_a_consumer(shop: Shop) -> None:
    shop.parcels("a")
    shop.keep(given_up(shop.order(key="b"), blocks=True))
    group = ("--from", "billing")

    listed = shop.cli("held", "list", *group, "--json").json["keys"]
    done = shop.cli("held", "release", *group, "--all", "--yes", "--json").json

    assert [each["key"] for each in listed] == ["b"]
    assert done["count"] == 1
    assert [each["key"] for each in shop.cli("held", "list", "--json").json["keys"]] == ["a"]
    assert shop.cli("held", "list", "--from", "biling").code == 4


def test_a_release_of_what_waits_for_another_try_names_the_cure(shop: Shop) -> None:
    shop.keep(Kept("billing", shop.order(key="bad"), Retry(delay=LATER, error="not yet")))

    done = shop.cli("held", "release", "--from", "billing", "--key", "bad", "--yes")

    assert done.out.startswith("0 keys were")
    assert "blocks the key is waiting for a retry; `postroom retry` retries it now" in done.err
    assert shop.cli("held", "release", "--key", "good", "--yes").err.startswith("note: no such key")


def test_what_waits_for_another_version_says_so(shop: Shop) -> None:
    reason = "waits for version 4 of order-7"
    early = Retry(delay=LATER, error=reason, blocks=False, attempted=False)
    shop.keep(Kept("billing", shop.order(key="order-7"), early))

    (waiting,) = shop.cli("held", "list", "--from", "billing", "--json").json["keys"]

    assert (waiting["state"], waiting["error"], waiting["held"]) == ("waiting", reason, 0)


# status


def test_status_tells_consumers_from_the_outbox(shop: Shop) -> None:
    error = "no handler takes shop.order-placed"
    unknown = Retry(delay=LATER, error=error, wait_reason="no_handler", attempted=False)
    shop.keep(given_up(shop.order(1)), Kept("billing", shop.order(2), unknown))
    early = Retry(delay=LATER, error="waits for version 4 of k", blocks=False, attempted=False)
    shop.keep(Kept("billing", shop.order(3)), Kept("billing", shop.order(4, key="k"), early))

    alone = shop.cli("status", "--check", "--json")
    shop.lease("consumer", {"inbox:billing": False})
    paused = shop.cli("status", "--json").json["problems"]
    shop.lease("consumer", {"inbox:billing": True})
    beside = shop.cli("status", "--json").json

    assert alone.code == 1
    assert alone.json["problems"] == [
        (
            "consumer billing: 1 dead, because ValueError: no such customer "
            "(postroom dead list --from billing)"
        ),
        "3 messages are stored for consumer billing, which is not running (start its worker)",
        (
            "consumer billing: messages wait, because no handler takes shop.order-placed (deploy "
            "its handler; if that has moved to another consumer, run `postroom move billing NEW`; "
            'if the type is unwanted, set errors={UnknownType: "ignore"}, or delete its '
            "stored messages: postroom discard --from billing --type "
            "shop.order-placed)"
        ),
    ]
    assert (alone.json["outbox"]["unsent"], alone.json["outbox"]["dead"]) == (0, 0)
    billing = beside["consumers"]["billing"]
    assert [billing[name] for name in ("ready", "waiting", "dead", "running")] == [1, 2, 1, 1]
    assert (beside["relays"], beside["outbox"]["routes"]) == ([], {})
    assert not any("which is not running" in each for each in beside["problems"])
    assert [each for each in paused if "paused" in each] == [
        (
            "consumer billing: paused by an outage, because a dependency is unavailable "
            "(see its log) (it resumes when that is repaired; if its own pool is exhausted, "
            "restart its workers)"
        )
    ]


def test_a_handler_that_fails_again_is_a_problem_before_its_message_is_dead(shop: Shop) -> None:
    """A first failure is what retries are for."""
    once = Retry(delay=LATER, error="ValueError: once")
    again = Retry(delay=LATER, error="ValueError: again")
    shop.keep(Kept("billing", shop.order(1), once, attempts=1))
    shop.keep(Kept("billing", shop.order(2), again, attempts=2))
    shop.lease("consumer", {"inbox:billing": True})

    (problem,) = shop.cli("status", "--json").json["problems"]

    assert problem == (
        "consumer billing: messages wait, because ValueError: again "
        "(fix the cause, then run: postroom retry --from billing)"
    )


def test_until_empty_does_not_ask_relays_for_stored_messages(shop: Shop) -> None:
    shop.keep(Kept("billing", shop.order()))

    assert shop.cli("relay", "--until-empty", "--json").json["unserved"] == {}


def test_what_waits_can_be_tried_at_once(shop: Shop) -> None:
    order = shop.order(1)
    shop.keep(Kept("billing", order, Retry(delay=LATER, error="not yet"), attempts=7))
    shop.keep(Kept("mail", shop.order(2), Retry(delay=LATER, error="not yet")))

    shop.keep(given_up(shop.order(3)))

    done = shop.cli("retry", "--from", "billing", "--yes")
    stored = shop.cli("show", order.id, "--json").json

    assert done.out == "1 waiting message was made ready for a retry\n"
    assert [one["action"] for one in shop.cli("audit", "--json").json["records"]] == ["retry"]
    assert "a retry leaves out 1 dead message; use `postroom dead replay`" in done.err
    assert (stored["state"], stored["attempts"], stored["due_at"]) == ("ready", 0, None)
    assert shop.cli("status", "--json").json["consumers"]["mail"]["waiting"] == 1


def test_what_waits_for_a_consumer_that_is_gone_can_be_deleted(shop: Shop) -> None:
    """That needs a filter, and leaves dead letters and other consumers' messages."""
    shop.keep(Kept("billing", shop.order(1)), given_up(shop.order(2)))
    shop.keep(Kept("billing", shop.order(3), Retry(delay=LATER, error="not yet")))
    shop.keep(Kept("mail", shop.order(4)))

    everything = shop.cli("discard", "--yes")
    done = shop.cli("discard", "--from", "billing", "--all", "--yes")
    consumers = shop.cli("status", "--json").json["consumers"]

    assert everything.code == 2
    assert done.out == "2 waiting messages were deleted\n"
    assert [consumers["billing"][state] for state in ("ready", "waiting", "dead")] == [0, 0, 1]
    assert consumers["mail"]["ready"] == 1


# consume and replay

NOTES = dedent("""
    from postroom import Consumer, RelayOptions
    from postroom.connections import sqlite3_transactions
    from postroom.stores.sqlite import SqliteStore

    begin = sqlite3_transactions("shop.db")
    notes = Consumer(
        "notes",
        begin=begin,
        store=SqliteStore("shop.db"),
        mode="store-first",
        keep_handled=True,
    )

    @notes.on("shop.order-placed")
    def note(message, context):
        context.connection.execute("create table if not exists note (id text)")
        context.connection.execute("insert into note values (?)", (message.id,))
""")


@pytest.fixture
def notes(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    """A shop with a consumer that stores everything first, and keeps what it has handled."""
    monkeypatch.delitem(sys.modules, "notes", raising=False)
    (shop.path / "notes.py").write_text(NOTES)
    yield shop
    sys.modules["notes"].begin.close()


def consume(shop: Shop) -> dict[str, int]:
    """Run the consumer of notes until nothing is left to do now."""
    done = shop.cli("consume", "notes:notes", "--until-empty", "--timeout", "20s", "--json")
    assert done.code == 0, done.err
    return dict(done.json)


def noted(shop: Shop) -> list[str]:
    connection = sqlite3.connect(shop.path / "shop.db")
    found = [message_id for (message_id,) in connection.execute("select id from note")]
    connection.close()
    return found


def test_until_empty_waits_for_what_is_stored_and_due(notes: Shop) -> None:
    """It does not wait for messages that are due later."""
    notes.subscribe("notes", "shop.order-placed")  # so that its empty queue is seen at once
    due, later = notes.order(1), notes.order(2)
    notes.keep(
        Kept("notes", due, Retry(delay=timedelta(0), error="not yet"), attempts=1),
        Kept("notes", later, Retry(delay=LATER, error="not yet"), attempts=1),
    )

    done = consume(notes)

    assert (done["handled"], done["stored"]) == (1, 1)
    assert noted(notes) == [due.id]


def test_what_was_handled_can_be_handled_again(notes: Shop) -> None:
    """Only where it is asked for by the consumer's name: sending again makes copies alone."""
    ids = notes.put(notes.order(1), notes.order(2))
    assert notes.cli("relay", "--until-empty").code == 0
    consume(notes)

    copies = notes.cli("replay", "--since", "1h", "--yes", "--json").json["count"]
    assert notes.cli("relay", "--until-empty").code == 0
    consume(notes)
    once = noted(notes)
    asked = notes.cli("reprocess", "--from", "notes", "--since", "1h")
    again = notes.cli("reprocess", "--from", "notes", ids[0], "--yes")
    consume(notes)

    assert (copies, once) == (2, ids)
    assert asked.code == 5
    assert "all their effects happen a second time" in asked.err
    assert again.code == 0
    assert noted(notes) == [*ids, ids[0]]


def test_versions_that_were_handled_are_handled_again_up_to_the_newest(
    notes: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """However many they are: what takes several transactions would leave the first ones stale."""
    monkeypatch.setattr("postroom.operations.changes.unsent.MAX_BATCH", 2)
    minding = NOTES.replace("keep_handled=True", "keep_handled=True, versions=ParkGaps()")
    (notes.path / "notes.py").write_text("from postroom import ParkGaps\n" + minding)
    ids = notes.put(*(replace(notes.order(n, key="ann"), version=n) for n in range(1, 6)))
    assert notes.cli("relay", "--until-empty").code == 0
    consume(notes)

    assert notes.cli("reprocess", "--from", "notes", "--since", "1h", "--yes").code == 0
    consume(notes)

    assert noted(notes) == ids * 2


def test_a_replay_says_what_is_meant_and_why_nothing_is_there(shop: Shop) -> None:
    shop.keep(Kept("billing", shop.order()))

    everything = shop.cli("reprocess", "--from", "billing")
    nothing = shop.cli("reprocess", "--from", "billing", "--since", "1h", "--yes")
    unknown = shop.cli("reprocess", "--from", "billing", "x", "--yes")

    assert (everything.code, nothing.code, unknown.code) == (2, 0, 4)
    assert "keep_handled=True" in nothing.err
