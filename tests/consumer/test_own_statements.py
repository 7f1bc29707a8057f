"""Postroom's own statements time out, wait for locks or exceed a limit, on real servers."""

import asyncio
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from datetime import timedelta

import psycopg
import pymysql
import pytest

from postroom import events
from postroom.connections import run
from postroom.observe.health import Health
from postroom.store import Kept
from postroom.store.statement import Statement
from tests.consumer.conftest import SHORT, OrderPlaced, _message, numbers
from tests.consumer.mysql import KINDS as MYSQL_KINDS
from tests.consumer.mysql import mysql_billing
from tests.consumer.postgresql import KINDS, SERVERS, postgresql_billing
from tests.support.consuming import QUICK, failing
from tests.support.mysql import connect_arguments
from tests.support.servers import mysql_servers, needed
from tests.support.waiting import until

MYSQL = needed(mysql_servers(), "MySQL")


@asynccontextmanager
async def running(billing, **options):
    """Run a consumer, and yield its health."""
    health, stop = Health(), asyncio.Event()
    consumer = billing.consumer(observers=[health], poll=timedelta(milliseconds=50), **options)
    task = asyncio.create_task(consumer.run(billing.broker, stop))
    try:
        yield health
    finally:
        stop.set()
        await task


@pytest.mark.soak_except("direct")
@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_a_key_waits_while_the_outbox_is_locked(server, mode):
    async with postgresql_billing("connection psycopg", server) as billing:
        transaction = billing.begin

        @contextmanager
        def begin():
            with transaction() as connection:
                run(connection, Statement("set local statement_timeout = 100", [{}]))
                yield connection

        billing.begin = begin
        async with running(billing, mode=mode, retry=replace(SHORT, max_attempts=1)) as health:
            await until(lambda: health.report().ready)
            with billing.place.watcher.transaction():
                billing.query("lock table postroom_outbox in share mode")
                await billing.publish(*(OrderPlaced("ann", n) for n in (1, 2, 3)))
                await until(
                    lambda: (
                        billing.count(events.ConsumerPaused) > 1
                        or billing.count(events.DeadLettered)
                    )
                )
                assert billing.count(events.DeadLettered) == 0
                assert "statement timeout" in " ".join(health.report().reasons)
            await until(lambda: billing.count(events.Committed) == 3)

        assert numbers(billing.effects(), "ann") == [1, 2, 3]


async def check_frozen_peer(billing, peer, mode, batch):
    """The peer has locked as many inbox rows as this consumer has handlers."""
    messages = await billing.publish(OrderPlaced("ann", 1), OrderPlaced("bob", 1))
    async with billing.broker.subscribe([messages[0].topic], group="billing", prefetch=2) as taken:
        for message in messages:
            await anext(taken)
            run(peer, billing.store.mark("billing", message.id))
    await billing.publish(OrderPlaced("ann", 2), OrderPlaced("cat", 1))

    async with running(billing, mode=mode, batch=batch, concurrency=2) as health:
        try:
            await until(billing.effects, within=40)
            await until(lambda: "locked its inbox row" in " ".join(health.report().warnings))
            assert billing.effects() == [("cat", 1)]
        finally:
            peer.rollback()
        await until(lambda: billing.count(events.Committed) == 4)

    assert numbers(billing.effects(), "ann") == [1, 2]
    assert billing.count(events.HandlerFailed) == billing.count(events.DeadLettered) == 0


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize(("kind", "concurrency"), [("psycopg", 1), ("async asyncpg", 4)])
async def test_locked_first_deliveries_do_not_take_every_slot(
    server, kind, concurrency, monkeypatch
):
    monkeypatch.setattr("postroom.consumer.transactions.locks._LOCK_TIMEOUT", 0.3)
    async with postgresql_billing(kind, server) as billing:
        with psycopg.connect(server.url) as peer:
            locked = await billing.publish(*(OrderPlaced(f"k{n}", 1) for n in range(concurrency)))
            for message in locked:
                run(peer, billing.store.mark("billing", message.id))
            await billing.publish(OrderPlaced("free", 1))

            async with running(billing, concurrency=concurrency):
                try:
                    await until(billing.effects)
                    assert billing.effects() == [("free", 1)]
                finally:
                    peer.rollback()
                await until(lambda: billing.count(events.Committed) == concurrency + 1)

        assert billing.count(events.HandlerFailed) == 0


