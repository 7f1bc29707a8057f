"""A handler commits by itself and then fails: a copy of its message does not run again."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from postroom import Desk, Query, State, events
from postroom.connections import run
from postroom.statement import Statement
from tests.consumer.conftest import OrderPlaced, _message, billing_on, numbers
from tests.consumer.mysql import mysql_billing
from tests.consumer.postgresql import SERVERS, postgresql_billing
from tests.support.servers import mysql_servers, needed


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
        opening = postgresql_billing("psycopg2", server)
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
        ("direct", 10, None),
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
