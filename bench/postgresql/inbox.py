"""What the inbox adds to a handler, and what batches save."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any

import asyncpg

from bench import fixtures
from bench.database import opened
from bench.postgresql import clients
from bench.postgresql.database import PostgresqlDatabase
from bench.postgresql.deliveries import PreloadedBroker
from bench.report import Result, compared
from bench.scale import Scale
from postroom import AsyncBatchContext, AsyncContext, Consumer, Inbox
from postroom.codecs import encode
from postroom.connections import asyncpg_transactions

Begin = Callable[[], AbstractAsyncContextManager[Any]]
Effect = Callable[[Any, fixtures.OrderPlaced], Awaitable[object]]
Run = Callable[[fixtures.OrderPlaced, str], Awaitable[object]]
_BATCH = 100
_EACH = 100
"""Transactions of a round on each connection: over longer ones the machine's own speed changes."""
_ALL = "insert into orders select * from unnest($1::bigint[], $2::text[], $3::text[], $4::text[])"


def measure(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Run the same handlers in turn with and without an inbox, alone and in batches."""
    asyncio.run(database.sql(*clients.TABLES))
    for connections, goal in ((1, 0.8), (scale.connections, 0.65)):
        for name, effect, sought in (
            ("a business transaction", clients.business, goal),
            ("a single INSERT", clients.single, None),
        ):
            yield compared(
                f"inbox around {name}, {connections} connections{scale.suffix}",
                asyncio.run(_with_and_without(database, scale, effect, connections)),
                unit="messages/s",
                goal=sought,
                bound="at least",
            )
    for name, many, sought in (("a call each", False, 5.0), ("one call for all", True, None)):
        yield compared(
            f"batches of {_BATCH}, {name}, 1 connection{scale.suffix}",
            asyncio.run(_together_and_alone(database, scale, many=many)),
            unit="messages/s",
            goal=sought,
            bound="at least",
        )


async def _with_and_without(
    database: PostgresqlDatabase, scale: Scale, effect: Effect, connections: int
) -> Sequence[tuple[float, float]]:
    """Begin with either in turn; the first round only warms up."""
    pairs = []
    async with transactions(database, connections) as begin:
        inbox = Inbox(database.store(), fixtures.GROUP)

        async def plain(order: fixtures.OrderPlaced, _message_id: str) -> None:
            async with begin() as connection:
                await effect(connection, order)

        async def once(order: fixtures.OrderPlaced, message_id: str) -> None:
            await inbox.apply_async(begin, message_id, partial(_swapped, effect, order))

        await database.sql(clients.EMPTY, "truncate postroom_inbox")
        first, count = 0, _EACH * connections
        for number in range(scale.rounds * scale.transactions // count + 1):
            rates = {}
            for run in (once, plain) if number % 2 else (plain, once):
                rates[run] = await _rate(run, range(first, first + count), connections)
                first += count
            pairs.append((rates[once], rates[plain]))
    return pairs[1:]


def _swapped(effect: Effect, order: fixtures.OrderPlaced, connection: Any) -> Awaitable[object]:
    return effect(connection, order)


async def _rate(run: Run, numbers: range, connections: int) -> float:
    async def work(first: int) -> None:
        for number in numbers[first::connections]:
            await run(fixtures.order(number), f"message-{number}")

    began = time.perf_counter()
    await asyncio.gather(*(work(first) for first in range(connections)))
    return len(numbers) / (time.perf_counter() - began)


async def _together_and_alone(
    database: PostgresqlDatabase, scale: Scale, *, many: bool
) -> Sequence[tuple[float, float]]:
    """Consume equal queues in batches and one by one; the first round only warms up."""
    pairs = []
    for _ in range(scale.rounds + 1):
        together = await _consumed(database, scale.transactions, batch=_BATCH, many=many)
        pairs.append((together, await _consumed(database, scale.transactions, batch=1, many=False)))
    return pairs[1:]


async def _consumed(database: PostgresqlDatabase, count: int, *, batch: int, many: bool) -> float:
    """Return how many messages a second one consumer handles on one connection."""
    await database.sql(clients.EMPTY, "truncate postroom_inbox")
    broker = PreloadedBroker(
        [encode(fixtures.order(n), topic=fixtures.topic()) for n in range(count)]
    )
    async with transactions(database, 2) as begin, opened(database.store()) as store:
        consumer = Consumer(fixtures.GROUP, begin=begin, store=store, concurrency=1, batch=batch)
        if many:
            consumer.on_batch(fixtures.OrderPlaced)(_take_all)
        else:
            consumer.on(fixtures.OrderPlaced)(_take)
        await consumer.run(broker, broker.done)
    assert await database.value("select count(*) from orders") == count
    return broker.rate


async def _take(order: fixtures.OrderPlaced, context: AsyncContext[Any]) -> None:
    await clients.single(context.connection, order)


async def _take_all(
    orders: Sequence[fixtures.OrderPlaced], context: AsyncBatchContext[Any]
) -> None:
    columns = zip(*(clients.columns(order) for order in orders), strict=True)
    await context.connection.execute(_ALL, *(list(column) for column in columns))


@asynccontextmanager
async def transactions(database: PostgresqlDatabase, size: int) -> AsyncIterator[Begin]:
    """Yield what begins transactions, on so many connections."""
    settings = {"search_path": database.schema}
    async with asyncpg.create_pool(
        database.url, min_size=size, max_size=size, server_settings=settings
    ) as pool:
        yield asyncpg_transactions(pool)
