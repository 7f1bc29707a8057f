"""A transaction that the server ends for being idle counts as an attempt."""

import asyncio
import time
from dataclasses import replace

import psycopg
import pytest

from postroom import RetryPolicy, events
from postroom.store.statement import Statement
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import KINDS, SERVERS, postgresql_billing, ran
from tests.support.postgresql import database

IDLE_TIMEOUT = Statement("set local idle_in_transaction_session_timeout = '50ms'", [{}])


@pytest.fixture
def impatient_url(server):
    with database(server.url) as url:
        with psycopg.connect(url) as connection:
            name = connection.info.dbname
            connection.execute(
                f"alter database {name} set idle_in_transaction_session_timeout = 1000"
            )
        yield url


async def run_until_dead(billing, invoke):
    billing.invoke = invoke
    await billing.publish(OrderPlaced("ann", 1))
    consumer = billing.consumer(mode="direct", retry=RetryPolicy(max_attempts=1))
    await billing.consume(consumer, until=lambda: billing.count(events.DeadLettered))
    (dead,) = (event for event in billing.events if isinstance(event, events.DeadLettered))
    return billing.count(events.Handling), dead.error


@pytest.mark.parametrize("server", SERVERS[:1])
async def test_the_servers_reason_counts_at_once(server):
    async with postgresql_billing("psycopg", server) as billing:

        def idle(_order, context):
            ran(billing, IDLE_TIMEOUT)(context.connection)
            pid = context.connection.info.backend_pid
            while (pid,) in billing.query("select pid from pg_stat_activity"):
                time.sleep(0.02)

        runs, error = await run_until_dead(billing, idle)

    assert (runs, "idle-in-transaction" in error) == (1, True)


@pytest.mark.soak
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("server", SERVERS[:1])
async def test_a_client_that_drops_the_reason_costs_one_more_run(server, kind, impatient_url):
    async with postgresql_billing(kind, replace(server, url=impatient_url)) as billing:
        sleep = asyncio.sleep if "async" in kind else time.sleep
        runs, error = await run_until_dead(billing, lambda *_: sleep(2))

    assert runs <= 2
    assert "idle" in error
