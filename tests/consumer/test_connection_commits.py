"""A handler calls `commit()` or `rollback()` on a connection that is not a session."""

import pytest

from postroom import RetryPolicy, events
from postroom.connections import run, run_async
from postroom.store.statement import Statement
from tests.connections.mysql import on_servers, result
from tests.consumer import mysql
from tests.consumer.conftest import OrderPlaced, numbers
from tests.consumer.postgresql import SERVERS, postgresql_billing


def effect(number):
    columns = "insert into effect (consumer, customer, number)"
    return Statement(f"{columns} values ('billing', 'ann', {number})", [{}])


async def check_one_effect(billing):
    """The first attempt fails after its commits, and the second starts with a rollback."""

    def steps(context):
        connection = context.connection
        write = run_async if is_async else run
        if context.attempt == 2:
            yield connection.rollback()
            yield write(connection, effect(1))
        yield write(connection, effect(2))
        yield connection.commit()
        yield write(connection, effect(-1))
        yield connection.rollback()
        yield write(connection, effect(3))
        yield connection.commit()
        assert billing.effects() == []
        if context.attempt == 1:
            raise ValueError("declined")

    async def invoke_async(_order, context):
        for step in steps(context):
            await result(step)

    is_async = billing.kind.startswith(("async", "aio"))
    billing.invoke = invoke_async if is_async else lambda _order, context: list(steps(context))
    await billing.publish(OrderPlaced("ann", 1))

    await billing.consume(
        billing.consumer(mode="direct"),
        until=lambda: billing.count(events.Committed) + billing.count(events.DeadLettered),
    )

    assert numbers(billing.effects(), "ann") == [1, 2, 3]
    assert (billing.count(events.HandlerFailed), billing.count(events.Warned)) == (1, 0)


@pytest.mark.soak_except("sqlite3", "aiosqlite", "connection")
async def test_on_sqlite(billing):
    await check_one_effect(billing)


@pytest.mark.soak_except("psycopg", "async connection asyncpg")
@pytest.mark.parametrize(
    "kind", ["psycopg", "async psycopg", "the pool of psycopg", "async connection asyncpg"]
)
@pytest.mark.parametrize("server", SERVERS)
async def test_on_postgresql(server, kind):
    async with postgresql_billing(kind, server) as billing:
        await check_one_effect(billing)


@pytest.mark.parametrize("place", on_servers(mysql.KINDS, default=["pymysql"]))
async def test_on_mysql(place):
    async with mysql.mysql_billing(*place) as billing:
        await check_one_effect(billing)


async def test_a_rollback_without_a_savepoint_repeats_the_run(simple):
    def invoke(_order, context):
        context.connection.rollback()
        with context.connection:
            run(context.connection, effect(2))
        assert simple.effects() == []

    simple.invoke = invoke
    await simple.publish(OrderPlaced("ann", 1))

    await simple.consume(simple.consumer(mode="direct"), until=simple.done(1))

    assert (simple.effects(), simple.count(events.HandlerFailed)) == ([("ann", 2)], 0)


@pytest.mark.parametrize("server", SERVERS)
async def test_postgresql_refuses_the_commit_of_psycopg2(server):
    async with postgresql_billing("psycopg2", server) as billing:
        billing.invoke = lambda _order, context: context.connection.commit()
        await billing.publish(OrderPlaced("ann", 1))
        consumer = billing.consumer(mode="direct", retry=RetryPolicy(max_attempts=1))

        await billing.consume(consumer, until=billing.done(1))

        (dead,) = [event for event in billing.events if isinstance(event, events.DeadLettered)]
        assert "leave the commit to the consumer" in dead.error
        assert billing.effects() == billing.query("select * from postroom_inbox") == []
