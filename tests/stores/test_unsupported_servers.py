"""Servers that only speak the protocol are named; their versions and catalogs are mocks."""

from types import SimpleNamespace
from urllib.parse import quote

import asyncpg
import pytest

from postroom.errors import StoreError
from postroom.stores.mysql import MysqlStore
from postroom.stores.mysql.connection import MysqlConnection
from postroom.stores.postgresql.names import identifier
from tests.stores.mysql.fixtures import SERVERS, stage_on
from tests.support.mysql import database


async def test_cockroachdb_is_refused(sandbox, monkeypatch):
    announced = SimpleNamespace(server_version="13.0.0", crdb_version="CockroachDB CCL v24.1.0")

    with monkeypatch.context() as patch:
        patch.setattr(asyncpg.Connection, "get_settings", lambda _: announced)
        with pytest.raises(StoreError, match=r"CockroachDB.*transaction ids"):
            await sandbox.store()


async def test_yugabytedb_is_reported(sandbox, monkeypatch):
    store = await sandbox.store()
    announced = SimpleNamespace(server_version="15.2-YB-2.25.0.0-b0")

    with monkeypatch.context() as patch:
        patch.setattr(asyncpg.Connection, "get_settings", lambda _: announced)
        (problem,) = await store.diagnose()
        assert await store.server_problems() == [problem]

    assert "YugabyteDB" in problem.problem


def announce(monkeypatch, version):
    async def identify(connection):
        connection.version = version

    monkeypatch.setattr(MysqlConnection, "identify", identify)


@pytest.mark.parametrize("server", SERVERS)
async def test_tidb_is_refused(server, monkeypatch):
    announce(monkeypatch, "8.0.11-TiDB-v7.5.1")

    with pytest.raises(StoreError, match=r"TiDB.*auto-increment"):
        await MysqlStore(server.url).open()


@pytest.mark.parametrize("server", SERVERS)
async def test_vitess_is_reported(server):
    with database(server.url) as url:
        async with stage_on(url) as stage:
            await stage.store.migrate()
            for connection in stage.store._pool._idle:
                connection.version += "-Vitess"

            (problem,) = await stage.store.server_problems()

    assert "Vitess" in problem.problem


async def test_citus_is_reported_only_with_distributed_tables(sandbox):
    url = f"{sandbox.url}?search_path={quote(identifier(sandbox.schema))}"
    await sandbox.sql(
        "create table pg_dist_partition (logicalrelid, partmethod, repmodel) as "
        "select 'postroom_outbox'::regclass, 'n', 's'"
    )
    assert await (await sandbox.store(url=url)).diagnose() == []

    await sandbox.sql("update pg_dist_partition set partmethod = 'h'")

    (problem,) = await (await sandbox.store(url=url)).diagnose()
    assert "Citus" in problem.problem
    assert "undistribute_table" in problem.fix