def frozen_peer_cases(kinds, in_make_test):
    modes = [("direct", 1), ("store-first", 1), ("broker", 1), ("direct", 4), ("broker", 4)]
    return [
        pytest.param(
            kind, *modes[n % len(modes)], marks=() if n in in_make_test else pytest.mark.soak
        )
        for n, kind in enumerate(kinds)
    ]


@pytest.mark.slow
@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize(("kind", "mode", "batch"), frozen_peer_cases(KINDS, {2}))
async def test_a_frozen_peer_delays_only_its_keys_on_postgresql(server, kind, mode, batch):
    async with postgresql_billing(kind, server) as billing:
        with psycopg.connect(server.url) as peer:
            await check_frozen_peer(billing, peer, mode, batch)


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("server", MYSQL)
@pytest.mark.parametrize(("kind", "mode", "batch"), frozen_peer_cases(MYSQL_KINDS, {1}))
async def test_a_frozen_peer_delays_only_its_keys_on_mysql(server, kind, mode, batch):
    async with mysql_billing(kind, server) as billing:
        with pymysql.connect(**connect_arguments(billing.place.url)) as peer:
            await check_frozen_peer(billing, peer, mode, batch)


@pytest.mark.parametrize("server", SERVERS)
async def test_a_write_that_does_not_return_makes_the_process_not_ready(server, monkeypatch):
    monkeypatch.setattr("postroom.consumer.transactions.locks._STALLED", 0.3)
    async with postgresql_billing("psycopg", server) as billing:
        (message,) = await billing.publish(OrderPlaced("ann", 1))
        async with running(billing, mode="store-first") as health:
            with billing.place.watcher.transaction(force_rollback=True):
                run(billing.place.watcher, billing.store.keep([Kept("billing", message)]))
                await until(lambda: "for a lock" in " ".join(health.report().reasons))
            await until(lambda: health.report().ready and billing.count(events.Committed))

        assert billing.effects() == [("ann", 1)]


@pytest.mark.soak
@pytest.mark.parametrize("server", MYSQL)
@pytest.mark.parametrize("mode", ["direct", "store-first"])
async def test_a_message_over_max_allowed_packet_is_dead_in_the_broker(server, mode):
    async with mysql_billing("pymysql", server) as billing:
        ((limit,),) = billing.query("select @@max_allowed_packet")
        message = _message(OrderPlaced("ann", 1))
        await billing.publish(replace(message, payload=message.payload + b" " * (limit // 2)))
        billing.invoke = failing(99)

        await billing.consume(
            billing.consumer(mode=mode, retry=replace(SHORT, max_attempts=2), **QUICK),
            until=lambda: (
                billing.count(events.DeadLettered) or billing.count(events.ConsumerPaused) > 2
            ),
        )

        (letter,) = await billing.broker.dead_letters()
        assert "max_allowed_packet" in letter.reason
        assert billing.count(events.Handling) == (2 if mode == "direct" else 0)


@pytest.mark.parametrize("mode", ["direct", "broker"])
async def test_a_trigger_that_rejects_every_row_dead_letters_nothing(simple, mode):
    simple.query(
        "create trigger frozen before insert on postroom_outbox "
        "begin select raise(abort, 'maintenance'); end"
    )
    await simple.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2))

    async with running(simple, mode=mode, retry=replace(SHORT, max_attempts=1)):
        await until(lambda: simple.count((events.ConsumerPaused, events.DeadLettered)) > 1)
        assert simple.count(events.DeadLettered) == 0
        simple.query("drop trigger frozen")
        await until(lambda: simple.count(events.Committed) == 2)

    assert numbers(simple.effects(), "ann") == [1, 2]
