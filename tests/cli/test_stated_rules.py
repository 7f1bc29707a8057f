"""Rules of the reference that hold for several commands: exit codes, limits and archives."""

import gzip
import stat
from dataclasses import replace
from datetime import timedelta

import pytest

from postroom.store import Kept
from postroom.store.outcome import Dead, Retry

ARCHIVE = ("prune", "--sent-older-than", "1us", "--archive", "old")


def send(shop, *messages):
    shop.subscribe("billing", "shop.order-placed")
    shop.put(*messages)
    assert shop.cli("relay", "--until-empty").code == 0


@pytest.mark.parametrize(
    "command",
    [
        "pause unknown",
        "resume unknown",
        "cancel unknown",
        "retry unknown --yes",
        "discard unknown --yes",
        "replay unknown --yes",
        "reprocess --from unknown --since 1h --yes",
    ],
)
def test_an_unknown_message_or_consumer_exits_with_4(shop, command):
    ended = shop.cli(*command.split(), "--json")

    assert (ended.code, ended.out) == (4, "")


@pytest.mark.parametrize(
    "command",
    [
        "dead discard --from billing",
        "held release",
        "retry",
        "discard --from billing",
        "replay --since 1h",
    ],
)
def test_an_unconfirmed_change_exits_with_5_and_changes_nothing(shop, command):
    send(shop, shop.order())
    shop.parcels("a")
    shop.keep(
        Kept("billing", shop.order(), Dead("broken", blocks=False)),
        Kept("billing", shop.order(), Retry(timedelta(hours=1), "later")),
    )
    before = shop.cli("find", "--json").json["messages"]

    assert shop.cli(*command.split()).code == 5

    assert shop.cli("find", "--json").json["messages"] == before


def test_a_list_has_100_messages_and_a_change_takes_all(shop):
    shop.keep(*(Kept("billing", shop.order(), Dead("broken", blocks=False)) for _ in range(105)))

    listed = shop.cli("dead", "list", "--from", "billing", "--json").json
    discarded = shop.cli("dead", "discard", "--from", "billing", "--all", "--yes", "--json").json

    assert (listed["count"], listed["total"], discarded["count"]) == (100, 105, 105)


def test_an_archive_is_private_and_has_no_sensitive_message(shop):
    ordinary, secret = shop.order(), replace(shop.order(), headers={"postroom-sensitive": "true"})
    send(shop, ordinary, secret)

    assert shop.cli(*ARCHIVE).code == 0

    (path,) = (shop.path / "old").glob("*.gz")
    text = gzip.decompress(path.read_bytes()).decode()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert (ordinary.id in text, secret.id in text) == (True, False)
