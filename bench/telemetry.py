"""The rates of a relay and a consumer with metrics and 1% trace sampling, against those without.

A tracer provider cannot be removed, so each variant runs in a process of its own.
"""

import asyncio
import multiprocessing
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import asyncpg

from bench import fixtures
from bench.postgresql.database import PostgresqlDatabase, prepared
from bench.report import Result, compared
from bench.scale import Scale
from postroom import Consumer, Postroom, Settings
from postroom.connections import asyncpg_transactions, sqlite3_transactions
from postroom.events import Committed, Event, Sent
from postroom.operations import Monitor
from postroom.stores.sqlite import SqliteStore

VARIANTS = ("none", "Prometheus", "Prometheus and OpenTelemetry")
"""Where the metrics go; all but the first also trace."""
_SAMPLED = 0.01
_PER_TRANSACTION = 100
_CONNECTIONS = 8
_TABLE = "create table bills (number bigint)"


def measure(directory: Path, scale: Scale) -> Iterator[Result]:
    """Measure on SQLite and the embedded broker."""
    return _measure(directory, None, scale)


def measure_postgresql(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Measure on PostgreSQL and the embedded broker."""
    return _measure(database.directory, database.url, scale)


def _measure(directory: Path, url: str | None, scale: Scale) -> Iterator[Result]:
    """Run the variants in rotating order; the first round only warms up."""
    rates: dict[str, list[tuple[float, float]]] = {name: [] for name in VARIANTS}
    spawn = multiprocessing.get_context("spawn")
    with ExitStack() as stack:
        pools = {
            name: stack.enter_context(ProcessPoolExecutor(1, spawn, _configure, (name,)))
            for name in VARIANTS
        }
        for number in range(3 * scale.rounds + 1):
            for name in VARIANTS[number % 3 :] + VARIANTS[: number % 3]:
                work = pools[name].submit(_round, name, directory, url, scale.rows // 2)
                rates[name].append(work.result())
    for name in VARIANTS[1:]:
        for index, part in enumerate(("relay", "consumer")):
            pairs = zip(rates[name][1:], rates["none"][1:], strict=True)
            yield compared(
                f"{part} with {name} metrics and 1% traces{scale.suffix}",
                [(one[index], plain[index]) for one, plain in pairs],
                unit="messages/s",
                goal=0.9,
                bound="at least",
            )


def _configure(variant: str) -> None:
    """Set the global providers as an application does; the exporters discard their input."""
    if variant == "none":
        return
    from opentelemetry import metrics, trace  # noqa: PLC0415 - the baseline must not import it
    from opentelemetry.sdk.metrics import MeterProvider  # noqa: PLC0415
    from opentelemetry.sdk.metrics.export import InMemoryMetricReader  # noqa: PLC0415
    from opentelemetry.sdk.trace import TracerProvider, export, sampling  # noqa: PLC0415

    class Discard(export.SpanExporter):
        def export(self, spans: object) -> Any:
            del spans
            return export.SpanExportResult.SUCCESS

    provider = TracerProvider(sampling.ParentBasedTraceIdRatio(_SAMPLED))
    provider.add_span_processor(export.BatchSpanProcessor(Discard()))
    trace.set_tracer_provider(provider)
    if "OpenTelemetry" in variant:
        metrics.set_meter_provider(MeterProvider([InMemoryMetricReader()]))


def _round(variant: str, directory: Path, url: str | None, rows: int) -> tuple[float, float]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=directory)))
        database = None if url is None else stack.enter_context(prepared(url, "telemetry", folder))
        return asyncio.run(_rates(variant, folder, database, rows))


async def _rates(
    variant: str, folder: Path, database: PostgresqlDatabase | None, rows: int
) -> tuple[float, float]:
    """Put the messages, send all of them, and handle a quarter; return the last two rates."""
    async with AsyncExitStack() as stack:
        store = SqliteStore(folder / "shop.db") if database is None else database.store()
        broker = await fixtures.new_broker(folder / "broker.db")
        postroom = await stack.enter_async_context(Postroom(Settings(), store=store, broker=broker))
        await store.migrate()
        shop = (
            _sqlite(postroom, folder, rows) if database is None else _pg(postroom, database, rows)
        )
        consumer = await stack.enter_async_context(shop)
        monitor = None
        if variant != "none":
            monitor = Monitor(postroom, consumer)
            await stack.enter_async_context(monitor.running())
        relay = await _rate(postroom, postroom.run_relay, Sent, rows)
        consume = partial(postroom.run_consumer, consumer)
        handled = await _rate(postroom, consume, Committed, rows // 4)
        if monitor is not None:
            counted = f'postroom_sent_total{{route="default"}} {rows}.0'
            assert counted.encode() in await monitor.metrics()
        return relay, handled


async def _rate(
    postroom: Postroom,
    run: Callable[[asyncio.Event], Awaitable[None]],
    kind: type[Event],
    count: int,
) -> float:
    """Return the events per second, from the start until `count` have occurred."""
    stop, seen, ended = asyncio.Event(), 0, 0.0

    def observe(event: Event) -> None:
        nonlocal seen, ended
        if type(event) is kind:
            seen += 1
            if seen == count:
                ended = time.perf_counter()
                stop.set()

    with postroom.observing(observe):
        began = time.perf_counter()
        await run(stop)
    return count / (ended - began)


@asynccontextmanager
async def _sqlite(postroom: Postroom, folder: Path, rows: int) -> AsyncIterator[Consumer]:
    begin = sqlite3_transactions(folder / "shop.db")
    with begin() as connection:
        connection.execute(_TABLE)
        for number in range(rows):
            postroom.sync_outbox.put(connection, fixtures.order(number))
    consumer = Consumer(fixtures.GROUP, begin=begin, store=postroom.store, concurrency=1)

    @consumer.on(fixtures.OrderPlaced)
    def bill(order: fixtures.OrderPlaced, context: Any) -> None:
        context.connection.execute("insert into bills values (?)", (order.number,))

    yield consumer


@asynccontextmanager
async def _pg(
    postroom: Postroom, database: PostgresqlDatabase, rows: int
) -> AsyncIterator[Consumer]:
    await database.sql(_TABLE)
    size, settings = _CONNECTIONS, {"search_path": database.schema}
    async with asyncpg.create_pool(
        database.url, min_size=size, max_size=size, server_settings=settings
    ) as pool:
        begin = asyncpg_transactions(pool)
        for first in range(0, rows, _PER_TRANSACTION):
            async with begin() as connection:
                for number in range(first, min(first + _PER_TRANSACTION, rows)):
                    await postroom.outbox.put(connection, fixtures.order(number))
        await database.flush()
        consumer = Consumer(fixtures.GROUP, begin=begin, store=postroom.store, concurrency=size)

        @consumer.on(fixtures.OrderPlaced)
        async def bill(order: fixtures.OrderPlaced, context: Any) -> None:
            await context.connection.execute("insert into bills values ($1)", order.number)

        yield consumer
