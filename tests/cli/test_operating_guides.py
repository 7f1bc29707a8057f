"""Follow the restore, erase and archive guides and the runbook, with the pages' own commands."""

import gzip
import json
import re
import shlex
import sqlite3
import sys
from contextlib import closing, contextmanager
from functools import partial
from importlib import import_module
from pathlib import Path

import psycopg
import pytest

from tests.cli.two_applications import BILLING, apps, sql  # noqa: F401
from tests.docs.generated import ROOT
from tests.support import postgresql
from tests.support.servers import needed, postgresql_servers

# ruff: noqa: F811, S608
pytestmark = pytest.mark.soak
UNATTENDED = {
    **dict.fromkeys(("reconcile", "discard", "erase", "replay"), "--yes"),
    **dict.fromkeys(("consume", "relay"), "--until-empty"),
}


@contextmanager
def following(apps, page, heading):
    """Yield a function that runs the section's next command; the block must run them all."""
    text = (ROOT / "docs/guides" / page).read_text()
    section = text.split(f"# {heading}\n")[1].split("\n#")[0]
    commands = re.findall(r"(?:`|\$ )postroom ([^`\s]+ [^`\n]+)", section)

    def run_next(name, code=0, **placeholders):
        command, _, output = commands.pop(0).partition(" > ")
        words = [placeholders.get(word, word) for word in shlex.split(command)]
        assert name in words
        result = apps.cli(*words, *UNATTENDED.get(name, "").split())
        assert result.code == code, (command, result.out, result.err)
        if output:
            Path(output).write_text(result.out)
        return result

    yield run_next
    assert not commands


def copy_database(source, target):
    with closing(sqlite3.connect(source)) as original, closing(sqlite3.connect(target)) as copy:
        original.backup(copy)


def files_with(text):
    files = []
    for file in ("shop.db", "billing.db", "broker.db"):
        tables = sql(file, "select name from sqlite_master where type = 'table'")
        if any(text in str(sql(file, f'select * from "{table}"')) for (table,) in tables):
            files.append(file)
    return files


class SqliteBackup:
    def take(self):
        copy_database("billing.db", "backup.db")

    def restore(self):
        copy_database("backup.db", "billing.db")


class PostgresqlBackup:
    """Restores into a new database of the same name, which counts as another server."""

    def __init__(self, admin, url, backup_url):
        self._admin = admin
        self._names = [address.rpartition("/")[2] for address in (url, backup_url)]

    def take(self):
        self._copy(*self._names)

    def restore(self):
        self._copy(*reversed(self._names))

    def _copy(self, source, target):
        billing_engine().dispose()
        self._admin.execute(f"drop database {target} with (force)")
        self._admin.execute(f"create database {target} template {source}")


@pytest.fixture(params=[None, *needed(postgresql_servers(), "PostgreSQL")])
def backup(request, apps):
    """On PostgreSQL, billing has `on_failover="pause"`."""
    if request.param is None:
        yield SqliteBackup()
        return
    server = request.param.url
    with (
        psycopg.connect(server, autocommit=True) as admin,
        postgresql.database(server) as url,
        postgresql.database(server) as backup_url,
    ):
        source = BILLING.replace("sqlite:///billing.db", url)
        Path("billing.py").write_text(source.replace("errors=", 'on_failover="pause", errors='))
        del sys.modules["billing"]
        apps.succeed("--app=billing:app", "init")
        in_billing("create table bills (number int)")
        yield PostgresqlBackup(admin, url, backup_url)
        billing_engine().dispose()


def billing_engine():
    with import_module("billing").app.begin() as session:
        return session.get_bind()


def in_billing(statement):
    with billing_engine().begin() as connection:
        result = connection.exec_driver_sql(statement)
        return result.scalars().all() if result.returns_rows else None


def test_restoring_a_consumers_database(apps, backup):
    bills = partial(in_billing, "select number from bills")
    keys = partial(in_billing, "select key from postroom_outbox")
    refused = import_module("billing").refused
    refused.update({3, 42})
    apps.send(1)
    apps.send(42, key="customer-42")
    apps.bill()
    backup.take()
    apps.send(2, 3, 4)
    apps.bill()
    erase = ("erase", "--key=customer-42", "--consumer=billing:consumer", "--unsent=discard")
    apps.succeed("--app=shop:app", *erase, "--yes")
    apps.succeed("--app=billing:app", "dead", "discard", "--from=billing", "--key=customer-1", "-y")
    refused.clear()
    apps.send(5)

    with following(apps, "restore.md", "A consumer's database") as run:
        run("audit")
        backup.restore()
        assert bills() == [1]
        assert "customer-42" in keys()
        run("reconcile")
        assert len(in_billing("select id from postroom_outbox where state = 'ready'")) == 4
        records = json.loads(Path("audit.json").read_text())["records"]
        (detail,) = (record["detail"] for record in records if record["action"] == "discard")
        run("discard", ID=json.loads(detail)["ids"][0])
        run("erase")
        pauses = isinstance(backup, PostgresqlBackup)
        run("consume", code=int(pauses))
        assert (bills() == [1]) is pauses
        run("resume")
        apps.succeed("--app=billing:app", "consume", "--until-empty")  # it would still be running
        assert "5 sent messages: none missing" in run("reconcile").out

    assert (bills(), files_with("customer-42")) == ([1, 2, 4, 5], [])
    assert "customer-42" not in keys()
    with following(apps, "restore.md", "Follow-up messages") as run:
        assert run("find").out.count("invoice") == 3


