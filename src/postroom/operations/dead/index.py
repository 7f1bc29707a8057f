"""Keep the time, route, type and cause of a database's dead rows in memory, and up to date."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from postroom.operations.dead.causes import CauseCache
from postroom.store import Store
from postroom.store.browsing import BLOCK, TIME_MODULUS, Checksum, DeadRows

_READ = 4000
"""About how many rows one query reads; a relay on SQLite waits for it."""
_STEP = 200
"""How many rows are processed before other tasks get a turn."""
_VERIFY_AFTER = 60.0
"""Seconds after which the times are compared anyway, to notice changes made in SQL."""


class Kind(NamedTuple):
    """What many dead messages have in common."""

    route: str
    cause: str
    type: str


Marks = Mapping[Kind, Sequence[int]]
"""A mark is `time << SHIFT | seq`, with the time of death in microseconds, or 0.

Unlike tuples, a large number of integers sorts quickly and causes no garbage collection.
"""
SHIFT = 128
SEQ_MASK = (1 << SHIFT) - 1


class _Block(NamedTuple):
    checksum: Checksum
    marks: Marks


class DeadIndex:
    """Reads again only the blocks of seqs whose checksum has changed.

    The seqs alone, which an index has, miss a row that was replayed and has died again. Every
    replay is audited, so the times are compared only after the audit log has grown.
    """

    def __init__(self, store: Store) -> None:
        self.store = store
        self._blocks: dict[int, _Block] = {}
        self._causes = CauseCache()
        self._lock = asyncio.Lock()
        self._audit_version: object = None
        self._verified_at = 0.0

    async def read(self) -> Marks:
        """Return the rows that are dead now, by kind."""
        async with self._lock:
            await self._refresh()
            found: dict[Kind, list[int]] = {}
            for count, number in enumerate(sorted(self._blocks), 1):
                for kind, marks in self._blocks[number].marks.items():
                    found.setdefault(kind, []).extend(marks)
                if count % _STEP == 0:
                    await asyncio.sleep(0)
            return found

    async def _refresh(self) -> None:
        # Read first, so that a replay during the refresh counts for the next one.
        version, now = await self.store.audit_version(), time.monotonic()
        verify = version != self._audit_version or now - self._verified_at >= _VERIFY_AFTER
        checksums = await self.store.dead_checksums(times=verify and bool(self._blocks))
        self._blocks = {
            number: block
            for number, block in self._blocks.items()
            if checksums.get(number) in {block.checksum, Checksum(*block.checksum[:2])}
        }
        rows = DeadRows()
        for first, last in list(self._missing(checksums)):
            # The database reads the next rows while the previous ones are processed.
            adding = asyncio.create_task(self._add(rows))
            try:
                rows = await self.store.dead_rows(first * BLOCK, (last + 1) * BLOCK - 1)
                await adding
            finally:
                adding.cancel()
        await self._add(rows)
        if verify:
            self._audit_version, self._verified_at = version, now

    def _missing(self, checksums: Mapping[int, Checksum]) -> Iterator[tuple[int, int]]:
        """Yield the first and last block of each range that must be read."""
        run: list[int] = []
        rows = 0
        for number in sorted(checksums):
            if number not in self._blocks:
                run.append(number)
                rows += checksums[number].rows
            if run and (number in self._blocks or rows >= _READ):
                yield run[0], run[-1]
                run, rows = [], 0
        if run:
            yield run[0], run[-1]

    async def _add(self, rows: DeadRows) -> None:
        """Add whole blocks; if it is cancelled, it adds none."""
        causes: list[str] = []
        for start in range(0, len(rows.errors), _STEP):
            await asyncio.sleep(0)
            causes += map(self._causes.cause_of, rows.errors[start : start + _STEP])
        numbers = [seq // BLOCK for seq in rows.seqs]
        places: dict[tuple[int, str, str, str], list[int]] = defaultdict(list)
        for place, name in enumerate(zip(numbers, rows.routes, causes, rows.types, strict=True)):
            places[name].append(place)
        seqs, times = rows.seqs, rows.times
        blocks: dict[int, dict[Kind, list[int]]] = defaultdict(dict)
        members: dict[int, list[int]] = defaultdict(list)
        for (number, *kind), some in places.items():
            blocks[number][Kind(*kind)] = [times[one] << SHIFT | seqs[one] for one in some]
            members[number] += some
        for number, some in members.items():
            checksum = Checksum(
                rows=len(some),
                seqs=sum([seqs[one] % BLOCK for one in some]),
                times=sum([times[one] % TIME_MODULUS for one in some]),
            )
            self._blocks[number] = _Block(checksum, blocks[number])
