"""Each message gets a clean connection from an asyncpg pool."""

import asyncio
import gc
import weakref
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit

import asyncpg
import pytest

from postroom import Consumer, Message
from postroom.connections import asyncpg_transactions
from postroom.connections.asyncpg import Pools
from postroom.consumer.attempts.admission import Admission
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.result import Result
from tests.connections.turns import counting
from tests.consumer.postgresql import CHANGE_SESSION, SESSION_STATE
from tests.stores.pgbouncer import pooled
from tests.support.postgresql import sandbox
from tests.support.servers import needed, postgresql_servers


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL", all_versions=True))
def place(request):
    with sandbox(request.param.url) as place:
        yield place


@asynccontextmanager
async def handling(place, handler, url=None, **pool_options):
    """Yield a function that attempts a new message, and its pool of one connection."""
    async with asyncpg.create_pool(
        url or place.url, min_size=1, max_size=1, **pool_options
    ) as pool:
        consumer = Consumer("billing", begin=asyncpg_transactions(pool), store=place.store)

        @consumer.on("order")
        async def handle(_message, context):
            await handler(context.connection)

        attempts = SharedParts(consumer, "", stepping=True).attempts

        def attempt():
            message = Message(type="order", payload=b"{}")
            return attempts.run(
                Attempt(message, consumer.handlers.find(message), 1, Admission(lambda: True))
            )

        yield attempt, pool


async def select(connection):
    await connection.execute("select 1")


async def test_a_message_takes_five_round_trips(place):
    server = urlsplit(place.url)
    with counting(server.hostname, server.port) as trips:
        url = place.url.replace(f":{server.port}/", f":{trips.port}/")
        async with handling(place, select, url) as (attempt, _):
            await attempt()
            before = trips.count

            assert await attempt() is Result.DONE
            assert trips.count - before == 5


async def test_no_session_state_reaches_the_next_user(place):
    states = []

    async def change_session(connection):
        states.append(await connection.fetchrow(SESSION_STATE))
        await connection.execute(CHANGE_SESSION)

    async with handling(place, change_session) as (attempt, pool):
        clean = await pool.fetchrow(SESSION_STATE)
        assert [await attempt(), await attempt()] == [Result.DONE] * 2

        assert pool.get_idle_size() == 1
        activity = place.query("select state from pg_stat_activity where pid = %s", clean[0])
        assert activity == [("idle",)]
        for _ in range(2):  # the pool still resets for its other users
            async with pool.acquire() as connection:
                await change_session(connection)
    assert states == [clean] * 4


async def test_a_connection_and_its_statements_end_with_the_message(place):
    kept = []

    async def keep(connection):
        kept.extend([connection, await connection.prepare("select 1")])

    async with handling(place, keep) as (attempt, _):
        await attempt()
        connection, statement = kept

        with pytest.raises(asyncpg.InterfaceError, match="released"):
            await select(connection)
        with pytest.raises(asyncpg.InterfaceError, match="released"):
            await statement.fetch()


@pytest.mark.parametrize("hook", ["setup", "reset"])
async def test_the_hooks_of_the_pool_run_for_each_message(place, hook):
    calls = []

    async def record(connection):
        calls.append(connection)

    async with handling(place, select, **{hook: record}) as (attempt, _):
        await attempt()
        calls.clear()
        await attempt()
        await attempt()

    assert len(calls) == 2


async def test_an_expired_connection_is_replaced(place):
    backends = set()

    async def expire(connection):
        backends.add(connection.get_server_pid())
        await pool.expire_connections()

    async with handling(place, expire) as (attempt, pool):
        assert [await attempt(), await attempt()] == [Result.DONE] * 2

    assert len(backends) == 2


async def test_a_failed_transaction_does_not_pass_for_committed(place):
    async def fail_in_a_savepoint(connection):
        # In a savepoint, the failure does not revert the setting that marks the transaction.
        with suppress(asyncpg.DivisionByZeroError):
            await connection.execute("savepoint open; select 1 / 0")

    async with handling(place, fail_in_a_savepoint) as (attempt, pool):
        assert not isinstance(await attempt(), Result)

        assert await pool.fetchval("select 1") == 1
    assert place.query("select 1 from postroom_inbox") == []


@pytest.mark.soak
async def test_a_rollback_is_noticed_behind_a_pooler(place):
    statements = ["select 1", "rollback; begin", "rollback and chain", "select 1"]
    remaining = iter(statements)

    async def run_next(connection):
        await connection.execute(next(remaining))

    with pooled(place.url) as url:
        async with handling(place, run_next, url, statement_cache_size=0) as (attempt, pool):
            succeeded = [await attempt() is Result.DONE for _ in statements]

            assert await pool.fetchval("show default_transaction_read_only") == "off"
    assert succeeded == [True, False, False, True]
    assert len(place.query("select 1 from postroom_inbox")) == 2


def test_the_pool_of_an_event_loop_that_has_ended_is_dropped():
    class Pool:
        acquire = None

        def __init__(self):
            self.loop = asyncio.get_running_loop()

    pools = Pools(Pool)

    first = weakref.ref(asyncio.run(pools.opened()))
    asyncio.run(pools.opened())
    gc.collect()

    assert first() is None
