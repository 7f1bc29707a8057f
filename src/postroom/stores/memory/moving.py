"""Move and retire the memory store's consumers."""

import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from postroom._internal.clock import from_micros, to_micros
from postroom.message import Entry
from postroom.store import Kept, consumer_of
from postroom.store.moving import InboxRow, VersionRow
from postroom.store.reserved_ids import all_workers
from postroom.stores.memory.tables import Mark, Tables, Version, is_before
from postroom.stores.rows import digest


@dataclass(frozen=True, slots=True)
class MemoryConsumerTables:
    """The `ConsumerTables` of the memory store; that protocol describes the methods."""

    tables: Tables
    mutex: threading.RLock
    keep: Callable[[Sequence[Kept]], None]

    def _of[T](self, table: Mapping[Mark, T], consumer: str) -> dict[str, T]:
        with self.mutex:
            return {key: row for (name, key), row in table.items() if name == consumer}

    async def count_ids(self, consumer: str) -> tuple[int, int]:
        """Count the inbox rows and key versions."""
        tables = self.tables
        return len(self._of(tables.inbox, consumer)), len(self._of(tables.versions, consumer))

    async def inbox_rows(
        self, consumer: str, *, after: InboxRow | None, limit: int
    ) -> Sequence[InboxRow]:
        """Return the next inbox rows."""
        inbox = self._of(self.tables.inbox, consumer).items()
        rows = (InboxRow(to_micros(at), digest(row_id), row_id) for row_id, at in inbox)
        return sorted(row for row in rows if after is None or row > after)[:limit]

    async def version_rows(
        self, consumer: str, *, after: VersionRow | None, limit: int
    ) -> Sequence[VersionRow]:
        """Return the next key versions."""
        rows = sorted(
            VersionRow(digest(key), key, row.number, row.gapless, to_micros(row.at))
            for key, row in self._of(self.tables.versions, consumer).items()
        )
        return [row for row in rows if after is None or row.key_hash > after.key_hash][:limit]

    async def handled_times(self, consumer: str, ids: Collection[str]) -> Mapping[str, datetime]:
        """Look the ids up in the inbox."""
        inbox = self._of(self.tables.inbox, consumer)
        return {message_id: inbox[message_id] for message_id in ids if message_id in inbox}

    async def types_of(self, ids: Collection[str]) -> Sequence[tuple[str, str, str]]:
        """Look the ids up in the outbox."""
        with self.mutex:
            messages = [row.message for row in self.tables.outbox.values()]
        return [(each.id, each.type, each.topic) for each in messages if each.id in ids]

    async def add_inbox_rows(self, consumer: str, rows: Sequence[InboxRow]) -> None:
        """Add inbox rows."""
        with self.mutex:
            for row in rows:
                self.tables.inbox.setdefault(
                    (consumer, row.message_id), from_micros(row.handled_at)
                )

    async def add_version_rows(self, consumer: str, rows: Sequence[VersionRow]) -> None:
        """Add key versions."""
        with self.mutex:
            for row in rows:
                known = self.tables.versions.get((consumer, row.key))
                if known is None or known.number < row.version:
                    self.tables.versions[consumer, row.key] = Version(
                        number=row.version, gapless=row.gapless, at=from_micros(row.changed_at)
                    )

    async def store_messages(self, consumer: str, kept: Sequence[Kept]) -> None:
        """Store the new messages."""
        del consumer
        with self.mutex:
            self.keep(kept)

    async def take_over_rows(
        self, rows: Sequence[Entry], *, in_place: bool, unmark: Mapping[str, datetime]
    ) -> None:
        """Reroute or copy the rows."""
        tables = self.tables
        await self.unmark(consumer_of(rows[0].route) or "", unmark)
        with self.mutex:
            for row in rows:
                is_new = (row.route, row.message.id) not in tables.ids
                old = tables.outbox.get(row.seq) if in_place else None
                if is_new and not in_place:
                    tables.append(row)
                elif is_new and old is not None:
                    tables.ids ^= {(old.route, old.message.id), (row.route, row.message.id)}
                    tables.change(row)
                elif old is not None and old.route != row.route:
                    tables.remove(old)

    async def unmark(self, consumer: str, ids: Mapping[str, datetime]) -> None:
        """Delete the inbox rows that are older than their times."""
        with self.mutex:
            for message_id, moment in ids.items():
                if is_before(self.tables.inbox.get((consumer, message_id)), moment):
                    del self.tables.inbox[consumer, message_id]

    async def delete_rows(self, seqs: Sequence[int]) -> None:
        """Delete outbox rows."""
        with self.mutex:
            for row in filter(None, map(self.tables.outbox.get, seqs)):
                self.tables.remove(row)

    async def delete_ids(self, consumer: str, *, limit: int) -> int:
        """Delete inbox rows or, once there are none, key versions."""
        with self.mutex:
            for table in (self.tables.inbox, self.tables.versions):
                if marks := [mark for mark in table if mark[0] == consumer][:limit]:
                    for mark in marks:
                        del table[mark]
                    return len(marks)
        return 0

    async def delete_schedules(self, consumer: str, names: Collection[str]) -> None:
        """Delete the records of periodic tasks."""
        with self.mutex:
            for name in names:
                self.tables.schedules.pop((consumer, name), None)

    async def delete_consumer(self, consumer: str, workers: Collection[str]) -> None:
        """Delete the small records."""
        tables = self.tables
        with self.mutex:
            for message_id in self._of(tables.starts, consumer):
                del tables.starts[consumer, message_id]
            tables.retentions.pop(consumer, None)
            cutoffs = {
                name: at for name, at in tables.pruned.inbox_before.items() if name != consumer
            }
            tables.pruned = replace(tables.pruned, inbox_before=cutoffs)
            tables.reserved_until.pop(consumer, None)
            tables.server_records.pop(consumer, None)
            for name in (*workers, all_workers(consumer)):
                tables.workers.pop(name, None)
                tables.cancels.pop(name, None)
