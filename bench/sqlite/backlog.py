"""The relay's rate with a long backlog against a short one."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

from bench.database import refill, relay_rate
from bench.report import Result, compared
from bench.scale import Scale
from bench.sqlite.database import SqliteDatabase


def measure(directory: Path, scale: Scale) -> Iterator[Result]:
    """Send the same number of messages from both, in turn."""
    long, short = SqliteDatabase(directory / "long.db"), SqliteDatabase(directory / "short.db")
    asyncio.run(refill(long, scale.large_backlog))
    asyncio.run(refill(short, scale.small_backlog))
    pairs = [(_rate(long, scale), _rate(short, scale)) for _ in range(scale.rounds)]
    name = f"backlog of {scale.large_backlog:,} against {scale.small_backlog:,}{scale.suffix}"
    yield compared(name, pairs, unit="messages/s", goal=0.9, bound="at least")


def _rate(template: SqliteDatabase, scale: Scale) -> float:
    with template.copy() as database:
        return asyncio.run(relay_rate(database, scale.rows))
