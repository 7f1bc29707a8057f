"""Servers that only speak the protocol are refused; their versions and catalogs are mocks."""

from types import SimpleNamespace
from urllib.parse import quote

import asyncpg
import pytest

from postroom.errors import StoreError
from postroom.stores.mysql import MysqlStore
from postroom.stores.mysql.connection import MysqlConnection
from postroom.stores.postgresql.names import identifier
from tests.stores.mysql.fixtures import SERVERS


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"crdb_version": "CockroachDB CCL v24.1.0"}, "CockroachDB.*transaction ids"),
        ({"server_version": "11.2-YB-2.20.1.0-b0"}, "YugabyteDB.*sequences that ascend"),
    ],
)
async def test_a_postgresql_version_is_refused(sandbox, monkeypatch, settings, expected):
    announced = SimpleNamespace(**{"server_version": "13.0.0", **settings})

    with monkeypatch.context() as patch:
        patch.setattr(asyncpg.Connection, "get_settings", lambda _: announced)
        with pytest.raises(StoreError, match=expected):
            await sandbox.store()


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize(
    ("version", "expected"),
    [("8.0.11-TiDB-v7.5.1", "TiDB.*auto-increment"), ("8.0.30-Vitess", "Vitess.*atomically")],
)
async def test_a_mysql_version_is_refused(server, monkeypatch, version, expected):
    async def identify(connection):
        connection.version = version

    monkeypatch.setattr(MysqlConnection, "identify", identify)

    with pytest.raises(StoreError, match=expected):
        await MysqlStore(server.url).open()


async def test_citus_is_refused_only_with_distributed_tables(sandbox):
    url = f"{sandbox.url}?search_path={quote(identifier(sandbox.schema))}"
    await sandbox.sql(
        "create table pg_dist_partition (logicalrelid, partmethod, repmodel) as "
        "select 'postroom_outbox'::regclass, 'n', 's'"
    )
    assert await (await sandbox.store(url=url)).diagnose() == []

    await sandbox.sql("update pg_dist_partition set partmethod = 'h'")

    with pytest.raises(StoreError, match=r"Citus.*one ascending sequence.*undistribute_table"):
        await (await sandbox.store(url=url)).diagnose()
