"""Cost of one read among many sent rows, with outdated planner statistics."""

import asyncio
import statistics
import time
from collections.abc import Iterator, Sequence

from bench import fixtures
from bench.postgresql.database import LATER, PostgresqlDatabase
from bench.postgresql.lanes import owning
from bench.postgresql.probes import buffers
from bench.report import Result
from bench.scale import Scale
from postroom.lane import LANES, Lane
from postroom.stores.postgresql import PostgresqlStore

_BURST = 2_000
_MILLIS, _BUFFERS = 20, 500


def measure(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Read with a hundred ready, with none, and with many that wait."""
    asyncio.run(_filled(database, scale))
    first = _BURST + scale.sent
    name = f"{scale.sent:,} sent"
    asyncio.run(database.add(scale.ready, first=first))
    yield from _results(database, scale, f"{name}, {scale.ready} ready", scale.ready)
    asyncio.run(database.sql("update postroom_outbox set state = 'sent' where state = 'ready'"))
    yield from _results(database, scale, f"{name}, none ready", 0)
    first += scale.ready
    asyncio.run(_waiting(database, scale.waiting, first))
    asyncio.run(database.add(scale.ready, first=first + scale.waiting))
    title = f"{name}, {scale.waiting:,} waiting, {scale.ready} ready"
    yield from _results(database, scale, title, scale.ready)


async def _filled(database: PostgresqlDatabase, scale: Scale) -> None:
    """Analyze during a burst of one key; the rows that are sent come later."""
    await database.sql("alter table postroom_outbox set (autovacuum_enabled = off)")
    await database.add(_BURST, lane="5", key="'hot'")
    await database.sql(
        "analyze postroom_outbox",
        "update postroom_outbox set state = 'sent', settled_at = 1",
    )
    await database.add(scale.sent, first=_BURST, state="sent", settled="n")
    await database.flush()


async def _waiting(database: PostgresqlDatabase, count: int, first: int) -> None:
    await database.add(
        count,
        first=first,
        lane=f"n % {LANES}",
        key="'waiting-' || n",
        state="waiting",
        blocks="true",
        due=str(LATER),
    )


def _results(
    database: PostgresqlDatabase, scale: Scale, title: str, ready: int
) -> Iterator[Result]:
    millis, touched = asyncio.run(_look(database, scale.looks, ready))
    name = f"read, {title}{scale.suffix}"
    yield Result(name=name, value=millis, unit="ms", goal=_MILLIS)
    yield Result(name=f"{name}: buffers", value=touched, unit="buffers", goal=_BUFFERS)


async def _look(database: PostgresqlDatabase, looks: int, ready: int) -> tuple[float, int]:
    """Return the median time of a read, and its buffers.

    The first one of an owner does not count: it passes entries that nobody has marked dead yet.
    """
    async with owning(database.store()) as (store, lanes):
        await _read(store, lanes)
        with buffers() as seen:
            assert await _read(store, lanes) == ready
        spent = []
        for _ in range(looks):
            began = time.perf_counter()
            await _read(store, lanes)
            spent.append(time.perf_counter() - began)
        return statistics.median(spent) * 1000, seen[0]


async def _read(store: PostgresqlStore, lanes: Sequence[Lane]) -> int:
    return len(
        await store.read(lanes, limit=fixtures.BATCH, per_lane=fixtures.BATCH, max_bytes=8 << 20)
    )
