"""`postroom rehearse` decodes old messages with new code."""

import sqlite3
import sys
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from postroom import Message
from postroom.store import Kept
from postroom.store.outcome import Dead, Retry

RELEASE = """
from dataclasses import dataclass
from postroom import Consumer
from postroom.stores.sqlite import SqliteStore

@dataclass
class Order:
    cents: int

def never(*_):
    raise SystemExit(99)

billing = Consumer("billing", begin=never, store=SqliteStore("shop.db"))
billing.on("shop.order-placed", into=Order)(never)
"""


@pytest.fixture
def rehearse(shop, monkeypatch):
    monkeypatch.delitem(sys.modules, "release", raising=False)
    (shop.path / "release.py").write_text(RELEASE)
    return lambda *options: shop.cli("rehearse", "release:billing", *options)


def new_order():
    return Message(type="shop.order-placed", payload=b'{"cents": 1}')


def dump():
    with closing(sqlite3.connect("shop.db")) as connection:
        return list(connection.iterdump())


def test_every_place_is_read_and_nothing_changes(shop, rehearse):
    shop.reject("billing", shop.order())
    shop.put(shop.order(), new_order())
    shop.cli("relay", "--until-empty")
    shop.put(replace(shop.order(), deliver_at=datetime.now(UTC) + timedelta(days=1)), shop.order())
    shop.keep(
        Kept("billing", shop.order(), Retry(timedelta(hours=1), "later")),
        Kept("billing", shop.order(), Dead("broken", blocks=False)),
        Kept("billing", Message(type="shop.refund", payload=b"{}")),
        Kept("removed", shop.order()),
    )
    before = dump()

    result = rehearse("--json")

    assert (result.code, result.json["failures"]) == (1, 7)
    assert [(row["result"], row["states"]) for row in result.json["types"]] == [
        ("undecodable", {"ready": 1, "scheduled": 1, "waiting": 1, "dead": 2, "sent": 1}),
        ("no_handler", {"ready": 1}),
        ("ok", {"sent": 1}),
    ]
    assert "cents" in rehearse().out
    assert "removed has 1 stored message" in result.err
    assert dump() == before


def test_strict_says_that_it_fails_for_a_warning(shop, rehearse):
    shop.put(new_order())
    shop.keep(Kept("removed", shop.order()))

    lenient = rehearse()
    strict = rehearse("--strict")

    assert (lenient.code, strict.code) == (0, 1)
    assert "--strict fails" not in lenient.err
    assert "--strict fails for the warnings above" in strict.err


def test_a_line_break_in_a_type_does_not_start_a_line(shop, rehearse):
    shop.keep(Kept("billing", Message(type="x\nnone of 1 would fail", payload=b"{}")))

    lines = rehearse().out.splitlines()

    assert [line for line in lines if line.startswith("none of")] == []
    assert lines[-1] == "1 of 1 would fail"


def test_the_sample_has_the_newest_messages(shop, rehearse):
    shop.put(shop.order(), *(new_order() for _ in range(210)))
    shop.cli("relay", "--until-empty")

    assert "none of 210 would fail" in rehearse("--sample=210").out
    assert "1 of 211 would fail" in rehearse().out


def test_a_type_without_a_subscriber_fails_unless_it_is_ignored(shop, rehearse):
    shop.put(Message(type="analytics.click", payload=b"{}"))

    assert [rehearse().code, rehearse("--ignore=analytics.*").code] == [1, 0]
    assert shop.cli("rehearse").code == 2
