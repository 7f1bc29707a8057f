"""Find, search and list the memory store's rows."""

import json
import threading
from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime

from postroom._internal.clock import to_micros
from postroom.message import Entry, State
from postroom.store import Query
from postroom.store.browsing import BLOCK, TIME_MODULUS, Checksum, DeadRows, Place
from postroom.stores.memory.statements import MemoryWriter
from postroom.stores.memory.tables import Tables


class MemoryBrowsing(MemoryWriter):
    """The queries of `Operating` that read only outbox rows."""

    _tables: Tables
    _mutex: threading.RLock

    def _rows(self, query: Query, *states: State) -> list[Entry]:
        with self._mutex:
            return self._tables.matching(query, states or tuple(State), len(self._tables.outbox))

    async def find(self, query: Query, *, limit: int) -> Sequence[Entry]:
        """Return matching rows in `seq` order."""
        with self._mutex:
            return self._tables.matching(query, tuple(State), limit)

    async def entries_at(self, seqs: Sequence[int]) -> Sequence[Entry]:
        """Return the rows that have these seqs."""
        with self._mutex:
            return list(filter(None, map(self._tables.outbox.get, sorted(set(seqs)))))

    async def search(
        self, query: Query, *, limit: int, before_seq: int | None = None, header_text: str = ""
    ) -> Sequence[Entry]:
        """Return the matching rows with the highest seqs below `before_seq`, newest first."""
        return await self.search_range(
            query, limit=limit, before_seq=before_seq, header_text=header_text
        )

    async def search_range(
        self,
        query: Query,
        *,
        limit: int,
        before_seq: int | None = None,
        header_text: str = "",
        id_range: tuple[str, str] | None = None,
    ) -> Sequence[Entry]:
        """Like `search`, but only among the ids in `id_range`."""
        return [
            row
            for row in reversed(self._rows(query))
            if (before_seq is None or row.seq < before_seq)
            and (id_range is None or id_range[0] <= row.message.id < id_range[1])
            and (not header_text or header_text in json.dumps(dict(row.message.headers)))
        ][:limit]

    async def seq_at(self, moment: datetime) -> int | None:
        """Return the seq of the first row to be sent of those put since then."""
        rows = self._rows(Query(created_from=moment), State.SENT)
        return min(rows, key=lambda row: _micros(row.settled_at)).seq if rows else None

    async def seq_before(self, moment: datetime) -> int:
        """Return a seq below all rows put since then."""
        sent = self._rows(Query(settled_before=moment), State.SENT)
        return max(sent, key=lambda row: _micros(row.settled_at)).seq if sent else 0

    async def audit_version(self) -> object:
        """Return the number of audit records."""
        return len(self._tables.audit)

    async def dead_checksums(self, *, times: bool) -> Mapping[int, Checksum]:
        """Return the checksum of each block with dead rows."""
        blocks: dict[int, list[Entry]] = defaultdict(list)
        for row in self._rows(Query(), State.DEAD):
            blocks[row.seq // BLOCK].append(row)
        return {
            block: Checksum(
                len(rows),
                sum(row.seq % BLOCK for row in rows),
                sum(_micros(row.settled_at) % TIME_MODULUS for row in rows) if times else None,
            )
            for block, rows in blocks.items()
        }

    async def dead_rows(self, first_seq: int, last_seq: int) -> DeadRows:
        """Return the dead rows in this inclusive range."""
        rows = [row for row in self._rows(Query(), State.DEAD) if first_seq <= row.seq <= last_seq]
        return DeadRows(
            seqs=[row.seq for row in rows],
            times=[_micros(row.settled_at) for row in rows],
            routes=[row.route for row in rows],
            types=[row.message.type for row in rows],
            errors=[(row.error or "").partition("\n")[0] for row in rows],
            wait_reasons=[row.wait_reason for row in rows],
        )

    async def blocked_heads(self, query: Query, *, limit: int) -> Sequence[Place]:
        """Return the first matching rows with a key that wait, or are dead and block it."""
        return [
            Place(_micros(row.created_at), row.seq, row.route)
            for row in self._rows(query, State.WAITING, State.DEAD)
            if row.message.key is not None and (row.blocks or row.state is State.WAITING)
        ][:limit]

    async def next_scheduled(self, query: Query, *, limit: int) -> Sequence[Place]:
        """Return the matching scheduled rows that are due first."""
        rows = self._rows(query, State.SCHEDULED)
        return sorted(Place(_micros(row.due_at), row.seq, row.route) for row in rows)[:limit]

    async def held_behind(self, seqs: Sequence[int]) -> Mapping[int, int]:
        """Return, for each of these rows, the number of held rows with its route and key."""
        held = [(row.route, row.message.key) for row in self._rows(Query(), State.HELD)]
        heads = await self.entries_at(seqs)
        return {row.seq: held.count((row.route, row.message.key)) for row in heads}

    async def types(self, query: Query, *, limit: int) -> Sequence[str]:
        """Return the type of each matching row."""
        return [row.message.type for row in await self.find(query, limit=limit)]


def _micros(moment: datetime | None) -> int:
    return 0 if moment is None else to_micros(moment)
