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
from tests.stores.postgresql.fixtures import hide_start_position
from tests.support import debezium, kafka
from tests.support.debezium_shop import SERVERS, SETTINGS, Shop
from tests.support.servers import missing
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.crash, pytest.mark.timeout(900)]

FOUND_BY_POSITION = ["short log", "clean shutdown", "crash", "unknown start"]
FOUND_IN_KAFKA = ["release 0.2.0", "no restart", "second restart"]
PLAIN_HEARTBEAT = "select pg_logical_emit_message(true, 'postroom', '')"
CAUGHT_UP = (
    "select from pg_replication_slots"
    " where active and pg_current_wal_lsn() - confirmed_flush_lsn < 1000000"
)


def copy_while_stopped(server, source, target, how):
    server.stop(how=how)
    for command in (["rm", "-rf", target], ["cp", "-a", source, target]):
        subprocess.run(command, cwd=server._home, check=True)
    server.start()


@pytest.mark.parametrize("broker", SERVERS)
@pytest.mark.parametrize("case", [*FOUND_BY_POSITION, *FOUND_IN_KAFKA])
@pytest.mark.one_case
async def test_a_skipped_message_is_reported_and_published_after_the_repair(  # noqa: C901, PLR0915
    broker, tmp_path, case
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
    how = signal.SIGQUIT if case == "crash" else signal.SIGINT

    def run(sql):
        with psycopg.connect(server.url) as connection:
            return connection.execute(sql).rowcount

    def put():
        order = Message(type="order.placed", payload=b"{}")
        with psycopg.connect(server.url) as connection, connection.transaction():
            postroom.sync_outbox.put(connection, order)
        ids.add(order.id)
        return order.id

    async def start_connector(*, heartbeat_checks=True):
        body = connector(source, None)
        if not heartbeat_checks:
            body["config"]["heartbeat.action.query"] = PLAIN_HEARTBEAT
            del body["config"]["database.initial.statements"]
        await asyncio.to_thread(connect.start, json.dumps(body))

    async def stop_connector():
        connect.kill()
        await until(lambda: not run("select from pg_replication_slots where active"))

    async def publish():
        await start_connector()
        try:
            await asyncio.wait_for(wait_until_published(postroom.store), 120)
        finally:
            await stop_connector()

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
            early_offsets = (tmp_path / "offsets").read_bytes()
            run("create table filler as select generate_series(1, 100000)")
            put()
            if case == "unknown start":
                await hide_start_position(server.url)
            await publish()  # a restart is not taken for a restore
            copy_while_stopped(server, "snapshot", "data", how)
            if case == "no restart":
                # As in a snapshot of memory, the slot has advanced since the server's start.
                late_offsets = (tmp_path / "offsets").read_bytes()
                (tmp_path / "offsets").write_bytes(early_offsets)
                put()
                await publish()
                (tmp_path / "offsets").write_bytes(late_offsets)
            skipped = put()
            if case != "short log":
                run("create table traffic as select generate_series(1, 200000)")
                put()  # gives the connector something to confirm at once
            if case == "unknown start":
                await hide_start_position(server.url)
            if case == "second restart":
                # The slot has confirmed the offset before any check runs.
                await start_connector(heartbeat_checks=False)
                await until(lambda: run(CAUGHT_UP), within=90)
                await stop_connector()

            await start_connector(heartbeat_checks=case != "release 0.2.0")
            if case in FOUND_BY_POSITION:
                await until(lambda: run("select from pg_replication_slots") == 2, within=90)
                run("create table filler as select generate_series(1, 200000)")
                with pytest.raises(OperationError, match="beyond"):
                    await wait_until_published(postroom.store)
            else:
                await until(lambda: run(CAUGHT_UP), within=90)
                assert not await shop.has_problem("skipped messages")
            await shop.command("debezium", "--wait", "2m", code=1)
            assert await shop.has_problem("skipped messages")
            assert skipped not in await asyncio.to_thread(shop.ids_in_kafka)
            assert [(await shop.prune()).sent for _ in range(2)] == [0, 0]
            await stop_connector()

            (tmp_path / "offsets").unlink()
            run("select pg_drop_replication_slot(slot_name) from pg_replication_slots")
            run(f"drop publication {source.name}; {setup_sql(source)}")
            await publish()
            assert await asyncio.to_thread(shop.ids_in_kafka) == ids
            await shop.prune()
            assert await postroom.store.unverified() == []
