"""A consumer behind a proxy that sends a transaction to a replica until its first write."""

import asyncio
import re
from datetime import timedelta

import pytest
import sqlalchemy as sa

from postroom import Consumer, events
from postroom.connections import run
from postroom.consumer.transactions.checks import uses_other_database
from postroom.consumer.transactions.server_fence import _TRUST_SECONDS
from postroom.store import Kept
from postroom.store.outcome import Retry
from tests.consumer.conftest import OrderPlaced, _message
from tests.consumer.mysql import mysql_billing
from tests.consumer.postgresql import postgresql_billing
from tests.support.servers import mysql_servers, needed, postgresql_servers
from tests.support.waiting import until

WRITE = re.compile(r"(?im)^\W*(?:with \w+ as \(\s*)?(?:insert|update|delete)\b")
ON_REPLICA = {
    "pg_is_in_recovery()": "true",
    "pg_postmaster_start_time()": "now()",
    "@@server_id": "0",
    # It lags, and has none of the stored messages.
    "not postroom_behind(": "true or postroom_behind(",
    "key_state in ('blocking', 'stored')": "false",
}


class SplittingProxy:
    """Changes an engine's reads before a first write, so that they give a replica's results."""

    def __init__(self, engine):
        self.is_splitting = True
        self.replica_reads = 0
        sa.event.listen(engine, "begin", self._begin)
        sa.event.listen(engine, "before_cursor_execute", self._route, retval=True)

    def _begin(self, connection):
        connection.info["has_written"] = False

    def _route(self, connection, _cursor, sql, parameters, *_):
        if WRITE.search(sql):
            connection.info["has_written"] = True
        if self.is_splitting and not connection.info["has_written"]:
            for primary, replica in ON_REPLICA.items():
                self.replica_reads += primary in sql
                sql = sql.replace(primary, replica)
        return sql, parameters


@pytest.fixture(
    params=[*needed(postgresql_servers(), "PostgreSQL"), *needed(mysql_servers(), "MySQL")]
)
async def billing(request):
    if request.param.url.startswith("postgresql"):
        opening = postgresql_billing("connection psycopg", request.param)
    else:
        opening = mysql_billing("connection pymysql", request.param)
    async with opening as billing:
        billing.proxy = SplittingProxy(billing.begin.__self__)
        billing.handled = []
        yield billing


def consumer_of(billing, *, inbox=True, transaction=True, **options):
    consumer = Consumer(
        "billing",
        begin=billing.begin,
        store=billing.store,
        observers=[billing.events.append],
        **options,
    )

    @consumer.on(OrderPlaced, inbox=inbox, transaction=transaction)
    def handle(order):
        billing.handled.append((order.customer, order.number))

    return consumer


@pytest.mark.soak_except("default", "no_inbox")
@pytest.mark.parametrize(
    "options",
    [
        pytest.param({}, id="default"),
        pytest.param({"inbox": False}, id="no_inbox"),
        pytest.param({"inbox": False, "batch": 4}, id="batch"),
        pytest.param({"transaction": False}, id="call"),
        pytest.param({"mode": "store-first"}, id="store-first"),
        pytest.param({"mode": "broker", "on_failover": "pause"}, id="broker"),
    ],
)
async def test_it_starts_and_keeps_a_delivery_behind_a_stored_message(billing, options):
    waiting = Retry(error="not yet", delay=timedelta(hours=1), blocks=True)
    with billing.begin() as connection:
        kept = Kept("billing", _message(OrderPlaced("ann", 1)), waiting)
        run(connection, billing.store.keep([kept]))
    await billing.publish(OrderPlaced("ann", 2), OrderPlaced("bob", 1))

    await billing.consume(
        consumer_of(billing, **options),
        until=lambda: billing.done(2)() and billing.count(events.Committed),
    )

    assert billing.proxy.replica_reads
    assert billing.handled == [("bob", 1)]
    assert billing.stored() == 2
    assert billing.query("select count(*) from postroom_inbox")[0][0] <= 1
    assert billing.count(events.ConsumerPaused) == 0


@pytest.mark.soak
async def test_it_continues_when_the_proxy_begins_to_split_later(billing):
    billing.proxy.is_splitting = False
    consumer = consumer_of(billing, inbox=False)
    running = asyncio.create_task(billing.consume(consumer, until=billing.done(2)))
    await billing.publish(OrderPlaced("ann", 1))
    await until(billing.done(1))

    billing.proxy.is_splitting = True
    await asyncio.sleep(_TRUST_SECONDS)
    await billing.publish(OrderPlaced("ann", 2))
    await running

    assert billing.proxy.replica_reads
    assert billing.handled == [("ann", 1), ("ann", 2)]
    assert billing.count(events.HandlerFailed) == 0


@pytest.mark.soak
async def test_the_extra_write_leaves_the_handler_without_a_snapshot(billing):
    consumer = Consumer(
        "billing", begin=billing.begin, store=billing.store, observers=[billing.events.append]
    )

    @consumer.on(OrderPlaced)
    def handle(_order, context):
        billing.query("update stock set pieces = 7")
        billing.handled.append(context.connection.scalar(sa.text("select max(pieces) from stock")))

    await billing.publish(OrderPlaced("ann", 1))
    await billing.consume(consumer, until=billing.done(1))

    assert billing.handled == [7]


async def test_doctor_does_not_take_the_replica_for_another_database(billing):
    assert not await uses_other_database(consumer_of(billing))
