"""Nothing that a handler leaves in memory reaches a retry or another message."""

import asyncio
import sqlite3
from contextlib import closing
from contextvars import ContextVar
from dataclasses import dataclass, replace

import psycopg
import pytest
import sqlalchemy as sa

from postroom import Consumer, events, message
from postroom.codecs import encode
from postroom.connections import sqlite3_transactions
from postroom.connections.at_once import Awaited
from postroom.errors import NoTransaction
from postroom.store import Query
from tests.connections.mysql import result
from tests.consumer.conftest import Invoiced, OrderPlaced
from tests.consumer.postgresql import SERVERS, postgresql_billing


@message("cart")
@dataclass
class Cart:
    lines: list[str]


@pytest.mark.parametrize("batch", [1, 2])
async def test_a_retry_after_a_deadlock_gets_the_original_event_and_headers(simple, batch):
    seen = []
    consumer = Consumer(
        "billing",
        begin=sqlite3_transactions(simple.path),
        store=simple.store,
        batch=batch,
        concurrency=1,
        observers=[simple.events.append],
    )

    @consumer.on(Cart)
    def handle(cart, context):
        seen.append((cart.lines.copy(), context.message.headers.get("shop")))
        cart.lines.clear()
        if isinstance(context.message.headers, dict):
            context.message.headers.clear()
        if len(seen) == 2:
            raise psycopg.errors.DeadlockDetected

    await simple.publish(
        *(replace(encode(Cart(["tea"])), topic="cart", headers={"shop": "7"}) for _ in range(2))
    )
    await simple.consume(consumer, until=simple.done(2))

    assert seen == [(["tea"], "7")] * (2 + batch)


@pytest.mark.parametrize("batch", [1, 3])
async def test_a_sync_handlers_context_variables_end_with_its_message(simple, batch):
    customer, seen = ContextVar("customer", default=None), []

    def set_customer(order, _context):
        seen.append(customer.get())
        customer.set(order.customer)

    simple.invoke = set_customer
    await simple.publish(*(OrderPlaced(name, 1) for name in "abcdef"))
    await simple.consume(simple.consumer(concurrency=1, batch=batch), until=simple.done(6))

    assert seen == [None] * 6


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize("kind", ["psycopg", "async psycopg"])
async def test_a_context_cannot_put_into_a_later_transaction_of_its_connection(kind, server):
    async with postgresql_billing(kind, server) as billing:
        contexts = []
        billing.invoke = lambda _order, context: contexts.append(context)
        await billing.publish(OrderPlaced("ann", 1))
        await billing.consume(billing.consumer(), until=billing.done(1))
        (context,), late = contexts, Invoiced("ann", 2)
        block = context.connection.transaction()

        async with block if "async" in kind else Awaited(block):
            with pytest.raises(NoTransaction, match="handler has returned"):
                await result(context.put(late))
            with pytest.raises(NoTransaction, match="handler has returned"):
                await result(context.outbox.put(context.connection, late))

        assert len(await billing.store.find(Query(), limit=9)) == 1


@pytest.mark.parametrize("server", SERVERS)
async def test_a_put_that_began_before_the_handler_returned_commits_with_it(server):
    async with postgresql_billing("async asyncpg", server) as billing:
        puts = []

        async def put_in_background(_order, context):
            puts.append(asyncio.ensure_future(context.put(Invoiced("ann", 2))))
            await asyncio.sleep(0)

        billing.invoke = put_in_background
        await billing.publish(OrderPlaced("ann", 1))
        await billing.consume(billing.consumer(), until=billing.done(1))

        assert [len(messages) for messages in await asyncio.gather(*puts)] == [1]
        assert len(await billing.store.find(Query(), limit=9)) == 2


@pytest.mark.parametrize("billing", ["session"], indirect=True)
async def test_a_commit_hook_may_still_put(billing):
    billing.invoke = lambda _order, context: sa.event.listen(
        context.connection, "before_commit", lambda _: context.put(Invoiced("ann", 2)), once=True
    )
    await billing.publish(OrderPlaced("ann", 1))
    await billing.consume(billing.consumer(), until=billing.done(1))

    assert len(await billing.store.find(Query(), limit=9)) == 2


async def test_an_old_context_does_not_give_out_the_connection_of_another_message(simple, caplog):
    contexts = []

    def use_old_context(_order, context):
        for old in contexts:
            with pytest.raises(NoTransaction, match="handler has returned"):
                old.connection.execute("delete from effect")
        contexts.append(context)

    simple.invoke = use_old_context
    await simple.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2))
    with closing(sqlite3.connect(simple.path, check_same_thread=False)) as connection:

        def begin():
            connection.execute("begin")
            return connection

        await simple.consume(
            replace(simple.consumer(), begin=begin),
            until=lambda: simple.done(2)() or simple.count(events.HandlerFailed),
        )

    assert simple.effects() == [("ann", 1), ("ann", 2)]
    assert contexts[0].connection is connection
    assert "used too late" in caplog.text
