"""The statements that other migration tools run."""

import re
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from postroom.errors import OperationError, SchemaMismatch, SettingsError
from postroom.stores.ddl import LATEST, table_names, tables_for
from postroom.stores.postgresql.names import Names, migrations
from postroom.stores.sql.drift import expected_tables
from postroom.stores.sql.queries import VERSIONS, load_migrations


@pytest.fixture
def fetch():
    with closing(sqlite3.connect(":memory:")) as connection:
        yield lambda sql: connection.execute(sql).fetchall()


def test_the_latest_version_covers_every_migration_and_table():
    postgresql = migrations(Names(None, "postroom_"))
    sqlite = load_migrations("postroom.stores.sqlite", "postroom_")
    mysql = load_migrations("postroom.stores.mysql", "postroom_")

    last = {"postgresql": postgresql[-1], "sqlite": sqlite[-1], "mysql": mysql[-1]}
    assert VERSIONS[LATEST] == {name: migration.version for name, migration in last.items()}
    created = re.findall(r"create table if not exists (\w+)", "".join(one.sql for one in mysql))
    assert set(table_names()) == set(created)
    assert set(table_names()) == set(expected_tables(*postgresql))


def test_postgresql_statements_need_no_asyncpg():
    program = (
        "import sys; sys.modules['asyncpg'] = None\n"
        "from postroom.stores.ddl import LATEST, tables_for\n"
        "print(tables_for('postgresql').upgrade(LATEST)[0].sql)"
    )

    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )

    assert "create table postroom_outbox" in done.stdout


def test_an_interrupted_sqlite_upgrade_can_be_repeated(fetch):
    tables = tables_for("sqlite")
    for step in tables.upgrade(LATEST, fetch)[:3]:
        fetch(step.sql)

    for step in tables.upgrade(LATEST, fetch):
        fetch(step.sql)

    assert fetch("select count(*) from postroom_schema") == [(VERSIONS[LATEST]["sqlite"],)]
    assert tables.upgrade(LATEST, fetch) == []


def test_a_table_of_the_application_is_neither_adopted_nor_dropped(fetch):
    fetch("create table app_audit (note text)")
    tables = tables_for("sqlite", prefix="app_")

    with pytest.raises(SchemaMismatch, match=r"app_audit exists.*another prefix"):
        tables.upgrade(LATEST, fetch)
    with pytest.raises(SchemaMismatch, match="app_audit exists"):
        tables.drop(fetch, force=True)


def test_tables_of_a_newer_release_are_left_alone(fetch):
    tables = tables_for("sqlite")
    for step in tables.upgrade(LATEST, fetch):
        fetch(step.sql)
    fetch("insert into postroom_schema values (-99, 'future', 0)")

    assert tables.upgrade(LATEST, fetch) == []
    with pytest.raises(SchemaMismatch, match="upgrade Postroom"):
        tables.drop(fetch)


def test_a_sqlite_script_drops_only_with_force():
    with pytest.raises(OperationError, match="force=True"):
        tables_for("sqlite").drop()

    assert len(tables_for("sqlite").drop(force=True)) == len(table_names())


@pytest.mark.parametrize("version", [0, 1, LATEST + 1, "4", 4.0, True, None])
def test_an_unknown_version_is_refused(version):
    with pytest.raises(SettingsError, match=f"write version={LATEST}"):
        tables_for("postgresql").upgrade(version)


@pytest.mark.parametrize(
    ("database", "names", "reason"),
    [
        ("oracle", {}, "not oracle"),
        ("sqlite", {"schema": "tenant"}, "no schemas"),
        ("sqlite", {"prefix": "a-b"}, "must match"),
        ("postgresql", {"schema": ""}, "1 to 63 bytes"),
    ],
)
def test_bad_names_are_refused(database, names, reason):
    with pytest.raises(SettingsError, match=reason):
        tables_for(database, **names)
