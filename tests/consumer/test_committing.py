"""A handler that commits a part by itself and then fails: the rest is not lost without a word."""

import asyncio
import sqlite3
import threading
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from typing import Any

import pytest
import sqlalchemy

from postroom import RetryAfter, events
from postroom.connections import aiosqlite_transactions, run, run_async, sqlite3_transactions
from postroom.connections.sqlalchemy.sessions import sync_target
from postroom.consumer import IgnoreStale, Mode, ParkGaps
from postroom.errors import NoTransaction
from postroom.inbox import Inbox
from postroom.message import Message
from postroom.store.statement import Statement
from tests.consumer.conftest import Billing, OrderPlaced, _message, numbers
from tests.consumer.postgresql import BEGUN_ANEW, KINDS, SERVERS, postgresql_billing
from tests.support.consuming import QUICK
from tests.support.hung_handlers import FAST
from tests.support.servers import Server, needed, postgresql_servers
from tests.support.waiting import until

PART = Statement(
    "insert into effect (consumer, customer, number) values ('billing', 'ann', 2)", [{}]
)
ORDER = OrderPlaced("ann", 1)
COMMIT = Statement("commit", [{}])
WRONG = Statement("select 1 from nowhere", [{}])


def committing(billing: Billing, *then: Statement) -> Any:
    """Return a handler that commits its first part and fails, once, and then does both parts."""
    tries: list[int] = []

    def invoke(order: OrderPlaced, context: Any) -> None:
        if order.customer != "ann":
            return
        tries.append(1)
        if len(tries) > 1:
            run(context.connection, PART)
            return
        for statement in (COMMIT, *then):
            run(context.connection, statement)
        raise ConnectionError("a service is away for a moment")

    async def invoke_async(order: OrderPlaced, context: Any) -> None:
        if order.customer != "ann":
            return
        tries.append(1)
        if len(tries) > 1:
            await run_async(context.connection, PART)
            return
        for statement in (COMMIT, *then):
            await run_async(context.connection, statement)
        raise ConnectionError("a service is away for a moment")

    return invoke_async if billing.kind.startswith(("async", "aio")) else invoke


async def finish(billing: Billing, order: OrderPlaced | Message = ORDER, **options: Any) -> None:
    """Handle one order with a consumer that accepts the repeat, and check that nothing is lost."""
    await billing.publish(order)

    await billing.consume(
        billing.consumer(**QUICK, errors={NoTransaction: "retry"}, **options),
        until=lambda: 2 in numbers(billing.effects(), "ann"),
    )

    assert numbers(billing.effects(), "ann") == [1, 1, 2], "what it committed happens again"
    (warned,) = [event for event in billing.events if isinstance(event, events.Warned)]
    assert "committed by itself" in warned.problem


@pytest.mark.soak_except("aiosqlite", "connection")
async def test_the_rest_is_done_on_sqlite(billing: Billing) -> None:
    billing.invoke = committing(billing, WRONG)
    await finish(billing, mode="direct")


@pytest.mark.soak_except(
    "async asyncpg", "async scoped session asyncpg", "the pool of psycopg", "session psycopg2"
)
@pytest.mark.parametrize("kind", [kind for kind in KINDS | BEGUN_ANEW if kind != "psycopg2"])
@pytest.mark.parametrize("server", SERVERS)
async def test_the_rest_is_done_on_postgresql(server: Server, kind: str) -> None:
    """This holds even if the next transaction is aborted, and accepts no query."""
    async with postgresql_billing(kind, server) as billing:
        billing.invoke = committing(billing, WRONG)
        await finish(billing, mode="direct")


@pytest.mark.parametrize(("mode", "batch"), [("store-first", 1), ("broker", 1), ("broker", 10)])
async def test_a_retry_finishes_a_handler_that_committed_and_then_failed(
    simple: Billing, mode: Mode, batch: int
) -> None:
    simple.invoke = committing(simple)
    if batch > 1:
        await simple.publish(OrderPlaced("bob", 1))
    await finish(simple, mode=mode, batch=batch)


@pytest.mark.parametrize(
    ("mode", "batch", "error"),
    [
        ("direct", 1, sqlite3.OperationalError("database is locked")),
        ("direct", 10, RetryAfter(0.01, count_attempt=False)),
        ("store-first", 1, RetryAfter(0.01)),
        ("broker", 1, ValueError("declined")),
    ],
)
async def test_by_default_it_is_dead_after_one_attempt(simple, mode, batch, error):
    def invoke(order, context):
        if order.customer == "ann":
            run(context.connection, COMMIT)
            raise error

    simple.invoke = invoke
    await simple.publish(OrderPlaced("bob", 1), ORDER)
    consumer = simple.consumer(**QUICK, mode=mode, batch=batch)

    await simple.consume(
        consumer, until=lambda: simple.count(events.DeadLettered) and len(simple.effects()) > 1
    )

    assert sorted(simple.effects()) == [("ann", 1), ("bob", 1)]
    (dead,) = [event for event in simple.events if isinstance(event, events.DeadLettered)]
    assert "It is not retried" in dead.error


