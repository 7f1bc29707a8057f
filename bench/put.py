"""Overhead of a put in concurrent business transactions, on PostgreSQL and MySQL."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace

from bench import fixtures
from bench.database import Database
from bench.mysql import clients as mysql_clients
from bench.mysql.database import MysqlDatabase
from bench.postgresql import clients
from bench.postgresql.database import PostgresqlDatabase
from bench.postgresql.lanes import until_asleep
from bench.processes import run_children
from bench.report import Result, compared
from bench.scale import Scale
from postroom.outbox import Outbox


def measure_postgresql(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Commit orders on many connections, in turn with and without a message."""
    asyncio.run(database.sql(*clients.TABLES))
    put = Outbox(database.store()).put
    tail = f", {scale.connections} connections{scale.suffix}"
    for name, client, asleep in (
        ("asyncpg", clients.with_asyncpg, True),
        ("asyncpg and nobody asleep", clients.with_asyncpg, False),
        ("psycopg", clients.with_psycopg, True),
        ("SQLAlchemy", clients.with_sqlalchemy, True),
    ):
        pairs = _pairs(database, client, put, scale, asleep=asleep)
        yield compared(f"put, {name}{tail}", pairs, unit="us/transaction", goal=1.5)
    for name, what in (("a message", put), ("another row", clients.plain_row)):
        pairs = _pairs(
            database, clients.single_insert, what, replace(scale, put_seconds=0), asleep=False
        )
        yield compared(f"{name} beside a single INSERT{tail}", pairs, unit="us/transaction")


def measure_mysql(database: MysqlDatabase, scale: Scale) -> Iterator[Result]:
    """Commit orders on many connections, in turn with and without a message."""
    asyncio.run(database.sql(*mysql_clients.TABLES))
    put = Outbox(database.store()).put
    pairs = asyncio.run(_alternate(database, mysql_clients.with_asyncmy, put, scale))
    name = f"put, asyncmy, {scale.connections} connections{scale.suffix}"
    yield compared(name, pairs, unit="us/transaction", goal=1.5)


def _pairs(
    database: PostgresqlDatabase,
    client: clients.Client,
    put: clients.Put,
    scale: Scale,
    *,
    asleep: bool,
) -> Sequence[tuple[float, float]]:
    """Alternate, beside a process that goes back to sleep whenever it is woken."""
    asyncio.run(database.sql(clients.EMPTY))
    asyncio.run(database.flush())
    if not asleep:
        return asyncio.run(_alternate(database, client, put, scale))
    woken = database.directory / "woken"
    with run_children(database, [("sleep", str(woken))]):
        asyncio.run(until_asleep(database))
        pairs = asyncio.run(_alternate(database, client, put, scale))
    assert int(woken.read_text()) > scale.put_rounds
    return pairs


async def _alternate(
    database: Database, client: clients.Client, put: clients.Put, scale: Scale
) -> Sequence[tuple[float, float]]:
    """Begin with either in turn; the first round only warms up."""
    pairs: list[tuple[float, float]] = []
    first, end = 0, time.monotonic() + scale.put_seconds
    async with client(database, scale.connections) as place:
        while len(pairs) <= scale.put_rounds or time.monotonic() < end:
            micros = {}
            for given in (put, None) if len(pairs) % 2 else (None, put):
                micros[given] = await _micros(place, given, first, scale)
                first += scale.transactions
            pairs.append((micros[put], micros[None]))
    return pairs[1:]


async def _micros(
    place: clients.PlaceOrder, put: clients.Put | None, first: int, scale: Scale
) -> float:
    async def work(connection: int) -> None:
        for number in range(connection, scale.transactions, scale.connections):
            await place(connection, fixtures.order(first + number), put)

    began = time.perf_counter()
    await asyncio.gather(*(work(connection) for connection in range(scale.connections)))
    return (time.perf_counter() - began) / scale.transactions * 1_000_000
