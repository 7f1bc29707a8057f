"""Throughput and duplicates of several relays, against one relay."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

from bench import timestamps
from bench.postgresql.database import PostgresqlDatabase
from bench.postgresql.lanes import until, until_shared
from bench.processes import run_children
from bench.report import Result, compared
from bench.scale import Scale


def measure(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Send the same number of messages, in turn by several processes and by one."""
    pairs, twice = [], 0
    for number in range(scale.relay_rounds):
        many, repeated = _round(database, scale, f"many-{number}", scale.relays)
        one, again = _round(database, scale, f"one-{number}", 1)
        pairs.append((many, one))
        twice += repeated + again
    name = f"{scale.relays} relays against 1{scale.suffix}"
    yield compared(name, pairs, unit="messages/s", goal=1, bound="at least")
    yield Result(name=f"{name}: sent twice", value=twice, unit="messages", goal=0)


def _round(database: PostgresqlDatabase, scale: Scale, name: str, relays: int) -> tuple[float, int]:
    """Return the rate, from the commit to the last publish, and how many were sent twice."""
    directory = database.directory / name
    directory.mkdir()
    asyncio.run(database.truncate())
    parts = [("relay", str(directory / f"{number}.times")) for number in range(relays)]
    with run_children(database, parts):
        began = asyncio.run(_sent(database, relays, scale.shared))
    sent = [record for path in _logs(directory) for record in timestamps.read_all(path)]
    numbers = {number for number, _ in sent}
    assert len(numbers) == scale.shared
    return scale.shared / (max(at for _, at in sent) - began), len(sent) - len(numbers)


async def _sent(database: PostgresqlDatabase, relays: int, count: int) -> float:
    """Add messages when every relay has its lanes; return when, once they were settled."""
    await until_shared(database, relays)
    await database.add(count)
    began = timestamps.now()
    await until(database, "select count(*) = 0 from postroom_outbox where state = 'ready'")
    return began


def _logs(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.times"))