@pytest.mark.parametrize("rule", [IgnoreStale(), ParkGaps()])
async def test_its_own_version_is_not_too_late(
    simple: Billing, rule: IgnoreStale | ParkGaps
) -> None:
    """It was committed together with the first part."""
    simple.invoke = committing(simple)
    order = replace(_message(OrderPlaced("ann", 1)), version=1)
    await finish(simple, order, mode="direct", versions=rule)


async def test_who_commits_and_returns_is_told(simple: Billing) -> None:
    """Everything was committed together with the sight of the message, so it is done."""
    simple.invoke = lambda _order, context: run(context.connection, COMMIT)
    await simple.publish(OrderPlaced("ann", 1))

    await simple.consume(simple.consumer(mode="direct", **QUICK), until=simple.done(1))

    assert simple.effects() == [("ann", 1)]
    assert simple.count(events.Warned) == 1


async def test_the_mark_of_a_copy_is_not_taken_back(simple: Billing) -> None:
    """The handler gave up its transaction, and another process was quicker than its error."""
    inbox = Inbox(simple.store, "billing")
    begin = sqlite3_transactions(simple.path)

    def overtaken(order: OrderPlaced, context: Any) -> None:
        context.connection.execute("rollback")
        with closing(sqlite3.connect(simple.path)) as other, other:
            other.execute("begin")
            assert inbox.first(other, ids[order.customer])
        raise ConnectionError("a service is away for a moment")

    simple.invoke = overtaken
    ids: dict[str, str] = {}
    (message,) = await simple.publish(OrderPlaced("ann", 1))
    ids["ann"] = message.id

    await simple.consume(simple.consumer(mode="direct", **QUICK), until=simple.done(1))
    begin.close()

    assert simple.count(events.Duplicate) == 1
    assert simple.effects() == []


async def test_an_effect_that_commits_and_fails_comes_again(simple: Billing) -> None:
    """`Inbox.apply` and its counterpart."""
    inbox, begin = Inbox(simple.store, "billing"), sqlite3_transactions(simple.path)

    def effect(connection: sqlite3.Connection) -> None:
        run(connection, PART)
        if len(simple.effects()) == 0:
            connection.commit()
            raise ConnectionError

    async def effect_async(connection: Any) -> None:
        await run_async(connection, PART)
        if len(simple.effects()) == 2:
            await connection.commit()
            raise ConnectionError

    with pytest.raises(ConnectionError):
        inbox.apply(begin, "1", effect)
    assert [inbox.apply(begin, "1", effect) for _ in range(2)] == [True, False]
    begin_async = aiosqlite_transactions(simple.path)
    with pytest.raises(ConnectionError):
        await inbox.apply_async(begin_async, "2", effect_async)
    assert await inbox.apply_async(begin_async, "2", effect_async)
    begin.close()

    assert len(simple.effects()) == 4


DEFERRED = (
    "create table node "
    "(id int primary key, parent int references node deferrable initially deferred)"
)
ORPHAN = Statement("insert into node values (1, 2)", [{}])
EVERY_VERSION = needed(postgresql_servers(), "PostgreSQL", all_versions=True)


def commit_directly(connection):
    """Bypass the method that the consumer has replaced."""
    type(connection).commit(connection)


def spoiling_the_rest(last):
    """Return a handler that commits and returns, once with a rest that cannot be committed."""
    tries = []

    def invoke(order, context):
        if order.customer != "ann":
            return
        tries.append(1)
        if len(tries) == 1:
            commit_directly(context.connection)
            if isinstance(context.connection, sqlite3.Connection):
                context.connection.execute("begin")
        run(context.connection, PART)
        if len(tries) == 1:
            with suppress(Exception):
                run(context.connection, last)

    return invoke


@pytest.mark.soak_except("the pool of psycopg-deferred constraint")
@pytest.mark.parametrize("last", [ORPHAN, WRONG], ids=["deferred constraint", "swallowed error"])
@pytest.mark.parametrize("kind", ["the pool of psycopg"])
@pytest.mark.parametrize("server", EVERY_VERSION)
async def test_a_failed_final_commit_is_retried_on_postgresql(server, kind, last):
    async with postgresql_billing(kind, server) as billing:
        billing.query(DEFERRED)
        billing.invoke = spoiling_the_rest(last)
        await finish(billing, mode="direct")


class WithForeignKeys(sqlite3.Connection):
    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.execute("pragma foreign_keys = on")


