"""Later migrations do not block producers, and can be interrupted."""

import asyncio
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from postroom.errors import SchemaMismatch, StoreUnavailable
from postroom.stores.postgresql import Patience, PostgresqlStore
from postroom.stores.postgresql.names import MIGRATION_LOCK
from tests.compat.future import add_future_migrations
from tests.stores.pgbouncer import pooled
from tests.stores.postgresql.fixtures import connected, drop, lease, message, put
from tests.support.postgresql import database
from tests.support.waiting import until

INDEX = "select indisvalid from pg_index where indexrelid = to_regclass('postroom_outbox_type')"


async def newer(sandbox, *kinds, **options):
    store = await sandbox.store(**options)
    return store, add_future_migrations(store, kinds)


async def test_a_store_needs_exactly_its_migrations(sandbox):
    store, names = await newer(sandbox, "table", "column", "index")
    with pytest.raises(SchemaMismatch, match="postroom init"):
        await lease(store)

    assert await store.migrate() == names

    with pytest.raises(SchemaMismatch, match="upgrade Postroom"):
        await lease(await sandbox.store())
    assert (await store.stats()).schema_version == store._migrations[-1].version
    assert len(await lease(store)) == 64
    assert await sandbox.sql(INDEX) == [(True,)]


async def test_concurrent_upgrades_apply_each_migration_once(sandbox):
    stores, names = zip(*[await newer(sandbox, "index", "column") for _ in range(3)], strict=True)

    applied = await asyncio.gather(*(store.migrate() for store in stores))

    assert sorted(name for some in applied for name in some) == names[0]
    assert await sandbox.sql(INDEX) == [(True,)]


async def test_concurrent_first_migrations_without_a_schema_name(sandbox):
    with database(sandbox.url) as url:
        stores = [PostgresqlStore(url) for _ in range(4)]
        try:
            await asyncio.gather(*(store.open() for store in stores))
            applied = await asyncio.gather(*(store.migrate() for store in stores))
        finally:
            await asyncio.gather(*(store.close() for store in stores))

    assert sum(map(bool, applied)) == 1


@pytest.mark.parametrize("how", ["cancelled", "terminated"])
async def test_an_interrupted_index_build_is_repeated(sandbox, how):
    store, names = await newer(sandbox, "index")
    async with sandbox.connected() as writer, writer.transaction():
        await put(writer, store, message("open"))
        migrating = asyncio.ensure_future(store.migrate())
        await until(lambda: sandbox.sql(INDEX))
        await sandbox.put(message("during the build"))
        # The migrations of other outboxes in the database take this lock.
        await sandbox.sql("select pg_advisory_xact_lock($1)", MIGRATION_LOCK)
        if how == "cancelled":
            migrating.cancel()
        else:
            await sandbox.sql(
                "select pg_terminate_backend(pid) from pg_stat_progress_create_index "
                "where index_relid = to_regclass('postroom_outbox_type')"
            )
        with pytest.raises(asyncio.CancelledError if how == "cancelled" else StoreUnavailable):
            await migrating
        assert await sandbox.sql(INDEX) == [(False,)]

    assert await store.migrate() == names

    assert await sandbox.sql(INDEX) == [(True,)]


async def test_an_index_is_built_behind_a_pooler(sandbox):
    with pooled(sandbox.url) as url:
        store, names = await newer(sandbox, "index", url=url)

        assert await store.migrate() == names

        await store.close()
    assert await sandbox.sql(INDEX) == [(True,)]


async def test_a_migration_gives_up_behind_a_long_transaction(sandbox):
    timeouts = Patience(slow=timedelta(seconds=1))
    store = PostgresqlStore(sandbox.url, schema=sandbox.schema, patience=timeouts)
    sandbox.stores.append(store)
    names = add_future_migrations(store, ["column"])
    await store.open()

    async with sandbox.connected() as report, report.transaction():
        await report.execute("select from postroom_outbox")
        with pytest.raises(StoreUnavailable, match="end the long transaction"):
            await store.migrate()

    store._database.timeouts = Patience()  # a busy machine may need more than a second
    assert await store.migrate() == names


@pytest.mark.parametrize("printed", [False, True])
async def test_an_empty_database_gets_all_migrations_in_transactions(sandbox, printed):
    await drop(sandbox.url, sandbox.schema)
    store, _ = await newer(sandbox, "index", "column")

    async with connected(sandbox.url) as dump, dump.transaction(isolation="repeatable_read"):
        await dump.execute("select 1")
        async with connected(sandbox.url) as connection:
            await (connection.execute(store.schema()) if printed else store.migrate())

    assert await sandbox.sql(INDEX) == [(True,)]
    assert await store.migrate() == []
    assert len(await lease(store)) == 64


async def test_sqlite_needs_no_write_lock_if_nothing_is_pending(sqlite_store):
    with closing(sqlite3.connect(sqlite_store.path)) as writer:
        writer.execute("begin immediate")

        assert await sqlite_store.migrate() == []


async def test_sqlite_records_an_index_that_an_interrupted_migration_built(sqlite_store):
    names = add_future_migrations(sqlite_store, ["index"])
    with closing(sqlite3.connect(sqlite_store.path)) as connection:
        connection.executescript(sqlite_store._migrations[-1].sql)

    assert await sqlite_store.migrate() == names

    assert await sqlite_store.diagnose() == []
