"""From a commit in one PostgreSQL database to the commit of its effect in another."""

import asyncio
import statistics
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing
from functools import partial
from typing import Any
from uuid import uuid4

import psycopg

from bench import fixtures, timestamps
from bench.brokers.benchmark import BrokerBenchmark, consumed
from bench.end_to_end import EFFECTS, LoadGenerator
from bench.postgresql.database import PostgresqlDatabase
from bench.processes import run_commands
from bench.report import Result
from bench.scale import Scale
from postroom.outbox import SyncOutbox

RELAY, CONSUMER = "relay", "consumer"
READ, PUBLISHING, CONFIRMED, HANDLING = "read", "publishing", "confirmed", "handling"
"""Files in which these processes note when a message was there."""

_PARTS = (
    ("commit to read by the relay", None, READ),
    ("read to publish", READ, PUBLISHING),
    ("publish to confirm", PUBLISHING, CONFIRMED),
    ("publish to handler", PUBLISHING, HANDLING),
    ("handler to commit", HANDLING, EFFECTS),
)
"""The steps from commit to effect; a message may be handled before the relay has its confirm."""


def measure(
    benchmark: BrokerBenchmark,
    url: str,
    shop: PostgresqlDatabase,
    billing: PostgresqlDatabase,
    scale: Scale,
) -> Iterator[Result]:
    """Measure the total latency, then where the time of an idle shop goes."""
    title = f"{benchmark.title}: "
    for database, table in ((shop, "orders"), (billing, "invoices")):
        asyncio.run(database.sql(f"create table {table} (number bigint primary key, amount text)"))
    name = f"bench-{uuid4().hex[:8]}"
    with (
        consumed(benchmark, url, name),
        _processes(((RELAY, shop), (CONSUMER, billing)), benchmark.title, url, name),
        closing(_connect(shop)) as connection,
    ):
        outbox = SyncOutbox(shop.store())
        orders = LoadGenerator(shop.directory, partial(_order, connection, outbox))
        yield from orders.results(title, scale)
    for part, first, last in _PARTS:
        begun = timestamps.read(shop.directory / first) if first else orders.committed
        ended = timestamps.read(shop.directory / last)
        middle = statistics.median(ended[number] - begun[number] for number in orders.alone)
        title = f"{benchmark.title}: of it, {part}, idle, p50{scale.suffix}"
        yield Result(name=title, value=middle * 1000, unit="ms")


def _order(connection: Any, outbox: SyncOutbox, order: fixtures.OrderPlaced) -> None:
    with connection.transaction():
        connection.execute("insert into orders values (%s, %s)", (order.number, str(order.amount)))
        outbox.put(connection, order)


def _connect(database: PostgresqlDatabase) -> Any:
    return psycopg.connect(
        database.url, options=f"-c search_path={database.schema}", autocommit=True
    )


def _processes(
    parts: Sequence[tuple[str, PostgresqlDatabase]], *where: str
) -> AbstractContextManager[None]:
    """Run one process for each role, with the schema and folder of its database."""
    return run_commands(
        [
            (
                *(sys.executable, "-m", "bench.brokers.child", part, *where),
                *(database.url, database.schema, str(database.directory)),
            )
            for part, database in parts
        ]
    )
