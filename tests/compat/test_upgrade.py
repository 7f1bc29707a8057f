"""A rolling upgrade from the last release, with a schema change, while messages and tasks flow."""

import asyncio
from contextlib import ExitStack, closing

import psycopg
import pytest

from postroom import Postroom, Settings
from tests.compat import data, partitions
from tests.compat.instance import execute, shipping
from tests.compat.recordings import LAST_RELEASE, load
from tests.compat.task_traffic import FAILING_EVERY, Tasks
from tests.support import mysql
from tests.support.postgresql import database
from tests.support.rolling_upgrade import ROOT, Deployment, old_source
from tests.support.servers import (
    mysql_servers,
    nats_servers,
    needed,
    postgresql_servers,
    rabbitmq_servers,
    redis_servers,
)
from tests.support.waiting import until

__all__ = ["old_source"]

pytestmark = pytest.mark.soak

BUILDING = "select from pg_index where not indisvalid"


async def roll_out(deployment, postroom, old_source):
    """Run both releases on the migrated schema, then check every message."""
    await deployment.ticks("old")
    await deployment.start("new", ROOT / "src", "future")
    await deployment.start("restarted", old_source)
    await deployment.stop("old")

    async def both_relay():
        relays = (await postroom.store.stats()).relays
        return [relay.lanes for relay in relays if "default" in relay.routes] == [32, 32]

    await until(both_relay)
    if "partitions" in deployment.broker:
        recent = "select handler from effect order by n desc limit 40"
        await until(lambda: set(deployment.rows(recent)) == {("new",), ("restarted",)})
    await deployment.exchanges_tasks("new", "restarted")
    await deployment.flows("restarted")
    await deployment.stop("restarted")
    await deployment.flows("new")
    await deployment.ticks("new")
    await deployment.stop("new")

    consumer = shipping("test", deployment.begin, postroom.store)
    placed = deployment.rows("select customer, number from placed order by customer, number")
    effects = "select customer, number from effect order by customer, n"
    async with postroom.running_relay(), postroom.running_consumer(consumer):
        await until(lambda: len(deployment.rows(effects)) >= len(placed))
    assert deployment.rows(effects) == placed
    await finish_tasks(deployment, postroom)
    check_tasks(deployment, placed)


async def finish_tasks(deployment, postroom):
    tasks = Tasks("test", postroom, deployment.begin, execute, ticks=False)
    unfinished = "select seq from postroom_outbox where route = 'inbox:tasks' and state <> 'dead'"
    async with postroom.running_consumer(tasks.consumer):
        await until(lambda: not deployment.rows(unfinished))


def check_tasks(deployment, placed):
    """Each committed call, hook, unique value and tick has taken effect once."""

    def effects(kind, order):
        select = f"select customer, number from task_effect where kind = '{kind}' order by {order}"  # noqa: S608
        return deployment.rows(select)

    assert effects("call", "customer, n") == placed
    failed = [(customer, number) for customer, number in placed if number % FAILING_EVERY == 0]
    assert effects("hook", "customer, number") == failed

    values = sorted({number for _, number in placed})
    assert len(values) < len(placed)
    assert [number for _, number in effects("unique", "number")] == values

    counts = [count for _, count in effects("debounce", "n")]
    assert len(counts) < len(placed)
    assert counts[-1] == len(placed), "no debounced run started after the last order"

    ((created_at, last_tick),) = deployment.rows(
        "select created_at, last_tick from postroom_schedule"
    )
    seconds = range(created_at // 1_000_000 + 1, last_tick // 1_000_000 + 1)
    assert [second for _, second in effects("tick", "n")] == list(seconds)


async def migrate_and_roll_out(deployment, old_source):
    with closing(deployment):
        await deployment.start("old", old_source)

        async with deployment.newer() as (postroom, names):
            assert (await postroom.store.migrate())[-3:] == names
            await deployment.flows("old")

            await roll_out(deployment, postroom, old_source)


async def test_on_sqlite(old_source, tmp_path):
    deployment = Deployment(f"sqlite:///{tmp_path}/shop.db", tmp_path)
    await migrate_and_roll_out(deployment, old_source)


@pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))
async def test_on_mysql(server, old_source, tmp_path):
    with mysql.database(server.url) as url:
        await migrate_and_roll_out(Deployment(url, tmp_path), old_source)


@pytest.mark.xdist_group("upgrade-partitions")  # only one NATS stream can have the subject
@pytest.mark.parametrize(
    "server",
    [
        *needed(rabbitmq_servers(), "RabbitMQ"),
        *needed(nats_servers(), "NATS"),
        *needed(redis_servers()[:1], "Redis"),
    ],
)
async def test_both_releases_share_the_partitions_of_a_group(server, old_source, tmp_path):
    with ExitStack() as stack:
        site = partitions.SITES[server.name.partition("-")[0]](server.url, stack)
        store = f"sqlite:///{tmp_path}/shop.db"
        deployment = Deployment(store, tmp_path, site.declaring_url())
        try:
            await migrate_and_roll_out(deployment, old_source)
        finally:
            await site.remove()


async def migrate_to_this_release(deployment):
    """Messages flow before the real migrations, while their index is built, and afterwards."""
    await deployment.start("unmigrated", ROOT / "src", "unmigrated")
    async with Postroom(Settings(store=deployment.store, broker=deployment.broker)) as postroom:
        with closing(psycopg.connect(deployment.store)) as dump:
            dump.execute("set transaction isolation level repeatable read")
            dump.execute("select 1")
            migrating = asyncio.ensure_future(postroom.store.migrate())
            # The new migrations may build no index.
            await until(lambda: migrating.done() or deployment.rows(BUILDING))
            await deployment.flows("old")
        assert await migrating
    await deployment.flows("unmigrated")
    await deployment.stop("unmigrated")


@pytest.mark.parametrize("server", needed(postgresql_servers(), "PostgreSQL", all_versions=True))
async def test_on_postgresql(server, old_source, tmp_path):
    with ExitStack() as stack:
        url = stack.enter_context(database(server.url))
        deployment = stack.enter_context(closing(Deployment(url, tmp_path)))
        await deployment.start("old", old_source)
        added = data.migration_checksums().keys() - load(LAST_RELEASE / "migrations.json").keys()
        if any(name.startswith("postgresql/") for name in added):
            await migrate_to_this_release(deployment)
        # A report that has read the outbox delays ALTER TABLE; any snapshot delays an index build.
        report, dump = (stack.enter_context(closing(psycopg.connect(url))) for _ in range(2))
        report.execute("select count(*) from postroom_outbox")
        dump.execute("set transaction isolation level repeatable read")
        dump.execute("select 1")

        async with deployment.newer() as (postroom, names):
            migrating = asyncio.ensure_future(postroom.store.migrate())
            await until(lambda: deployment.rows("select to_regclass('postroom_note')")[0][0])
            await deployment.flows("old")
            report.rollback()
            await until(lambda: deployment.rows(BUILDING))
            await deployment.flows("old")
            await deployment.start("during", old_source)
            await deployment.stop("during")
            assert not migrating.done()
            dump.rollback()
            assert (await migrating)[-3:] == names

            await roll_out(deployment, postroom, old_source)
