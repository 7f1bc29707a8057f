"""One message, one effect, on PostgreSQL: through every client, and through every conflict."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest

from postroom import events
from postroom.consumer import ParkGaps
from postroom.errors import UnknownType
from postroom.message import Message
from postroom.store import Query
from postroom.store.statement import Statement
from tests.consumer.conftest import OrderPlaced, _message, numbers
from tests.consumer.postgresql import (
    BEGUN_ANEW,
    KINDS,
    SERVERS,
    PostgresqlBilling,
    postgresql_billing,
    ran,
)
from tests.support.servers import Server


def _parameters() -> list[Any]:
    """Return every kind of client on the server."""
    return [
        pytest.param((kind, server.values[0]), id=f"{kind}-{server.id}", marks=server.marks)
        for server in SERVERS
        for kind in KINDS
    ]


@pytest.fixture(params=_parameters())
async def billing(request: pytest.FixtureRequest) -> AsyncIterator[PostgresqlBilling]:
    async with postgresql_billing(*request.param) as billing:
        yield billing


@pytest.fixture(params=SERVERS)
async def simple(request: pytest.FixtureRequest) -> AsyncIterator[PostgresqlBilling]:
    """Return a consumer on asyncpg, for what does not depend on the client."""
    async with postgresql_billing("async asyncpg", request.param) as billing:
        yield billing


@pytest.mark.soak_except("async psycopg", "connection psycopg", "scoped session psycopg")
async def test_effect_inbox_row_and_what_it_puts_are_committed_together(
    billing: PostgresqlBilling,
) -> None:
    (cause,) = await billing.publish(OrderPlaced("ann", 1))

    await billing.consume(billing.consumer(), until=billing.done(1))

    assert billing.effects() == [("ann", 1)]
    assert billing.query("select consumer, message_id from postroom_inbox") == [
        ("billing", cause.id)
    ]
    ((kind, headers),) = billing.query("select type, headers from postroom_outbox")
    assert kind == "shop.invoiced"
    assert f'"causation-id":"{cause.id}"' in headers.replace(" ", "")


@pytest.mark.soak_except("async psycopg", "connection psycopg", "scoped session psycopg")
async def test_a_failing_handler_leaves_nothing_and_runs_again(
    billing: PostgresqlBilling,
) -> None:
    def fail_twice(_order: OrderPlaced, context: Any) -> None:
        if context.attempt < 3:
            raise ValueError("not yet")

    billing.invoke = fail_twice
    await billing.publish(OrderPlaced("ann", 1))

    await billing.consume(billing.consumer(), until=billing.done(1))

    assert billing.effects() == [("ann", 1)]
    assert billing.count(events.HandlerFailed) == 2
    assert len(billing.query("select 1 from postroom_outbox")) == 1


async def test_concurrent_duplicates_take_effect_once(billing: PostgresqlBilling) -> None:
    """They have no key, so they are handled concurrently."""
    order = replace(_message(OrderPlaced("ann", 1)), key=None)
    await billing.publish(*[order] * 6)

    await billing.consume(billing.consumer(concurrency=4), until=billing.done(6))

    assert billing.effects() == [("ann", 1)]
    assert billing.count(events.Duplicate) == 5


async def test_a_handler_may_choose_the_schema_of_a_tenant(simple: PostgresqlBilling) -> None:
    """What the consumer writes after it names the schema of the store."""
    simple.invoke = lambda _order, context: context.connection.execute(
        "set local search_path to pg_catalog"
    )
    order = _message(OrderPlaced("ann", 1))
    await simple.publish(replace(order, version=1), replace(order, id="next", version=2))

    await simple.consume(simple.consumer(mode="direct", versions=ParkGaps()), until=simple.done(2))

    assert simple.effects() == [("ann", 1)] * 2


@pytest.mark.parametrize("kind", BEGUN_ANEW)
@pytest.mark.parametrize("server", SERVERS)
async def test_a_handler_that_rolls_back_and_goes_on_has_failed(server: Server, kind: str) -> None:
    """Its effect would be committed without the inbox row, and once more with every copy."""
    async with postgresql_billing(kind, server) as billing:
        take = ran(billing, Statement("update stock set pieces = pieces - 1", [{}]))

        def invoke(_order: OrderPlaced, context: Any) -> None:
            if context.attempt == 1:
                type(context.connection).rollback(context.connection)  # a real one
            take(context.connection)

        billing.invoke = invoke
        await billing.publish(OrderPlaced("ann", 1))

        await billing.consume(billing.consumer(), until=billing.done(1))

        (failed,) = [one for one in billing.events if isinstance(one, events.HandlerFailed)]
        assert "leave that to the consumer" in failed.error
        assert billing.effects() == [("ann", 1)]
        assert billing.query("select distinct pieces from stock") == [(99,)]


@pytest.mark.soak_except(
    "async asyncpg", "async scoped session asyncpg", "psycopg", "session psycopg2"
)
async def test_a_deadlock_costs_no_attempt(billing: PostgresqlBilling) -> None:
    """Two handlers take two rows in opposite orders, and meet in between."""
    barrier, both = threading.Barrier(2), asyncio.Event()
    arrived: list[str] = []
    holding: set[str] = set()

    def take(article: str) -> Statement:
        return Statement(
            "update stock set pieces = pieces - 1 where article = :article", [{"article": article}]
        )

    quick = Statement("set local deadlock_timeout = '10ms'", [{}])
    articles = {"ann": "ab", "bob": "ba"}

    def invoke(order: OrderPlaced, context: Any) -> Any:
        first, second = (ran(billing, quick, take(one)) for one in articles[order.customer])
        meets = order.customer not in arrived
        arrived.append(order.customer)

        async def awaited() -> None:
            await first(context.connection)
            if meets:
                holding.add(order.customer)
                if len(holding) == 2:
                    both.set()
                await both.wait()
            await second(context.connection)

        if "async" in billing.kind:
            return awaited()
        first(context.connection)
        if meets:
            barrier.wait(10)
        return second(context.connection)

    billing.invoke = invoke
    await billing.publish(OrderPlaced("ann", 1), OrderPlaced("bob", 1))

    await billing.consume(billing.consumer(), until=billing.done(2))

    assert sorted(billing.effects()) == [("ann", 1), ("bob", 1)]
    assert billing.query("select pieces from stock") == [(98,), (98,)]
    # The repeat may take its first row before the other handler wakes, and deadlock once more.
    assert len(arrived) >= 3, "one of the two ran again"
    assert billing.count(events.HandlerFailed) == 0
    assert billing.count(events.ConsumerPaused) == 0


@pytest.mark.soak_except("async connection asyncpg", "async session psycopg", "psycopg2")
async def test_backends_that_are_terminated_cost_no_attempt(billing: PostgresqlBilling) -> None:
    """A restart in the middle: every connection is lost, none of the messages is charged."""
    attempts: list[int] = []
    ended = False

    def end_all(order: OrderPlaced, context: Any) -> None:
        nonlocal ended
        attempts.append(context.attempt)
        if order.number == 7 and not ended:
            ended = True
            billing.query(
                "select pg_terminate_backend(pid, 5000) from pg_locks "
                "where relation = 'effect'::regclass and pid <> pg_backend_pid()"
            )

    billing.invoke = end_all
    await billing.publish(*(OrderPlaced(f"c{number}", number) for number in range(30)))

    await billing.consume(billing.consumer(), until=lambda: len(billing.effects()) == 30)

    assert ended
    assert set(attempts) == {1}
    assert billing.count(events.HandlerFailed) == 0
    assert billing.count(events.DeadLettered) == 0


async def test_copies_under_repeatable_read(simple: PostgresqlBilling) -> None:
    """The inbox row of a parallel copy is a conflict there, and then a duplicate."""
    order = replace(_message(OrderPlaced("ann", 1)), key=None)
    begin = simple.begin

    @asynccontextmanager
    async def repeatable() -> AsyncIterator[Any]:
        async with begin() as connection:
            await connection.execute("set transaction isolation level repeatable read")
            await connection.fetch("select 1 from effect")
            yield connection

    simple.begin = repeatable
    await simple.publish(*[order] * 6)

    await simple.consume(simple.consumer(concurrency=6), until=simple.done(6))

    assert simple.effects() == [("ann", 1)]
    assert simple.count(events.Duplicate) == 5
    assert simple.count(events.HandlerFailed) == 0


@pytest.mark.soak_except("async connection asyncpg", "async session psycopg", "psycopg2")
async def test_the_messages_of_a_key_keep_their_order(billing: PostgresqlBilling) -> None:
    await billing.publish(*(OrderPlaced(f"c{n % 3}", n) for n in range(30)))

    await billing.consume(billing.consumer(), until=billing.done(30))

    for customer in range(3):
        own = numbers(billing.effects(), f"c{customer}")
        assert own == [n for n in range(30) if n % 3 == customer]


async def test_whatever_others_have_sent_can_be_stored(simple: PostgresqlBilling) -> None:
    """Otherwise the broker would redeliver it for ever, and no operator could inspect it."""
    odd = Message(
        id="i\0" * 300,
        type="t\0" * 300,
        topic="shop.order-placed",
        key="k\0" * 900,
        payload=b"\0\xff",
        content_type="c\0" * 300,
        version=2**70,
        headers={"h\0 ": "\0\\xff\ue000"},
    )
    await simple.publish(odd)

    await simple.consume(
        simple.consumer(mode="direct", errors={UnknownType: "dead"}),
        until=lambda: simple.count(events.DeadLettered) == 1,
    )

    [entry] = await simple.store.find(Query(route="inbox:billing"), limit=2)
    assert (entry.message.payload, entry.message.headers) == (odd.payload, odd.headers)
    assert not await simple.broker.dead_letters()
