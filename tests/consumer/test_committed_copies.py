"""A handler commits by itself and then fails: a copy of its message does not run again."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta

import pytest

from postroom import Query, State, events
from postroom.brokers.memory import MemoryBroker
from postroom.connections import run
from postroom.desk.desk import Desk
from postroom.store.statement import Statement
from tests.consumer.conftest import OrderPlaced, _message, billing_on, numbers
from tests.consumer.mysql import mysql_billing
from tests.consumer.postgresql import SERVERS, postgresql_billing
from tests.support.servers import mysql_servers, needed
from tests.support.waiting import until


@pytest.fixture(
    params=[
        pytest.param(None, id="sqlite"),
        *SERVERS[:1],
        *needed(mysql_servers(), "MySQL"),
    ]
)
async def billing(request, tmp_path):
    server = request.param
    if server is None:
        opening = asynccontextmanager(billing_on)("sqlite3", tmp_path / "billing.db")
    elif server.url.startswith("postgres"):
        opening = postgresql_billing("psycopg", server)
    else:
        opening = mysql_billing("pymysql", server)
    async with opening as opened:
        yield opened


def commit_and_fail(order, context):
    if order.customer == "ann":
        run(context.connection, Statement("commit", [{}]))
        raise ValueError("declined")


@pytest.mark.parametrize(
    ("mode", "batch", "key"),
    [
        ("direct", 1, "ann"),
        pytest.param("direct", 10, None, marks=pytest.mark.soak),
        pytest.param("direct", 1, None, marks=pytest.mark.soak),
        pytest.param("store-first", 1, "ann", marks=pytest.mark.soak),
    ],
)
async def test_copies_have_no_effect_in_any_worker_and_a_replay_runs(billing, mode, batch, key):
    billing.invoke = commit_and_fail
    failing = replace(_message(OrderPlaced("ann", 1)), key=key)
    await billing.publish(failing, failing, failing)
    await billing.consume(
        billing.consumer(mode=mode, batch=batch),
        until=lambda: billing.done(3)() and billing.count(events.DeadLettered),
    )
    assert billing.effects() == [("ann", 1)]

    await billing.publish(OrderPlaced("bob", 1), failing, failing)
    await billing.consume(
        billing.consumer(mode=mode, batch=batch),
        until=lambda: billing.done(6)() and billing.count(events.Committed),
    )
    assert sorted(billing.effects()) == [("ann", 1), ("bob", 1)]

    billing.invoke = lambda _order, _context: None
    assert await Desk(billing.store).replay(Query(states=[State.DEAD])) == 1
    await billing.publish(failing)
    await billing.consume(
        billing.consumer(mode=mode, batch=batch),
        until=lambda: billing.done(7)() and billing.count(events.Committed) == 2,
    )
    assert numbers(billing.effects(), "ann") == [1, 1]


async def test_a_worker_that_was_already_running_skips_a_copy(simple):
    simple.invoke = commit_and_fail
    failing = _message(OrderPlaced("ann", 1))
    peers_broker = MemoryBroker()
    peer = simple.consumer(mode="direct", batch=10, lease=3)

    async def deliver_to_peer(*messages):
        expected = simple.count(events.Acknowledged) + len(messages)
        await peers_broker.publish(messages, timeout=timedelta(seconds=5))
        await until(simple.done(expected))

    stop = asyncio.Event()
    running = asyncio.create_task(peer.run(peers_broker, stop))
    try:
        await deliver_to_peer(_message(OrderPlaced("bob", 1)))
        await simple.publish(failing)
        await simple.consume(simple.consumer(mode="direct"), until=simple.done(2))
        await asyncio.sleep(0.2)  # the age up to which the peer trusts what it has read
        await deliver_to_peer(_message(OrderPlaced("eve", 1)), failing)
    finally:
        stop.set()
        await running

    assert numbers(simple.effects(), "ann") == [1]
