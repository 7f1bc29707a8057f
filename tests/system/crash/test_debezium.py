"""External routes through real Debezium, with the configuration that the command prints."""

import asyncio
import json
import os
from contextlib import ExitStack
from dataclasses import replace
from uuid import uuid4

import asyncpg
import pytest

from postroom import Consumer, Message, Postroom, Settings
from postroom.connections import run_async
from postroom.connections.asyncpg import asyncpg_transactions
from postroom.lab.servers import postgresql
from postroom.message import State
from postroom.store import Kept, Query
from postroom.store.outcome import Dead
from tests.support import debezium, kafka
from tests.support.debezium_shop import SERVERS, SETTINGS, Shop
from tests.support.servers import missing
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.crash, pytest.mark.timeout(900)]


TRACE = {
    "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    "tracestate": "shop=1",
}


@pytest.fixture(params=SERVERS)
async def shop(request, tmp_path):
    # Not at collection: only `make soak` fetches Debezium, and `make check` collects this file.
    if not (debezium.installed() and postgresql.installed()):
        missing("Debezium")
    sandbox = kafka.sandbox(request.param.url)
    server = postgresql.any_server(settings={"wal_level": "logical"})
    (tmp_path / "connect").mkdir()
    connect = debezium.Connect(tmp_path / "connect", sandbox.servers, "unused")
    config = tmp_path / "postroom.toml"
    config.write_text(SETTINGS.format(store=server.url, broker=sandbox.url, prefix=sandbox.prefix))
    with ExitStack() as stack:
        stack.callback(server.remove)
        stack.callback(connect.kill)
        await asyncio.to_thread(server.start)
        pool = await asyncpg.create_pool(server.url, min_size=1)
        stack.callback(pool.terminate)
        async with Postroom(Settings.load(config, {})) as postroom, pool.acquire() as connection:
            await postroom.store.migrate()
            await postroom.broker.apply_topology({"billing": [f"{sandbox.prefix}orders"]})
            made = Shop(postroom, connection, connect, config, sandbox)
            consumer = Consumer("billing", store=postroom.store, begin=asyncpg_transactions(pool))

            @consumer.on("order.placed")
            async def handle(message, _context):
                made.handled.append(message)

            async with postroom.running_consumer(consumer):
                yield made


def by_key(messages):
    keys = {one.key for one in messages} - {None}
    return {key: [one.id for one in messages if one.key == key] for key in keys}


def as_put(message):
    added = {"postroom-seq", "postroom-outbox"}
    return message.with_headers({k: v for k, v in message.headers.items() if k not in added})


async def test_messages_reach_a_consumer_intact_and_in_order_through_restarts(shop):
    postroom, connection = shop.postroom, shop.connection
    order = Message(type="order.placed", payload=b'{"total": 1}')
    headers = {**TRACE, "id": "mine", "note": 'a "b"\\ ☃', "empty": ""}

    def unusual():
        return [
            replace(order, id=str(uuid4()), key="007", version=2**40, headers=headers),
            replace(order, id=str(uuid4()), key='ü "x"', version=0),
            replace(order, id=str(uuid4()), payload=b""),
            replace(order, id=str(uuid4()), payload=bytes(range(256)), content_type="image/png"),
            replace(order, id=str(uuid4()), payload=os.urandom(200_000), content_type="a/b"),
        ]

    async def write_rows_that_are_not_for_debezium():
        transaction = connection.transaction()
        await transaction.start()
        await postroom.outbox.put(connection, replace(order, id=str(uuid4())))
        await transaction.rollback()
        async with connection.transaction():
            mail = Message(type="mail.due", payload=b"{}")
            stored = replace(order, id=str(uuid4()), topic=f"{shop.sandbox.prefix}orders")
            await postroom.outbox.put(connection, mail)
            dead = Kept("other", stored, Dead(error="failed", blocks=False), 1)
            await run_async(connection, postroom.store.keep([dead]))

    # These are put before there is a slot, so the snapshot must publish them.
    await shop.put(*unusual())
    await shop.put_orders(50)
    await write_rows_that_are_not_for_debezium()
    assert "publication" in await shop.command("doctor", code=1)
    await connection.execute(await shop.command("debezium", "--sql"))
    await shop.start_connector()
    await shop.command("debezium", "--wait", "3m")

    await shop.put(*unusual())
    await write_rows_that_are_not_for_debezium()
    await shop.put_orders(200)
    await shop.kill_connector()
    await shop.put_orders(100)
    await shop.start_connector()
    await shop.put_orders(100)
    await shop.wait_until_handled()

    # A lost slot takes these inserts with it; the connector's offsets are still there.
    await shop.kill_connector()
    await shop.put_orders(50)
    await connection.execute("select pg_drop_replication_slot(slot_name) from pg_replication_slots")
    await shop.put_orders(50)
    assert (await shop.prune()).sent == 0
    await shop.start_connector()
    await shop.put_orders(50)
    await shop.wait_until_handled()
    await shop.command("debezium", "--wait", "3m")

    assert len(shop.handled) == len(shop.expected)
    assert {one.id: as_put(one) for one in shop.handled} == {one.id: one for one in shop.expected}
    assert by_key(shop.handled) == by_key(shop.expected)
    assert {one.headers["postroom-outbox"] for one in shop.handled} == {"007"}
    assert await asyncio.to_thread(shop.ids_in_kafka) == {one.id for one in shop.expected}
    status = json.loads(await shop.command("status", "--json"))
    assert [one for one in status["problems"] if "external" in one or "orders" in one] == []

    async def all_pruned():
        await connection.execute("checkpoint")  # lets the slot's oldest transaction advance
        await shop.prune()
        return not await postroom.store.find(Query(route="orders"), limit=1)

    await until(all_pruned, within=120)


async def test_a_route_moves_to_debezium_and_back_in_order(shop):
    external = shop.postroom
    routes = tuple(replace(route, external=False) for route in external.settings.routes)
    await shop.connection.execute(await shop.command("debezium", "--sql"))

    async with Postroom(replace(external.settings, routes=routes)) as plain:
        shop.postroom = plain
        await shop.put_orders(50)
        shop.postroom = external
        await shop.put_orders(50)
        await shop.command("relay", "--until-empty")
        await shop.start_connector()
        await shop.put_orders(50)

        shop.postroom = plain
        await shop.put_orders(50)
        await shop.command("debezium", "--wait", "3m")
        removal = await shop.command("debezium", "--remove-sql")
        await shop.kill_connector()
        await shop.connection.execute(removal)
        async with plain.running_relay():
            await shop.wait_until_handled()

        assert by_key(shop.handled) == by_key(shop.expected)
        assert await plain.store.find(Query(states=(State.READY,)), limit=1) == []
        assert (await shop.prune()).sent == 200
        assert await shop.connection.fetchval("select count(*) from pg_replication_slots") == 0