@pytest.mark.parametrize(("mode", "batch"), [("direct", 1), ("store-first", 1), ("broker", 10)])
async def test_a_failed_final_commit_is_retried_on_sqlite(simple, mode, batch):
    simple.query(DEFERRED)
    simple._transactions = lambda: (
        sqlite3_transactions(simple.path, factory=WithForeignKeys),
        False,
    )
    simple.invoke = spoiling_the_rest(ORPHAN)
    await simple.publish(OrderPlaced("bob", 1))
    await finish(simple, mode=mode, batch=batch)


@pytest.mark.parametrize("server", EVERY_VERSION)
async def test_an_error_after_a_good_commit_does_not_repeat_the_effect(server):
    async with postgresql_billing("psycopg2", server) as billing:
        inbox = Inbox(billing.store, "billing")

        @contextmanager
        def begin():
            with billing.begin() as connection:
                yield connection
            raise ConnectionError("the commit was not confirmed")

        with pytest.raises(ConnectionError):
            inbox.apply(begin, "1", lambda connection: run(connection, PART))

        assert not inbox.apply(billing.begin, "1", lambda connection: run(connection, PART))
        assert billing.effects() == [("ann", 2)]


async def cancelled_after_commit(billing, *, graceful=False, **options):
    """Cancel a handler that has committed its first part; another run must do the rest."""
    once, release = committing(billing), threading.Event()

    def invoke(*args):
        try:
            once(*args)
        except ConnectionError:
            release.wait(60)

    async def invoke_async(*args):
        try:
            await once(*args)
        except ConnectionError:
            await asyncio.Event().wait()

    billing.invoke = invoke_async if billing.kind.startswith("async") else invoke
    await billing.publish(ORDER)
    stop = asyncio.Event()
    task = asyncio.create_task(billing.consumer(**FAST, **options).run(billing.broker, stop))
    await until(billing.effects)
    if graceful:
        stop.set()
    task.cancel()
    await asyncio.wait((task,))
    release.set()

    assert billing.query("select * from postroom_inbox") == []
    await billing.consume(
        billing.consumer(**FAST, **options), until=lambda: len(billing.effects()) == 3
    )
    assert numbers(billing.effects(), "ann") == [1, 1, 2]


@pytest.mark.soak_except(
    "async asyncpg-broker-False", "async asyncpg-direct-True", "psycopg-direct-False"
)
@pytest.mark.soak_cases("store-first")
@pytest.mark.parametrize("graceful", [False, True])
@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
@pytest.mark.parametrize("kind", ["psycopg", "async asyncpg"])
@pytest.mark.parametrize("server", SERVERS)
async def test_a_cancelled_handler_runs_again_on_postgresql(server, kind, mode, graceful):
    async with postgresql_billing(kind, server) as billing:
        await cancelled_after_commit(billing, graceful=graceful, mode=mode)


@pytest.mark.parametrize("server", SERVERS)
async def test_a_handler_that_is_cancelled_before_the_reply_to_its_commit_runs_again(server):
    async def invoke(_order, context):
        await context.connection.execute("commit; select pg_sleep(60)")

    async with postgresql_billing("async asyncpg", server) as billing:
        billing.invoke = invoke
        await billing.publish(ORDER)
        consumer = billing.consumer(**FAST, mode="direct")
        task = asyncio.create_task(consumer.run(billing.broker, asyncio.Event()))
        await until(billing.effects)

        task.cancel()
        await asyncio.wait((task,))

        assert billing.query("select * from postroom_inbox") == []


async def test_a_cancelled_handler_runs_again_on_sqlite(simple):
    await cancelled_after_commit(simple, mode="direct")


@pytest.mark.soak_except("session psycopg2-direct-1", "async session psycopg-broker-1")
@pytest.mark.parametrize(("mode", "batch"), [("direct", 1), ("store-first", 5), ("broker", 1)])
@pytest.mark.parametrize("kind", [kind for kind in KINDS if "session" in kind])
@pytest.mark.parametrize("server", SERVERS)
async def test_an_error_that_a_commit_listener_swallows_fails_the_attempt(
    server, kind, mode, batch
):
    def audit(session):
        with suppress(sqlalchemy.exc.DBAPIError):
            session.execute(sqlalchemy.text(WRONG.sql))

    def invoke(_order, context):
        listener = audit if context.attempt == 1 else lambda _session: None
        sqlalchemy.event.listen(sync_target(context.connection), "before_commit", listener)

    async def invoke_async(order, context):
        invoke(order, context)

    async with postgresql_billing(kind, server) as billing:
        billing.invoke = invoke_async if "async" in kind else invoke
        await billing.publish(ORDER)
        consumer = billing.consumer(**QUICK, mode=mode, batch=batch)

        await billing.consume(consumer, until=lambda: billing.count(events.Committed))

        assert billing.effects() == [("ann", 1)]
        assert billing.count(events.HandlerFailed) == 1