def test_restoring_a_backup_from_before_a_prune(apps):
    apps.send(1)
    apps.bill()
    copy_database("billing.db", "backup.db")
    apps.send(2, 3)
    apps.bill()
    sql("shop.db", "update postroom_outbox set settled_at = settled_at - 5000000")
    apps.succeed("--app=shop:app", "prune", "--sent-older-than=1s", "--archive=archive")
    copy_database("backup.db", "billing.db")
    apps.send(4)
    apps.bill()
    reconcile = ("--app=shop:app", "reconcile", "billing:consumer")

    result = apps.succeed(*reconcile)

    assert "not compared before the prune cutoff 2" in result.out
    assert "replay --archive" in result.err
    assert apps.succeed(*reconcile, "--json").json["pruned_before"]
    with following(apps, "restore.md", "Pruned messages") as run:
        run("replay", DIR="archive", TIME="1d")
        run("relay")
    apps.bill()
    assert apps.bills() == [1, 4, 2, 3]


def test_restoring_a_producers_database(apps):
    shop = import_module("shop").app
    with shop.begin() as session:
        shop.put(session, {"number": 1}, type="order", key="customer-1")
    copy_database("shop.db", "backup.db")
    apps.send(2)
    apps.bill()

    with following(apps, "restore.md", "A producer's database") as run:
        copy_database("backup.db", "shop.db")
        run("relay")
        apps.bill()
        assert "1 sent message: none missing" in run("reconcile").out

    assert apps.bills() == [1, 2]


def test_erasing_a_person(apps):
    billing = import_module("billing")
    billing.refused.add(3)
    billing.app.consumer("mail").on("invoice")(lambda _message: None)
    apps.send(1)
    apps.send(2, 3, key="customer-42")
    apps.bill()
    refused = apps.cli("--app=billing:app", "erase", "--key=customer-42", "--yes")
    assert "nothing was erased" in refused.err
    apps.succeed(
        "--app=billing:app", "dead", "discard", "--from=billing", "--key=customer-42", "-y"
    )

    with following(apps, "erase.md", "Erasing in every service") as run:
        run("erase")
        assert len(files_with("customer-42")) == 3
        run("erase")
        run("erase")

    assert not files_with("customer-42")
    assert len(files_with("customer-1")) == 3


def test_erasing_a_webhook_keeps_those_of_other_customers(apps):
    shop = import_module("shop")
    with shop.app.begin() as session:
        shop.webhooks.send(session, {"customer": "customer-1"}, to="crm", type="order")
        (own,) = shop.webhooks.send(session, {"customer": "customer-42"}, to="crm", type="order")

    with following(apps, "erase.md", "Webhooks and tasks") as run:
        assert own.id in run("find").out
        assert "customer-42" in run("show", ID=own.id).out
        run("discard", ID=own.id)

    assert (files_with("customer-42"), files_with("customer-1")) == ([], ["shop.db"])


def test_archiving_erasing_and_replaying(apps):
    apps.send(1)
    apps.bill()
    apps.send(2, 3)
    apps.send(42, key="customer-42")
    apps.lose_broker()
    ten_days = 10 * 86_400 * 10**6
    for column in ("created_at", "settled_at"):
        sql("shop.db", f"update postroom_outbox set {column} = {column} - {ten_days}")

    with following(apps, "archive.md", "Daily archiving") as run:
        assert "4 sent messages" in run("prune", DIR="old").out
    (file,) = Path("old").iterdir()
    with following(apps, "erase.md", "Archives") as run:
        assert file.name in run("erase", code=1, DIR="old").err
    lines = gzip.decompress(file.read_bytes()).splitlines(keepends=True)
    file.write_bytes(gzip.compress(b"".join(line for line in lines if b"customer-42" not in line)))
    with following(apps, "erase.md", "Archives") as run:
        run("erase", DIR="old")
    with following(apps, "archive.md", "Replay") as run:
        assert "3 messages would be" in run("replay", DIR="old").out
        run("replay", DIR="old")
    apps.send()
    apps.bill()

    assert apps.bills() == [1, 2, 3]


def test_the_runbook_repairs_lost_messages_in_order(apps):
    apps.send(1, 2)
    apps.lose_broker()

    with following(apps, "runbook.md", "Lost messages") as run:
        run("pause")
        apps.send(3)
        run("reconcile")
        run("resume")
        apps.bill()
        assert "3 sent messages: none missing" in run("reconcile").out

    assert apps.bills() == [1, 2, 3]
