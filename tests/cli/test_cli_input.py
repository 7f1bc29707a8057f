"""Ids and times as people paste and type them."""

from dataclasses import replace

import pytest

from postroom._internal.durations import duration
from postroom.message import Message
from postroom.store import Kept
from postroom.store.outcome import Dead, Retry

PASTED = [str.upper, "{} ".format, "{}\r".format, '"{}",'.format, lambda one: one.replace("-", "")]


@pytest.mark.soak_except("<lambda>", "format2")
@pytest.mark.parametrize("paste", PASTED)
def test_commands_accept_a_pasted_id(shop, paste):
    (sent,) = shop.put(shop.order())
    head = shop.parcels("a")[0]
    waiting = shop.order()
    shop.keep(Kept("billing", waiting, Retry(delay=duration("1h"), error="later")))
    commands = {
        **dict.fromkeys(("dead replay", "dead discard", "held release"), head),
        **dict.fromkeys(("retry", "discard"), waiting.id),
        "replay": sent,
    }

    assert shop.cli("dead", "show", paste(head)).code == 0
    for command, one in commands.items():
        assert shop.cli(*command.split(), paste(one), "--dry-run", "--json").json["count"] == 1


def test_show_accepts_a_pasted_id(shop):
    (one,) = shop.put(shop.order())

    assert shop.cli("show", f"{one.upper()} ").code == 0


def test_an_exact_id_wins_and_a_blank_one_matches_nothing(shop):
    lower = Message(id="0197a0b2-7c1e-7d55-8f0e-2f1f5b6c7d8e", type="t", payload=b"")
    upper = replace(lower, id=lower.id.upper())
    shop.keep(*(Kept("billing", one, Dead(error="no", blocks=False)) for one in (lower, upper)))

    shop.cli("dead", "discard", upper.id, "--yes")

    assert shop.cli("dead", "discard", " ", "--yes").code == 4
    assert [one["id"] for one in shop.cli("dead", "list", "--json").json["messages"]] == [lower.id]


def test_common_ways_to_write_a_time(shop):
    shop.dead(1)

    for since in ("2h ago", "7 days", "7D", "-90min", "now-1h", " 2020-01-31 12:00 UTC"):
        assert shop.cli("dead", "list", "--since", since).out.startswith("id"), since
    assert "months" in shop.cli("dead", "list", "--since", "1 month").err


def test_a_reversed_time_range_is_refused(shop):
    ended = shop.cli("replay", "--since", "1h", "--until", "3h", "--yes")

    assert ended.code == 2
    assert "swap them" in ended.err
    assert shop.cli("replay", "--since", "1h", "--until", "now").code == 0
