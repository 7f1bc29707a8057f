"""`postroom erase`, on two tenants and a consumer that they share."""

import shutil
import sys

import pytest

from postroom import SyncOutbox
from postroom.connections import sqlite3_transactions
from postroom.stores.rows import digest
from postroom.stores.sqlite import SqliteStore
from tests.support.reconciling import CONSUMERS, SETTINGS

KEY = "ann@example.org"
ERASE = ("erase", "--key", KEY, "--consumer", "mailing:shared")


@pytest.fixture
def tenants(empty_shop, monkeypatch):
    monkeypatch.delitem(sys.modules, "mailing", raising=False)
    (empty_shop.path / "postroom.toml").write_text(SETTINGS % "false")
    (empty_shop.path / "mailing.py").write_text(CONSUMERS)
    assert empty_shop.cli("init").code == 0
    shutil.copy("acme.db", "mail.db")
    for file in ("acme.db", "zeta.db"):
        with sqlite3_transactions(file)() as connection:
            (message,) = SyncOutbox(SqliteStore(file)).put(connection, {}, type="order", key=KEY)
        with sqlite3_transactions("mail.db")() as connection:
            sql = "insert into postroom_failure values (null, 1, 1, ?, 'inbox:mail', 'retry', 'x')"
            connection.execute(sql, [digest(message.id)])
    return empty_shop


def counts(result):
    return {row["database"]: (row["messages"], row["failures"]) for row in result.json["databases"]}


def test_it_needs_a_choice_and_a_confirmation(tenants):
    refused = tenants.cli(*ERASE, "--yes")
    assert (refused.code, "--unsent discard" in refused.err) == (2, True)
    assert tenants.cli(*ERASE, "--unsent=discard").code == 5
    preview = tenants.cli(*ERASE, "--unsent=discard", "--dry-run", "--json")
    assert counts(preview) == {"mail": (0, 2), "outbox acme": (1, 0), "outbox zeta": (1, 0)}

    erased = tenants.cli(*ERASE, "--unsent=discard", "--yes", "--outbox=acme")
    kept = tenants.cli(*ERASE, "--unsent=keep", "--yes", "--json")

    assert erased.code == 0
    assert "2 records erased\nnot reached:\n  - brokers' copies" in erased.out
    assert (kept.code, kept.json["remaining"], counts(kept)) == (1, 1, {"mail": (0, 1)})
    assert KEY not in "".join(run.out + run.err for run in (refused, preview, erased, kept))


def test_the_broker_and_the_archive_are_searched_by_outbox(tenants):
    assert tenants.cli("relay", "--until-empty").code == 0
    assert tenants.cli("prune", "--sent-older-than=0s", "--archive=old", "--outbox=zeta").code == 0
    arguments = (*ERASE, "--unsent=discard", "--archive=old", "--yes", "--json")

    acme = tenants.cli(*arguments, "--outbox=acme")
    rest = tenants.cli(*arguments)

    assert (acme.code, counts(acme)["broker"]) == (0, (1, 0))
    assert (rest.code, counts(rest)["broker"]) == (1, (1, 0))
    assert "old/outbox-zeta/" in rest.err


@pytest.mark.parametrize("file", ["mail.db", "zeta.db"])
def test_nothing_is_erased_until_all_databases_are_up(tenants, file):
    arguments = (*ERASE, "--unsent=discard", "--yes", "--json")
    shutil.move(file, "away")
    stopped = tenants.cli(*arguments)
    shutil.move("away", file)

    repeated = tenants.cli(*arguments)

    assert (stopped.code, stopped.json["count"], stopped.json["complete"]) == (3, 0, False)
    assert (repeated.code, repeated.json["count"], repeated.json["complete"]) == (0, 4, True)
