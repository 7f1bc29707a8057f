"""Migrations, schema drift and privileges on MySQL and MariaDB."""

import asyncio
import re
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit
from uuid import uuid4

import pytest

from postroom.errors import SchemaMismatch, StoreError
from postroom.message import State
from postroom.store import Kept
from postroom.stores.mysql import MysqlStore
from postroom.testing.conformance.stage import SECOND, message
from tests.stores.mysql.fixtures import SERVERS, script, stage_on, transaction
from tests.support.mysql import database
from tests.support.store_writes import expected, prepare, relay_and_operate

PAGE = Path(__file__).parents[3] / "docs" / "drivers" / "mysql.md"
STATEMENTS = MysqlStore("mysql://user@host/database").schema().split(";\n")[1:10]
"""Those of the first migration."""


@pytest.fixture(params=SERVERS)
def url(request):
    with database(request.param.url) as url:
        yield url


def test_every_table_is_a_statement_of_its_own():
    assert [one.count("create table") for one in STATEMENTS] == [1] * 9


@pytest.mark.parametrize(
    "done", [n if n == 2 else pytest.param(n, marks=pytest.mark.soak) for n in range(1, 10)]
)
async def test_a_migration_resumes_after_a_crash_between_statements(url, done):
    script(url, ";".join(STATEMENTS[:done]))
    async with stage_on(url) as stage:
        with pytest.raises(SchemaMismatch, match=r"postroom init"):
            await stage.store.stats()

        assert await stage.store.migrate() == [
            "0001_first_tables",
            "0002_positions",
            "0003_servers",
            "0004_unique_and_schedules",
            "0005_workers",
            "0006_records",
            "0007_convert_records",
        ]

        assert await stage.store.diagnose() == []
        await stage.put(message("a"))
        assert await stage.send_all(await stage.lease()) == ["a"]


async def test_one_of_several_processes_migrates(url):
    async def migrate():
        async with stage_on(url, prefix="p" * 48) as stage:
            return len(await stage.store.migrate())

    assert sorted(await asyncio.gather(*(migrate() for _ in range(3)))) == [0, 0, 7]


async def test_drift_and_tables_without_transactions_are_reported_with_working_fixes(url):
    async with stage_on(url) as stage:
        await stage.store.migrate()
        script(
            url,
            "create table orders (id int) engine = MyISAM; create view recent as select 1;"
            "alter table postroom_audit engine = MyISAM, add column note text;"
            "alter table postroom_outbox drop key by_key, rename key by_seq to renamed;"
            "alter table postroom_lane modify owner varchar(255);",
        )

        problems = await stage.store.diagnose()
        for problem in problems:
            if fix := re.search("run: (alter table postroom.*)", problem.fix):
                script(url, fix[1])
        left = await stage.store.diagnose()

        assert [re.split("[,;]", one.problem)[0] for one in problems] == [
            "the table postroom_audit uses MyISAM",
            "these tables are not transactional: orders (MyISAM)",
            "the unique key by_seq of postroom_outbox is missing or changed",
            "the key by_key of postroom_outbox is missing or changed",
            "the column postroom_lane.owner has the type varchar(255) instead of varbinary(1024)",
        ]
        assert left == [problems[1], problems[4]]
        script(url, "alter table postroom_inbox engine = MyISAM")
        async with stage_on(url) as restarted:
            with pytest.raises(SchemaMismatch, match="alter table postroom_inbox engine = InnoDB"):
                await restarted.lease()
        script(
            url, "insert into postroom_schema values (99, 'future', 0); drop table postroom_lane"
        )
        with pytest.raises(SchemaMismatch, match="upgrade Postroom"):
            await stage.lease()


@contextmanager
def account(url, role):
    """Create a user with the grants that the driver page lists for this role."""
    name, parts = f"u{uuid4().hex[:12]}", urlsplit(url)
    grants = re.findall(rf"^(grant .*) to {role};$", PAGE.read_text(), re.MULTILINE)
    user = f"{name}@'127.0.0.1'"
    script(url, f"create user {user} identified by 'p@ss \N{SNOWMAN}'")
    try:
        script(url, "".join(f"{one} to {user};" for one in grants))
        yield parts._replace(netloc=f"{name}:p%40ss%20%E2%98%83@127.0.0.1:{parts.port}").geturl()
    finally:
        script(url, f"drop user {user}")


@pytest.mark.parametrize("server", SERVERS)
async def test_the_documented_grants_suffice(server, empty_tables):
    url = empty_tables(server)
    with account(url, "producer") as producer, account(url, "service") as service:
        async with stage_on(service) as stage:
            store, later = stage.store, stage.clock.now() + 60 * SECOND
            assert await store.migrate() == []
            assert await store.diagnose() == []
            assert await relay_and_operate(stage, await prepare(stage, 3)) == expected(3)
            assert await stage.run(await store.located()) == 1
            assert await stage.run(store.keep([Kept("shipping", message("stored"))])) == 1
            assert (await store.stats()).counts["inbox:shipping"] == {State.READY: 1}
            async with transaction(producer) as run:
                assert await run(stage.insert(message("timer", deliver_at=later))) == 1
                assert await run(store.move(["timer"], later)) == 1
                assert await run(store.cancel(["timer"])) == 1

        with pytest.raises(SchemaMismatch, match="no privilege"):
            async with stage_on(producer) as stage:
                await stage.store.stats()
        script(
            url, f"revoke delete on postroom_relay from {urlsplit(service).username}@'127.0.0.1'"
        )
        async with stage_on(service) as stage:
            with pytest.raises(StoreError, match=r"postroom_relay.*\(1142\): grant the privileges"):
                await stage.store.leave("relay-1")
