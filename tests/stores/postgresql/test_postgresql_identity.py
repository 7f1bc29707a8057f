"""Failover detection outlasts errors of its query, and ignores read-only servers."""

from contextlib import suppress
from urllib.parse import quote

import pytest

from postroom.errors import StoreUnavailable
from postroom.stores.postgresql.names import identifier


@pytest.fixture
async def url(sandbox):
    """The URL of a server whose table `mock` sets its identifier, and fails the query for it."""
    await sandbox.sql("create sequence probes")
    await sandbox.sql("create table mock as select 1 as system, 0 as failures, 'XX000' as code")
    await sandbox.sql(
        """create function pg_control_system(out system_identifier int) returns setof int as $$
        begin
            if (select failures > 0 and nextval('probes') <= failures from mock) then
                raise 'not now' using errcode = (select code from mock);
            end if;
            return query select system from mock;
        end $$ language plpgsql"""
    )
    return f"{sandbox.url}?search_path={quote(identifier(sandbox.schema))},pg_catalog"


async def test_one_internal_error_does_not_hide_the_identity(sandbox, url):
    await sandbox.sql("update mock set failures = 1")

    store = await sandbox.store(url=url)

    assert await store.server(max_age=3600)


@pytest.mark.parametrize("code", ["XX000", "42501"])
async def test_detection_resumes_after_errors(sandbox, url, code, caplog):
    store = await sandbox.store(url=url)
    await sandbox.sql("update mock set system = 2, failures = 100, code = $1", code)
    with suppress(StoreUnavailable):
        assert await store.server(max_age=0) is None
        assert "failover detection is off" in caplog.text

    await sandbox.sql("update mock set failures = 0")

    assert (await store.server(max_age=0)).startswith("system 2 ")


async def test_a_server_that_always_fails_the_query_is_usable(sandbox, url, caplog):
    await sandbox.sql("update mock set failures = 100")

    store = await sandbox.store(url=url)

    assert await store.server(max_age=0) is None
    assert await store.stats()
    assert caplog.text.count("failover detection is off") == 1


async def test_a_read_only_logical_replica_is_not_a_new_primary(sandbox, url):
    store = await sandbox.store(url=f"{url}&options=-cdefault_transaction_read_only%3Don")

    await sandbox.sql("update mock set system = 2")

    assert (await store.server(max_age=0)).startswith("system 1 ")
