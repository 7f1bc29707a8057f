"""Relay throughput, against a bare loop of the same SQL or against another store."""

import asyncio
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from bench import fixtures
from bench.database import Database, refill, relay_rate
from bench.mysql.database import MysqlDatabase
from bench.postgresql import bare
from bench.postgresql.database import PostgresqlDatabase, prepared
from bench.postgresql.lanes import owning
from bench.report import Result, compared
from bench.scale import Scale
from bench.sqlite import bare as sqlite_bare
from bench.sqlite.database import SqliteDatabase
from postroom.outcome import Sent, Settled


def measure_sqlite(directory: Path, scale: Scale) -> Iterator[Result]:
    """Drain equal outboxes to the embedded broker, in turn by a relay and by the bare loop."""
    template = SqliteDatabase(directory / "outbox.db")
    asyncio.run(refill(template, scale.rows))
    pairs = []
    for _ in range(scale.rounds):
        with template.copy() as database:
            relay = asyncio.run(relay_rate(database, scale.rows))
        with template.copy() as database:
            pairs.append((relay, asyncio.run(sqlite_bare.relay_rate(database.path, scale.rows))))
    name = f"relay rate{scale.suffix}"
    yield compared(name, pairs, unit="messages/s", goal=0.7, bound="at least")


def measure_postgresql(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Drain equal outboxes in turn by the store, by a relay and by the bare loop."""
    for keep, what in ((True, "kept"), (False, "deleted")):
        rounds = asyncio.run(_against_bare(database, scale, keep=keep))
        store = [(rate, baseline) for rate, _, baseline in rounds]
        relay = [(rate, baseline) for _, rate, baseline in rounds]
        name = f"read and settle, {what}{scale.suffix}"
        yield compared(name, store, unit="messages/s", goal=0.7, bound="at least")
        name = f"relay without a broker, {what}{scale.suffix}"
        yield compared(name, relay, unit="messages/s")


async def _against_bare(
    database: PostgresqlDatabase, scale: Scale, *, keep: bool
) -> list[tuple[float, float, float]]:
    """Return the rates of the store, the relay and the bare loop; the first round warms up."""
    rounds = []
    for _ in range(scale.rounds + 1):
        await refill(database, scale.rows)
        store = await _store_rate(database, scale.rows, keep=keep)
        await refill(database, scale.rows)
        relay = await relay_rate(database, scale.rows, keep_sent=keep)
        await refill(database, scale.rows)
        rounds.append((store, relay, await bare.drained(database, scale.rows, keep=keep)))
    return rounds[1:]


async def _store_rate(database: PostgresqlDatabase, count: int, *, keep: bool) -> float:
    """Return how many messages a second the store reads and settles."""
    async with owning(database.store()) as (store, lanes):
        began, done = time.perf_counter(), 0
        while done < count:
            entries = await store.read(
                lanes, limit=fixtures.BATCH, per_lane=bare.PER_LANE, max_bytes=8 << 20
            )
            settled = [Settled(entry, Sent()) for entry in entries]
            done += len(await store.settle(lanes, settled, keep=keep))
        return count / (time.perf_counter() - began)


def measure_mysql(
    database: MysqlDatabase, scale: Scale, *, postgresql_url: str
) -> Iterator[Result]:
    """Drain equal outboxes on both servers in turn: with their defaults, and on equal terms."""
    name = "relay without a broker, against PostgreSQL"
    separator = "&" if "?" in database.url else "?"
    without_tls = replace(database, url=f"{database.url}{separator}ssl_mode=disabled")
    with prepared(postgresql_url, "rate", database.directory) as baseline:
        pairs = asyncio.run(_against_database(database, baseline, scale, None))
        yield compared(name + scale.suffix, pairs, unit="messages/s", goal=0.6, bound="at least")
        for size in (500, 2_000):
            pairs = asyncio.run(_against_database(without_tls, baseline, scale, size))
            label = f"{name}, both without TLS and with batches of {size:,}{scale.suffix}"
            yield compared(label, pairs, unit="messages/s", goal=0.7, bound="at least")


async def _against_database(
    database: Database, baseline: Database, scale: Scale, max_batch: int | None
) -> list[tuple[float, float]]:
    """Begin with either in turn; the first round only warms up."""
    pairs = []
    for number in range(scale.rounds + 1):
        rates = {}
        for current in (database, baseline) if number % 2 else (baseline, database):
            await refill(current, scale.rows)
            rates[current] = await relay_rate(current, scale.rows, max_batch=max_batch)
        pairs.append((rates[database], rates[baseline]))
    return pairs[1:]
