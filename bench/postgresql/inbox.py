"""What the inbox adds to a handler, and what batches save."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any

import asyncpg

from bench import stage
from bench.postgresql import shops
from bench.postgresql.deliveries import Handing
from bench.postgresql.ground import Ground
from bench.postgresql.running import opened
from bench.postgresql.scale import Scale
from bench.report import Result, compared
from postroom import AsyncBatchContext, AsyncContext, Consumer, Inbox
from postroom.codecs import encode
from postroom.connections import asyncpg_transactions

Begin = Callable[[], AbstractAsyncContextManager[Any]]
Effect = Callable[[Any, stage.OrderPlaced], Awaitable[object]]
Run = Callable[[stage.OrderPlaced, str], Awaitable[object]]
_BATCH = 100
_EACH = 100
"""Transactions of a round on each connection: over longer ones the machine's own speed changes."""
_ALL = "insert into orders select * from unnest($1::bigint[], $2::text[], $3::text[], $4::text[])"


def measure(ground: Ground, scale: Scale) -> Iterator[Result]:
    """Run the same handlers in turn with and without an inbox, alone and in batches."""
    asyncio.run(ground.sql(*shops.TABLES))
    for connections, goal in ((1, 0.8), (scale.connections, 0.65)):
        for name, effect, sought in (
            ("a business transaction", shops.business, goal),
            ("a single INSERT", shops.single, None),
        ):
            yield compared(
                f"inbox around {name}, {connections} connections{scale.suffix}",
                asyncio.run(_with_and_without(ground, scale, effect, connections)),
                unit="messages/s",
                goal=sought,
                bound="at least",
            )
    for name, many, sought in (("a call each", False, 5.0), ("one call for all", True, None)):
        yield compared(
            f"batches of {_BATCH}, {name}, 1 connection{scale.suffix}",
            asyncio.run(_together_and_alone(ground, scale, many=many)),
            unit="messages/s",
            goal=sought,
            bound="at least",
        )


async def _with_and_without(
    ground: Ground, scale: Scale, effect: Effect, connections: int
) -> Sequence[tuple[float, float]]:
    """Begin with either in turn; the first round only warms up."""
    pairs = []
    async with transactions(ground, connections) as begin:
        inbox = Inbox(ground.store(), stage.GROUP)

        async def plain(order: stage.OrderPlaced, _message_id: str) -> None:
            async with begin() as connection:
                await effect(connection, order)

        async def once(order: stage.OrderPlaced, message_id: str) -> None:
            await inbox.apply_async(begin, message_id, partial(_swapped, effect, order))

        await ground.sql(shops.EMPTY, "truncate postroom_inbox")
        first, count = 0, _EACH * connections
        for number in range(scale.rounds * scale.transactions // count + 1):
            rates = {}
            for run in (once, plain) if number % 2 else (plain, once):
                rates[run] = await _rate(run, range(first, first + count), connections)
                first += count
            pairs.append((rates[once], rates[plain]))
    return pairs[1:]


def _swapped(effect: Effect, order: stage.OrderPlaced, connection: Any) -> Awaitable[object]:
    return effect(connection, order)


async def _rate(run: Run, numbers: range, connections: int) -> float:
    async def work(first: int) -> None:
        for number in numbers[first::connections]:
            await run(stage.order(number), f"message-{number}")

    began = time.perf_counter()
    await asyncio.gather(*(work(first) for first in range(connections)))
    return len(numbers) / (time.perf_counter() - began)


async def _together_and_alone(
    ground: Ground, scale: Scale, *, many: bool
) -> Sequence[tuple[float, float]]:
    """Consume equal queues in batches and one by one; the first round only warms up."""
    pairs = []
    for _ in range(scale.rounds + 1):
        together = await _consumed(ground, scale.transactions, batch=_BATCH, many=many)
        pairs.append((together, await _consumed(ground, scale.transactions, batch=1, many=False)))
    return pairs[1:]


async def _consumed(ground: Ground, count: int, *, batch: int, many: bool) -> float:
    """Return how many messages a second one consumer handles on one connection."""
    await ground.sql(shops.EMPTY, "truncate postroom_inbox")
    broker = Handing([encode(stage.order(n), topic=stage.topic()) for n in range(count)])
    async with transactions(ground, 2) as begin, opened(ground.store()) as store:
        consumer = Consumer(stage.GROUP, begin=begin, store=store, concurrency=1, batch=batch)
        if many:
            consumer.on_batch(stage.OrderPlaced)(_take_all)
        else:
            consumer.on(stage.OrderPlaced)(_take)
        await consumer.run(broker, broker.done)
    assert await ground.value("select count(*) from orders") == count
    return broker.rate


async def _take(order: stage.OrderPlaced, context: AsyncContext[Any]) -> None:
    await shops.single(context.connection, order)


async def _take_all(orders: Sequence[stage.OrderPlaced], context: AsyncBatchContext[Any]) -> None:
    columns = zip(*(shops.columns(order) for order in orders), strict=True)
    await context.connection.execute(_ALL, *(list(column) for column in columns))


@asynccontextmanager
async def transactions(ground: Ground, size: int) -> AsyncIterator[Begin]:
    """Give what begins transactions, on so many connections."""
    settings = {"search_path": ground.schema}
    async with asyncpg.create_pool(
        ground.url, min_size=size, max_size=size, server_settings=settings
    ) as pool:
        yield asyncpg_transactions(pool)
