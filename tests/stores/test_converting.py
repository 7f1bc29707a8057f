"""The migration to the tables of records refuses beside older processes, and then fences them."""

import json
import time
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from postroom.errors import OperationError, SchemaMismatch
from postroom.store import Pruned
from postroom.stores.ddl import LATEST, tables_for
from postroom.stores.upgrade import PlainSql
from tests.compat import data, databases
from tests.compat.cases import each_database

AT = datetime(2025, 1, 1, 12, 30, 0, 123456, tzinfo=UTC)
OLD_RELAY = "insert into {}postroom_relay (name, seen_at, lease, routes) values "
OLD_AUDIT = "insert into {}postroom_audit (at, actor, action, detail, count) values "
PAUSE = (
    "insert into {}postroom_lane (route, number, epoch, owner) values ('postroom:pause:0f', 0, 1, "
)


def tables_of(database):
    return tables_for(database.flavor, schema=database.schema)


def upgrade(database, version, *, offline=False):
    """Run the steps as Alembic does, on one connection."""
    with database.begin() as connection:
        cursor = connection.cursor()

        def fetch(sql):
            cursor.execute(sql)
            return cursor.fetchall() if cursor.description else []

        steps = tables_of(database).upgrade(version, None if offline else fetch, concurrently=False)
        for step in steps:
            step.run(fetch)


def text(database, value):
    return PlainSql(database.store.name, str, None).literal(value)


@pytest.fixture
def old(server):
    """A database with the tables of 0.8.0, and a paused consumer."""
    with databases.created(server) as database:
        if database.flavor == "sqlite":
            database.store.path.touch()
        upgrade(database, 9)
        owner = "Zoë\nit waits for an operator, because 100%: ':x\ninbox:billing"
        database.execute(f"{PAUSE}{text(database, owner)})")
        yield database


async def assert_converted(database):
    (pause,) = await database.store.pauses()
    assert (pause.route, pause.actor, pause.cause) == ("inbox:billing", "Zoë", "missing_move")
    assert pause.reason == "it waits for an operator, because 100%: ':x"
    assert database.execute("select * from {}postroom_lane") == []


@each_database
async def test_it_waits_for_older_processes_and_then_fences_them(old):
    now = time.time_ns() // 1000
    old.execute(f"{OLD_RELAY}('relay-1', {now}, 600000000, 'null')")
    report = text(old, json.dumps({"state": "running", "valid_seconds": 600}))
    old.execute(f"insert into {{}}postroom_worker values ('worker-1', {now}, 1, {report})")  # noqa: S608

    async with data.opened(old.store):
        with pytest.raises(OperationError, match="alive: relay-1, worker-1"):
            await old.store.migrate()
        with pytest.raises(OperationError, match="alive: relay-1, worker-1"):
            upgrade(old, LATEST)
        with pytest.raises(Exception, match=r"stop_old|CHECK constraint"):
            upgrade(old, LATEST, offline=True)
        old.execute("update {}postroom_relay set seen_at = 1")  # as if both were frozen
        old.execute("update {}postroom_worker set seen_at = 1")

        await old.store.migrate()

        await assert_converted(old)
        assert await old.store.diagnose() == []
    with pytest.raises(Exception, match="stop_old"):
        old.execute(f"{OLD_RELAY}('relay-1', {now}, 1, 'null')")
    with pytest.raises(Exception, match=r"schema_version|upgrade Postroom"):
        old.execute(f"{OLD_AUDIT}(1, 'relay', 'prune', '', 1)")


@each_database
@pytest.mark.soak_cases("mysql", "postgresql")
async def test_a_migration_tool_converts_the_records(old):
    upgrade(old, LATEST)

    async with data.opened(old.store):
        await assert_converted(old)
        assert await old.store.migrate() == []


@each_database
@pytest.mark.soak_cases("mysql", "postgresql")
async def test_after_a_script_nothing_starts_until_the_records_are_converted(old):
    upgrade(old, LATEST, offline=True)

    async with data.opened(old.store):
        with pytest.raises(SchemaMismatch, match="not converted yet: run `postroom init`"):
            await old.store.pauses()
        (applied,) = await old.store.migrate()
        assert applied.endswith("convert_records")
        await assert_converted(old)


@each_database
@pytest.mark.soak_cases("mysql", "postgresql")
async def test_it_can_be_interrupted_after_any_statement(old):
    class Killed(BaseException):
        pass

    for allowed in range(1, 1000):
        with old.begin() as connection:
            cursor, count = connection.cursor(), iter(range(allowed))

            def fetch(sql):
                if next(count, None) is None:  # noqa: B023 - called only in this round
                    raise Killed
                cursor.execute(sql)  # noqa: B023
                return cursor.fetchall() if cursor.description else []  # noqa: B023

            try:
                for step in tables_of(old).upgrade(LATEST, fetch, concurrently=False):
                    step.run(fetch)
            except Killed:
                continue  # commits what was done, as DDL does on MySQL
        break

    assert allowed > 10
    async with data.opened(old.store):
        assert await old.store.migrate() == []
        assert [pause.route for pause in await old.store.pauses()] == ["inbox:billing"]
        assert await old.store.diagnose() == []


SENT = Pruned(sent_before=AT)
TIME = AT.isoformat()
WITH_JSON = (
    f"inbox of mail, archived before {TIME} "
    f'{{"sent_before":null,"inbox_before":{{"mail,\\u0020archived":"{TIME}"}},"archived":false}}'
)


@pytest.mark.parametrize("server", [databases.SQLITE], ids=["sqlite"])
@pytest.mark.parametrize(
    ("detail", "expected"),
    [
        (f"sent before {TIME}, archived", replace(SENT, has_archive=True)),
        (f"sent before {TIME}, inbox before {TIME}", replace(SENT, inbox_before={"": AT})),
        (f"inbox of Zoë's mail before {TIME}", Pruned(inbox_before={"Zoë's mail": AT})),
        (WITH_JSON, Pruned(inbox_before={"mail, archived": AT})),
        ("sent before noon", Pruned()),
        ('a {"sent_before":1}', Pruned()),
    ],
)
async def test_the_cutoffs_of_older_prunes_are_converted(old, detail, expected):
    old.execute(f"{OLD_AUDIT}({time.time_ns() // 1000}, 'ada', 'prune', {text(old, detail)}, 1)")

    async with data.opened(old.store):
        await old.store.migrate()

        assert await old.store.pruned() == expected
