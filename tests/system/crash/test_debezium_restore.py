"""Real Debezium, after the database is restored from a disk snapshot that contains the slot."""

import asyncio
import json
import signal
import subprocess
from contextlib import ExitStack

import psycopg
import pytest

from postroom import Message, Postroom, Settings
from postroom.cli.debezium_setup import connector, setup_sql, wait_until_published
from postroom.errors import OperationError
from postroom.lab.servers import postgresql
from tests.stores.postgresql.test_postgresql_replication import hide_start_position
from tests.support import debezium, kafka
from tests.support.servers import missing
from tests.support.waiting import until
from tests.system.crash.test_debezium import SERVERS, SETTINGS, Shop

pytestmark = [pytest.mark.soak, pytest.mark.crash, pytest.mark.timeout(900)]


def copy_while_stopped(server, source, target, how):
    server.stop(how=how)
    for command in (["rm", "-rf", target], ["cp", "-a", source, target]):
        subprocess.run(command, cwd=server._home, check=True)
    server.start()


@pytest.mark.parametrize("broker", SERVERS)
@pytest.mark.parametrize(
    ("how", "log_grows_first", "checkpoint"),
    [
        (signal.SIGINT, False, False),
        (signal.SIGINT, True, False),
        (signal.SIGQUIT, True, False),
        (signal.SIGINT, True, True),
    ],
    ids=["short log", "clean shutdown", "crash", "unknown start"],
)
async def test_a_skipped_message_is_reported_and_published_after_the_repair(  # noqa: PLR0915
    broker, tmp_path, how, log_grows_first, checkpoint
):
    if not (debezium.installed() and postgresql.installed()):
        missing("Debezium")
    sandbox = kafka.sandbox(broker.url)
    server = postgresql.any_server(settings={"wal_level": "logical"})
    connect = debezium.Connect(tmp_path, sandbox.servers, "unused")
    config = tmp_path / "postroom.toml"
    config.write_text(SETTINGS.format(store=server.url, broker=sandbox.url, prefix=sandbox.prefix))
    postroom = Postroom(Settings.load(config, {}))
    shop = Shop(postroom, None, connect, config, sandbox)
    ids = set()

    def run(sql):
        with psycopg.connect(server.url) as connection:
            return connection.execute(sql).rowcount

    def put():
        order = Message(type="order.placed", payload=b"{}")
        with psycopg.connect(server.url) as connection, connection.transaction():
            postroom.sync_outbox.put(connection, order)
        ids.add(order.id)

    async def publish():
        await asyncio.to_thread(connect.start, json.dumps(connector(source, None)))
        try:
            await asyncio.wait_for(wait_until_published(postroom.store), 120)
        finally:
            connect.kill()

    with ExitStack() as stack:
        stack.callback(server.remove)
        stack.callback(connect.kill)
        server.start()
        async with postroom:
            await postroom.store.migrate()
            await postroom.broker.apply_topology({"billing": [f"{sandbox.prefix}orders"]})
            source = await postroom.store.replication_source()
            run(setup_sql(source))
            await publish()
            copy_while_stopped(server, "data", "snapshot", how)
            run("create table filler as select generate_series(1, 100000)")
            put()
            if checkpoint:
                await hide_start_position(server.url)
            await publish()  # a restart is not taken for a restore
            copy_while_stopped(server, "snapshot", "data", how)
            put()
            if log_grows_first:
                run("create table traffic as select generate_series(1, 200000)")
                put()  # gives the connector something to confirm at once
            if checkpoint:
                await hide_start_position(server.url)

            await asyncio.to_thread(connect.start, json.dumps(connector(source, None)))
            await until(lambda: run("select from pg_replication_slots") == 2, within=90)
            run("create table filler as select generate_series(1, 200000)")
            with pytest.raises(OperationError, match="beyond"):
                await wait_until_published(postroom.store)
            await shop.command("debezium", "--wait", "1m", code=1)
            assert [(await shop.prune()).sent for _ in range(2)] == [0, 0]
            connect.kill()
            await until(lambda: not run("select from pg_replication_slots where active"))

            (tmp_path / "offsets").unlink()
            run("select pg_drop_replication_slot(slot_name) from pg_replication_slots")
            run(f"drop publication {source.name}; {setup_sql(source)}")
            await publish()
            assert await asyncio.to_thread(shop.ids_in_kafka) == ids
