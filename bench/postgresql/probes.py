"""Instrumentation: the duration of store calls and the buffers that reads use."""

import json
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from postroom.lane import Lane
from postroom.message import Entry
from postroom.outcome import Settled
from postroom.store import Swept
from postroom.stores.postgresql import PostgresqlStore, database
from postroom.stores.postgresql.database import Procedure
from postroom.stores.postgresql.read_connection import ReadConnection
from postroom.stores.postgresql.transaction import Transaction


class TimedStore(PostgresqlStore):
    """TimestampLog how long reads, sweeps and settlements took, in seconds."""

    def __init__(self, dsn: str, *, schema: str) -> None:
        """Begin with none."""
        super().__init__(dsn, schema=schema)
        self.reads: list[tuple[int, float]] = []
        """How many entries came, and how long it took."""
        self.vain_sweeps: list[float] = []
        """Of those that made nothing ready."""
        self.settlements: list[float] = []

    async def read(
        self,
        lanes: Sequence[Lane],
        *,
        limit: int,
        per_lane: int,
        max_bytes: int,
        skip: Collection[int] = (),
    ) -> Sequence[Entry]:
        """Read."""
        began = time.perf_counter()
        entries = await super().read(
            lanes, limit=limit, per_lane=per_lane, max_bytes=max_bytes, skip=skip
        )
        self.reads.append((len(entries), time.perf_counter() - began))
        return entries

    async def sweep(self, lanes: Sequence[Lane], *, limit: int, orphans: bool) -> Swept:
        """Sweep."""
        began = time.perf_counter()
        swept = await super().sweep(lanes, limit=limit, orphans=orphans)
        if not (swept.due or swept.scheduled or swept.freed):
            self.vain_sweeps.append(time.perf_counter() - began)
        return swept

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        """Settle."""
        began = time.perf_counter()
        done = await super().settle(lanes, settled, keep=keep)
        self.settlements.append(time.perf_counter() - began)
        return done


@contextmanager
def buffers() -> Iterator[list[int]]:
    """Yield the buffers that each read touched while the block runs."""
    seen: list[int] = []

    class Explaining(Transaction):
        async def rows(self, query: str, **values: object) -> Sequence[Any]:
            if query == "read":
                sql = f"explain (analyze, buffers, format json) {self.sql[query]}"
                ((text,),) = await self.fetch(sql, values)
                plan = json.loads(text)[0]["Plan"]
                seen.append(plan["Shared Hit Blocks"] + plan["Shared Read Blocks"])
            return await super().rows(query, **values)

    async def through_the_pool(reader: ReadConnection, procedure: Procedure[Any]) -> Any:
        return await reader._database.read(procedure)  # noqa: SLF001 - where it can be explained

    with (
        patch.object(database, "Transaction", Explaining),
        patch.object(ReadConnection, "read", through_the_pool),
    ):
        yield seen
