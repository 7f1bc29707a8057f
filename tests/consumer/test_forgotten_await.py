"""A write that a handler does not await is committed, or the attempt fails."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Mapped, mapped_column, registry
from sqlalchemy.util import await_only

from postroom import Backoff, Consumer, Postroom, RetryPolicy, events
from postroom.connections import aiosqlite_transactions, sqlite3_transactions
from postroom.errors import InvalidMessage
from tests.consumer.conftest import Invoiced, OrderPlaced
from tests.support.consuming import errors, invoices

INVOICE = Invoiced("ann", 1)
WRITES = {
    "context": lambda _app, context: context.put(INVOICE),
    "outbox": lambda _app, context: context.outbox.put(context.connection, INVOICE),
    "bound": lambda app, context: app.outbox.bind(context.connection).put(INVOICE),
    "app": lambda app, context: app.put(context.connection, INVOICE),
    "cancel": lambda app, context: app.cancel(context.connection, "id"),
    "move": lambda app, context: app.move(context.connection, "id", deliver_at=datetime.now(UTC)),
}


@pytest.fixture
def app(simple):
    return Postroom(store=simple.store, broker=simple.broker)


def consumer_of(billing, transactions=aiosqlite_transactions, **options):
    begin = transactions(billing.path)
    observers = [billing.events.append]
    return Consumer("billing", begin=begin, store=billing.store, observers=observers, **options)


async def first_error(billing, consumer):
    await billing.publish(OrderPlaced("ann", 1))
    await billing.consume(
        consumer, until=lambda: errors(billing) or billing.count(events.Committed)
    )
    return next(iter(errors(billing)), "")


@pytest.mark.parametrize("write", WRITES)
async def test_the_attempt_fails_and_names_the_call_site(simple, app, write):
    consumer = consumer_of(simple)

    @consumer.on(OrderPlaced)
    async def handle(_order, context):
        await context.put(INVOICE)
        WRITES[write](app, context)

    line = WRITES[write].__code__.co_firstlineno
    assert f"{__file__}:{line} was never awaited" in await first_error(simple, consumer)
    assert await invoices(simple) == []


@pytest.mark.parametrize("place", ["batch", "middleware", "thread"])
async def test_it_is_noticed_anywhere_in_the_attempt(simple, place):
    consumer = consumer_of(simple, batch=2)

    @consumer.middleware
    def audit(context):
        yield
        if place == "middleware":
            context.each[0].put(INVOICE)

    @consumer.on_batch(OrderPlaced)
    async def handle(_orders, context):
        if place == "batch":
            context.each[0].put(INVOICE)
        elif place == "thread":
            await asyncio.get_running_loop().run_in_executor(None, context.each[0].put, INVOICE)

    assert "never awaited" in await first_error(simple, consumer)


@pytest.mark.parametrize("transaction", [True, False])
async def test_a_sync_handler_that_uses_the_async_outbox_fails(simple, app, transaction):
    consumer = consumer_of(simple, sqlite3_transactions)

    @consumer.on(OrderPlaced, transaction=transaction)
    def handle(_order, context):
        app.outbox.put(getattr(context, "connection", None), INVOICE)

    assert "never awaited" in await first_error(simple, consumer)


@pytest.mark.parametrize(("write", "transaction"), [("app", True), ("context", False)])
async def test_a_put_that_was_given_to_a_task_is_written(simple, app, write, transaction):
    consumer, tasks = consumer_of(simple), []

    @consumer.on(OrderPlaced, transaction=transaction)
    async def handle(_order, context):
        tasks.append(asyncio.create_task(WRITES[write](app, context)))

    assert await first_error(simple, consumer) == ""
    assert len(await invoices(simple)) == 1


@pytest.mark.parametrize("ending", ["before", "after", "caught"])
async def test_an_error_in_a_task_fails_the_attempt_unless_it_is_caught(simple, ending):
    consumer = consumer_of(simple)

    @consumer.on(OrderPlaced)
    async def handle(_order, context):
        task = asyncio.create_task(context.put(object()))
        if ending == "before":
            await asyncio.wait([task])
        elif ending == "after":
            task.add_done_callback(asyncio.Task.exception)
        else:
            with suppress(InvalidMessage):
                await task

    error = await first_error(simple, consumer)
    assert ("has no message type" in error) == (ending != "caught")


@registry().mapped
class Effect:
    __tablename__ = "effect"
    consumer: Mapped[str] = mapped_column(primary_key=True)
    customer: Mapped[str]
    number: Mapped[int]


def put_in_listener(billing, moment, write):
    def listen(_order, context):
        session = context.connection.sync_session
        sa.event.listen(session, moment, lambda *_: write(context), once=True)
        session.add(Effect(consumer="hook", customer="ann", number=1))

    billing.invoke = listen
    return billing.consumer(retry=RetryPolicy(backoff=Backoff(initial="1m")))


@pytest.mark.parametrize("billing", ["async session"], indirect=True)
@pytest.mark.parametrize("moment", ["before_commit", "before_flush"])
@pytest.mark.parametrize("write", ["context", "bound", "task"])
async def test_a_listener_that_does_not_await_fails_the_attempt(billing, moment, write):
    app = Postroom(store=billing.store, broker=billing.broker)
    tasks = []

    def put(context):
        if write == "task":
            tasks.append(asyncio.create_task(context.put(object())))
        else:
            WRITES[write](app, context)

    error = await first_error(billing, put_in_listener(billing, moment, put))
    await asyncio.gather(*tasks, return_exceptions=True)

    assert __file__ in error
    assert "not awaited before the commit" in error
    assert billing.effects() == []
    assert await invoices(billing) == []


@pytest.mark.parametrize("billing", ["async session"], indirect=True)
@pytest.mark.parametrize("write", ["await_only", "app"])
async def test_a_listener_can_put(billing, write):
    app = Postroom(store=billing.store, broker=billing.broker)

    def put(context):
        if write == "app":
            app.put(context.connection, INVOICE)
        else:
            await_only(app.outbox.put(context.connection, INVOICE))

    assert await first_error(billing, put_in_listener(billing, "before_commit", put)) == ""
    assert len(await invoices(billing)) == 2


@pytest.mark.parametrize("billing", ["async connection"], indirect=True)
async def test_a_begin_that_does_not_await_fails_the_attempt(billing):
    consumer = billing.consumer()
    contexts = {}
    billing.invoke = lambda _order, context: contexts.update({context.connection: context})

    @asynccontextmanager
    async def begin():
        async with consumer.begin() as connection:
            yield connection
            if connection in contexts:
                contexts[connection].put(INVOICE)

    assert "not awaited" in await first_error(billing, replace(consumer, begin=begin))
    assert billing.effects() == []
