"""`postroom reconcile`, on two tenants with their own inboxes and a consumer that they share."""

import shutil
import sys
from datetime import timedelta

import pytest
from rich.console import Console

from postroom import SyncOutbox
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore
from tests.cli.two_applications import apps, sql  # noqa: F401
from tests.support.reconciling import CONSUMERS, SETTINGS


@pytest.mark.soak_cases("shared")
@pytest.mark.parametrize("kind", ["own", "shared"])
def test_a_lost_broker_file_is_reported_and_repaired(empty_shop, monkeypatch, kind):
    shop, consumer, sent = empty_shop, f"mailing:{kind}", []
    monkeypatch.delitem(sys.modules, "mailing", raising=False)
    (shop.path / "postroom.toml").write_text(SETTINGS % str(kind == "own").lower())
    (shop.path / "mailing.py").write_text(CONSUMERS)
    assert shop.cli("init").code == 0
    shutil.copy("acme.db", "mail.db")
    for name in ("acme", "zeta"):
        with sqlite3_transactions(f"{name}.db")() as connection:
            (message,) = SyncOutbox(SqliteStore(f"{name}.db")).put(connection, {}, type="order")
        sent.append((name, f"{name}.order" if kind == "own" else "order", message.id))
    assert shop.cli("relay", "--until-empty").code == 0
    assert shop.cli("reconcile", consumer).code == 0
    for file in shop.path.glob("broker.db*"):
        file.unlink()

    listed = shop.cli("reconcile", consumer, "--json")

    assert listed.code == 1
    assert [(row["outbox"], row["id"]) for row in listed.json["messages"]] == [
        row[::2] for row in sent
    ]
    assert "2 missing, of which --limit lists 1" in shop.cli("reconcile", consumer, "--limit=1").out
    assert shop.cli("reconcile", consumer, "--repair").code == 5
    assert shop.cli("reconcile", consumer, "--repair", "--dry-run").code == 1
    repaired = shop.cli("reconcile", consumer, "--repair", "--yes", "--json")
    assert (repaired.code, repaired.json["repaired"]) == (0, 2)
    assert shop.cli("consume", consumer, "--until-empty").code == 0
    assert sorted(sys.modules["mailing"].handled) == sent
    assert "2 sent messages: none missing" in shop.cli("reconcile", consumer).out


def test_no_word_is_split_at_80_columns(apps, monkeypatch):  # noqa: F811
    apps.send(1)
    apps.lose_broker()
    command = ("--app=shop:app", "reconcile", "billing:consumer")
    piped = apps.cli(*command).out
    monkeypatch.setattr("postroom.cli.output.out", lambda: Console(width=80))

    narrow = apps.cli(*command).out

    assert piped.split()[:3] == ["consumer", "handled", "missing"]
    assert "missing: 1" in narrow
    assert max(map(len, narrow.splitlines())) <= 80
    assert set(narrow.replace(": ", " ").split()) <= set(piped.replace(": ", " ").split())


def test_a_repair_beside_a_backlog_does_not_advise_the_resume(apps, monkeypatch):  # noqa: F811
    monkeypatch.setattr("postroom.operations.reconcile.in_flight._SKEW", timedelta(0))
    apps.bill()
    apps.send(1)
    sql("broker.db", "delete from delivery")
    apps.send(2)
    repair = ("--app=shop:app", "reconcile", "billing:consumer", "--repair", "--yes")

    partial = apps.cli(*repair).out
    whole = apps.cli(*repair, "--include-in-flight").out

    assert "repeat with --include-in-flight before you resume" in partial
    assert "a paused consumer needs `resume`" in whole
    apps.bill()
    assert apps.bills() == [1, 2]
