"""Copies at once, under every isolation level of PostgreSQL: one effect, whoever rolls back."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from itertools import count
from typing import Any

import asyncpg
import pytest

from postroom import Inbox, events
from postroom.connections import run, run_async
from postroom.connections.failures.outages import conflict
from postroom.errors import NoTransaction
from postroom.store.statement import Statement
from tests.consumer.conftest import OrderPlaced, _message
from tests.consumer.postgresql import SERVERS, PostgresqlBilling, postgresql_billing, ran
from tests.support.servers import Server

LEVELS = ["read committed", "repeatable read", "serializable"]
KINDS = ["async asyncpg", "psycopg", "session psycopg2", "async connection asyncpg"]
EFFECT = Statement("insert into effect (consumer) values ('billing')", [{}])
WAITING = """
select count(distinct waiting.pid) from pg_locks as waiting join pg_locks as held using (pid)
where not waiting.granted and held.relation = 'postroom_inbox'::regclass
"""


class Failed(Exception):
    """The first of the copies has failed."""


def at(level: str, billing: PostgresqlBilling) -> Callable[[], Any]:
    """Return what begins transactions of that level, which have looked around already."""
    begin = billing.begin
    opening = (
        Statement(f"set transaction isolation level {level}", [{}]),
        Statement("select 1 from effect", [{}]),
    )

    @contextmanager
    def plain() -> Iterator[Any]:
        with begin() as connection:
            for statement in opening:
                run(connection, statement)
            yield connection

    @asynccontextmanager
    async def awaited() -> AsyncIterator[Any]:
        async with begin() as connection:
            for statement in opening:
                await run_async(connection, statement)
            yield connection

    return awaited if "async" in billing.kind else plain


async def until_two_wait(billing: PostgresqlBilling) -> None:
    """Return once two transactions wait for the one that wrote the inbox row."""
    async with asyncio.timeout(10):
        while await asyncio.to_thread(billing.query, WAITING) != [(2,)]:
            await asyncio.sleep(0.02)


@pytest.mark.soak_except("serializable")
@pytest.mark.soak_cases("async connection asyncpg")
@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("server", SERVERS[:1])
async def test_three_copies_at_once_whose_first_rolls_back(
    server: Server, kind: str, level: str
) -> None:
    async with postgresql_billing(kind, server) as billing:
        calls = count(1)
        raced = []

        async def fail_first_async() -> None:
            if next(calls) == 1:
                await until_two_wait(billing)
                raced.append(True)
                raise Failed

        def fail_first(_order: OrderPlaced, _context: Any) -> Awaitable[None] | None:
            if "async" in kind:
                return fail_first_async()
            asyncio.run(fail_first_async())
            return None

        billing.invoke = fail_first
        billing.begin = at(level, billing)
        # A consumer runs duplicates one at a time unless their keys differ.
        original = _message(OrderPlaced("ann", 1))
        await billing.publish(*(replace(original, key=key) for key in "abc"))

        await billing.consume(billing.consumer(concurrency=3), until=billing.done(3))

        assert raced
        assert billing.effects() == [("ann", 1)]
        assert billing.count(events.Duplicate) == 2
        assert billing.count(events.HandlerFailed) == 1


@pytest.mark.parametrize("kind", ["async asyncpg", "psycopg"])
@pytest.mark.parametrize("server", SERVERS[:1])
async def test_apply_runs_the_whole_transaction_again(server: Server, kind: str) -> None:
    """Under SERIALIZABLE a copy that was quicker is a conflict first, and then a duplicate."""
    async with postgresql_billing(kind, server) as billing:
        inbox = Inbox(billing.store, "billing")
        begin = at("serializable", billing)
        write = ran(billing, EFFECT)

        async def apply() -> bool:
            if "async" in kind:
                return await inbox.apply_async(begin, "m", write)
            return await asyncio.to_thread(inbox.apply, begin, "m", write)

        firsts = await asyncio.gather(*(apply() for _ in range(4)))

        assert sorted(firsts) == [False, False, False, True]
        assert len(billing.effects()) == 1


@pytest.mark.parametrize("server", SERVERS[:1])
async def test_in_a_transaction_of_the_caller_a_quicker_copy_is_a_conflict(server: Server) -> None:
    """What `once` cannot cure, because the snapshot is the caller's."""
    async with postgresql_billing("async asyncpg", server) as billing:
        inbox = Inbox(billing.store, "billing")
        async with at("repeatable read", billing)() as connection:
            quicker = await inbox.apply_async(billing.begin, "m", ran(billing, EFFECT))
            with pytest.raises(asyncpg.SerializationError) as caught:
                await inbox.once_async(connection, "m").__aenter__()

        assert quicker
        assert conflict(caught.value)


@pytest.mark.parametrize("server", SERVERS[:1])
async def test_apply_tells_of_an_effect_that_would_be_lost(server: Server) -> None:
    async with postgresql_billing("async asyncpg", server) as billing:
        inbox = Inbox(billing.store, "billing")

        with pytest.raises(NoTransaction, match="leave that to the consumer"):
            await inbox.apply_async(billing.begin, "m", ran(billing, Statement("rollback", [{}])))
