"""State that a handler leaves in its database session does not reach the next message."""

from contextlib import suppress

import pytest
import sqlalchemy as sa
from psycopg import sql

from postroom import events
from postroom.connections.handlers.session_state import may_change_session
from postroom.testing.delivering import deliver
from tests.connections.mysql import on_servers, result
from tests.consumer import mysql
from tests.consumer.conftest import Invoiced, OrderPlaced
from tests.consumer.postgresql import KINDS, SERVERS, postgresql_billing
from tests.consumer.shop import on, shop_on

LASTING = [
    "set session search_path to east",
    " /* why */ SET ROLE east",
    "select 1; set @tenant = 'east'",
    "use east",
    "select set_config('app.tenant', %s, false)",
    "select set_config('app.tenant', $1, $2)",
    "select app.choose_tenant(:name)",
    "call choose_tenant('east')",
    "select pg_try_advisory_lock(1)",
    "select get_lock('a', 1)",
    "create temporary table t (n int)",
    "pragma case_sensitive_like = on",
    b"listen news",
    sql.SQL("set search_path to {}").format(sql.Identifier("east")),
    t"set search_path to {'east':i}",
]
HARMLESS = [
    "set local search_path to east",
    "set constraints all immediate",
    "select set_config('app.tenant', lower(%s), true)",
    "update orders\nset state = 'paid'",
    "insert into a values (1) on conflict (id) do update set n = 1",
    "select pg_advisory_xact_lock(1)",
    "SELECT nextval('orders')",
    "select lower(name) from orders",
    "create temp table t (n int) on commit drop",
    "SAVEPOINT a",
]


def test_which_statements_count():
    assert [each for each in LASTING if not may_change_session(each)] == []
    assert [each for each in HARMLESS if may_change_session(each)] == []


def steps(connection, statement):
    """Run the statement as the client's users do; yield what an async client must await."""
    module = type(connection).__module__
    if module.startswith("sqlalchemy"):
        answer = yield connection.execute(sa.text(statement))
        return answer.all() if _asks(statement) else None
    if module.startswith("asyncpg"):
        return (yield (connection.fetch if _asks(statement) else connection.execute)(statement))
    cursor = yield connection.cursor()
    yield cursor.execute(statement)
    rows = (yield cursor.fetchall()) if _asks(statement) else None
    yield cursor.close()
    return rows


def _asks(statement):
    return statement.startswith("select")


async def states_seen(billing, change, question):
    """Return the answer that each of twelve messages gets; the second changes its session."""
    seen = []

    def work(order, context):
        seen.append(tuple((yield from steps(context.connection, question))[0]))
        if order.number == 1:
            yield from steps(context.connection, change)

    def invoke(order, context):
        running, value = work(order, context), None
        with suppress(StopIteration):
            while True:
                value = running.send(value)

    async def invoke_async(order, context):
        running, value = work(order, context), None
        with suppress(StopIteration):
            while True:
                value = await result(running.send(value))

    billing.invoke = invoke_async if billing.kind.startswith(("async", "aio")) else invoke
    await billing.publish(*(OrderPlaced("ann", number) for number in range(12)))
    await billing.consume(billing.consumer(concurrency=1), until=billing.done(12))
    assert billing.count(events.Committed) == 12
    return seen


@pytest.mark.soak_except("async asyncpg", "psycopg", "psycopg2", "session psycopg2")
@pytest.mark.parametrize("kind", list(KINDS))
@pytest.mark.parametrize("server", SERVERS)
async def test_on_postgresql(server, kind):
    question = "select current_setting('work_mem'), to_regclass('own')::text, pg_backend_pid()"

    async with postgresql_billing(kind, server) as billing:
        change = "do $$ begin set work_mem = '77MB'; create temp table own (); end $$"
        seen = await states_seen(billing, change, question)

    assert {row[:2] for row in seen} == {seen[0][:2]}
    assert len({row[2] for row in seen}) < 6, "the other messages reuse their connections"


@pytest.mark.parametrize(
    "place", on_servers(mysql.KINDS, default=["pymysql", "connection pymysql"])
)
async def test_on_mysql(place):
    async with mysql.mysql_billing(*place) as billing:
        seen = await states_seen(billing, "set @tenant = 'east'", "select @tenant, connection_id()")

    assert {tenant for tenant, _ in seen} == {None}
    assert len({session for _, session in seen}) < 6


@pytest.mark.soak_except("sqlite3", "session")
async def test_on_sqlite(billing):
    seen = await states_seen(billing, "pragma case_sensitive_like = on", "select 'a' like 'A'")

    assert set(seen) == {(1,)}


@pytest.mark.parametrize("place", on(SERVERS[:1], "psycopg"))
async def test_a_call_keeps_its_own_state_and_the_pools_hooks_hold(place, tmp_path):
    seen = []

    async with shop_on(*place, tmp_path) as shop:

        @sa.event.listens_for(shop.engine, "connect")
        def set_up(connection, _record):
            connection.execute("set work_mem = '5MB'")
            connection.commit()

        consumer = shop.calling(print, concurrency=1)

        @consumer.on(Invoiced, transaction=False)
        def handle(_event):
            with shop.engine.connect() as connection:
                for _ in range(2):
                    seen.append(connection.scalar(sa.text("show work_mem")))
                    connection.execute(sa.text("set session work_mem = '77MB'"))
                    connection.commit()

        await deliver(consumer, Invoiced("ann", 1), Invoiced("ann", 2))

    assert seen == ["5MB", "77MB"] * 2
