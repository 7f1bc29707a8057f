"""Handlers without a transaction: many slow calls at once, and a rate limit for three processes."""

import asyncio
import sys
import time
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TextIO

from sqlalchemy import make_url

from bench import fixtures
from bench.postgresql.database import PostgresqlDatabase
from bench.processes import TIMEOUT, run_commands, stop_on_sigterm
from bench.report import Result, compared
from bench.scale import Scale
from postroom import Postroom
from postroom.store import inbox_route

_CONCURRENCY, _CALL_SECONDS, _LIMIT = 200, 0.5, 50
_CLIENTS = {"async": "asyncpg", "sync": "psycopg"}
_CONNECTIONS = """
select count(*) from pg_stat_activity
where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()
"""


def measure(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Run applications with SQLAlchemy's and Postroom's default pools."""
    seconds, ideal = 4 * scale.rounds, _CONCURRENCY / _CALL_SECONDS
    for kind in _CLIENTS:
        starts, connections = asyncio.run(_run(database, seconds, [kind]))
        name = f"calls, {kind}: {_CONCURRENCY} at once, of 500 ms"
        rates = [(len(starts) / seconds, ideal)]
        yield compared(name, rates, unit="messages/s", goal=350 / ideal, bound="at least")
        yield Result(name=f"calls, {kind}: most connections", value=connections, unit="", goal=10)
    starts, _ = asyncio.run(_run(database, seconds, ["limited"] * 3))
    busiest = max(bisect_left(starts, at + 1) - index for index, at in enumerate(starts))
    name, mean = "rate limit, three processes", len(starts) / seconds
    yield compared(f"{name}: mean", [(mean, _LIMIT)], unit="messages/s", goal=0.9, bound="at least")
    yield compared(f"{name}: busiest second", [(busiest, _LIMIT)], unit="messages/s", goal=1.1)


async def _run(
    database: PostgresqlDatabase, seconds: float, kinds: Sequence[str]
) -> tuple[list[float], int]:
    """Return the handlers' start times once every process works, and the most connections."""
    await database.sql("truncate postroom_outbox, postroom_inbox")
    await database.add(int(500 * (seconds + 5)), route=inbox_route("calls"))
    logs = [database.directory / f"{kind}-{number}" for number, kind in enumerate(kinds)]
    commands = [
        (sys.executable, "-m", __name__, database.url, database.schema, kind, str(log))
        for kind, log in zip(kinds, logs, strict=True)
    ]
    with run_commands(commands):
        async with database.connected() as connection, asyncio.timeout(TIMEOUT + seconds):
            while not all(log.exists() and log.stat().st_size for log in logs):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            await asyncio.sleep(2 * _CALL_SECONDS)
            began, most = time.monotonic(), 0
            while time.monotonic() < began + seconds:
                most = max(most, await connection.fetchval(_CONNECTIONS))
                await asyncio.sleep(0.1)
    starts = (float(line) for log in logs for line in log.read_text().split())
    return sorted(at for at in starts if began <= at < began + seconds), most


async def _consume(url: str, schema: str, kind: str, log: TextIO) -> None:
    address = make_url(url).set(drivername=f"postgresql+{_CLIENTS.get(kind, 'asyncpg')}")
    app = Postroom.from_url(address.update_query_dict({"schema": schema}), broker="memory:")
    limit = f"{_LIMIT}/s" if kind == "limited" else None
    consumer = app.consumer("calls", broker=None, concurrency=_CONCURRENCY, rate_limit=limit)

    def call(_message: object) -> None:
        log.write(f"{time.monotonic()}\n")
        time.sleep(_CALL_SECONDS)

    async def call_async(_message: object) -> None:
        log.write(f"{time.monotonic()}\n")
        await asyncio.sleep(_CALL_SECONDS)

    consumer.on(fixtures.topic(), transaction=False)(call if kind == "sync" else call_async)
    async with app:
        await app.run_consumer(consumer, stop_on_sigterm())


if __name__ == "__main__":
    with Path(sys.argv[4]).open("w", buffering=1) as file:
        asyncio.run(_consume(*sys.argv[1:4], file))
