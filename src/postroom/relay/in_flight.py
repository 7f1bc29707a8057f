"""Track the lanes and rows of the rounds in flight, so that no other round reads them.

Reading ahead within a lane would help only a single busy lane, where the round trip per message
dominates unless its keys are pipelined.
"""

import asyncio
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from postroom.message import Entry
from postroom.store.lane import Lane

_ASSUMED_BUSY = 8
"""When nothing is known about the lanes, assume that one in this many is busy."""


def assumed_busy(lanes: Sequence[Lane]) -> int:
    """Return how many of these lanes share a read when none is known to have rows."""
    return -(-len(lanes) // _ASSUMED_BUSY)


@dataclass(frozen=True, slots=True)
class Batch:
    """The entries that one round has read and not yet settled."""

    entries: tuple[Entry, ...]
    lanes: Mapping[int, Lane]
    """The lanes of the entries by number, as they were owned when the batch was read."""


class InFlight:
    """Keeps the concurrent rounds of one route from reading the same rows.

    A lane belongs to one round from before the read until after the settle, so order per key holds
    across rounds as it does within one. Lanes are tracked by number, not by epoch: a lane that was
    lost and regained may still be in a round.

    With `by_row`, rounds share lanes and each row belongs to one round. This is for pipelined keys,
    which give up order when a message is refused.
    """

    def __init__(self, *, max_rounds: int, by_row: bool) -> None:
        """Divide the work among at most `max_rounds` concurrent rounds."""
        self._max_rounds = max_rounds
        self._by_row = by_row
        self._lanes: Counter[int] = Counter()
        self._rows: set[int] = set()
        self._rounds = 0
        self._idle = asyncio.Event()
        self._idle.set()
        self._busy: dict[int, int] = {}
        """Lanes that had a backlog at their last read, mapped to the number of that read."""
        self._reads = 0

    def rows(self) -> Collection[int]:
        """Return a snapshot of the seqs that the next read must skip."""
        return frozenset(self._rows) if self._by_row else ()

    def lane_numbers(self) -> Collection[int]:
        """Return the lanes that have rows in a round."""
        return self._lanes.keys()

    def free(self, lanes: Sequence[Lane]) -> Sequence[Lane]:
        """Return the lanes that may be read now."""
        if self._by_row:
            return lanes
        return [lane for lane in lanes if lane.number not in self._lanes]

    def share(self, free: Sequence[Lane], owned: Sequence[Lane]) -> Sequence[Lane]:
        """Return the free lanes that one round should read, leaving work for the other rounds.

        These are all lanes that were empty, plus a share of the busy ones, longest waiting first.
        """
        if self._by_row or self._max_rounds == 1:
            return free
        part = -(-self._count_busy(owned) // self._max_rounds)
        busy = sorted((self._busy[lane.number], lane) for lane in free if lane.number in self._busy)
        left = {lane for _, lane in busy[part:]}
        return [lane for lane in free if lane not in left] if left else free

    def leaves_work(self, share: Sequence[Lane], free: Sequence[Lane], *, full: bool) -> bool:
        """Return whether a read left work for another round; `full` means a large result."""
        return full if self._by_row else len(share) < len(free)

    @property
    def was_idle(self) -> bool:
        """Whether no lane had a backlog at its last read."""
        return not self._busy

    def part(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return one round's share of a backlog found by reading all lanes after an idle period.

        If it kept every lane, no other round could start until it finished.
        """
        if self._by_row:
            return entries
        mine = set(sorted({entry.lane for entry in entries})[:: self._max_rounds])
        return [entry for entry in entries if entry.lane in mine]

    def busy(self, lanes: Sequence[Lane]) -> int:
        """Return how many of these lanes share a batch: those that had rows at their last read.

        If none had, assume a few rather than one. A store that is asked for a whole batch per lane
        takes half a second to choose the rows when all lanes have a backlog.
        """
        return self._count_busy(lanes) or assumed_busy(lanes)

    def _count_busy(self, lanes: Sequence[Lane]) -> int:
        if not self._busy:
            return 0
        return sum(lane.number in self._busy for lane in lanes)

    def record_read(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> None:
        """Record which of these lanes had rows in a read."""
        self._reads += 1
        lanes_with_rows = {entry.lane for entry in entries}
        for lane in lanes:
            if lane.number in lanes_with_rows:
                self._busy[lane.number] = self._reads
            else:
                self._busy.pop(lane.number, None)

    def add(self, batch: Batch) -> None:
        """Mark a batch as in flight."""
        self._lanes.update(batch.lanes.keys())
        if self._by_row:
            self._rows.update(entry.seq for entry in batch.entries)

    def without(self, batch: Batch, held: Collection[Entry]) -> Batch:
        """Stop tracking the rows that were held, and return the rest of the batch.

        The settle of this same batch may make them ready again. A read that skipped them as in
        flight would then return their successors first.
        """
        if not held:
            return batch
        gone = {entry.seq for entry in held}
        self._rows -= gone
        return Batch(tuple(entry for entry in batch.entries if entry.seq not in gone), batch.lanes)

    def remove(self, batch: Batch) -> None:
        """Stop tracking a batch that has nothing left to settle."""
        self._lanes -= Counter(batch.lanes.keys())
        if self._by_row:
            self._rows.difference_update(entry.seq for entry in batch.entries)

    @contextmanager
    def round_in_flight(self) -> Iterator[None]:
        """Count a round as in flight for the duration of the block."""
        self._rounds += 1
        self._idle.clear()
        try:
            yield
        finally:
            self._rounds -= 1
            if not self._rounds:
                self._idle.set()

    async def wait_idle(self) -> None:
        """Wait until no round is in flight."""
        await self._idle.wait()

    @property
    def idle(self) -> bool:
        """Whether no round is in flight."""
        return not self._rounds
