"""Move old sent rows to the archive: write a file, sync it, then delete exactly its rows."""

import asyncio
from collections.abc import AsyncIterator, Container
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from postroom._internal.clock import to_micros
from postroom.message import Entry, is_sensitive
from postroom.operations.archive.files import encode_line, folder_of, write_file
from postroom.operations.history import AuditHistory
from postroom.operations.notices import Notice
from postroom.operations.positions import known_positions
from postroom.operations.sources import Database, Sources
from postroom.store import Store

_SCAN, _READ = 2000, 100
_FILE_BYTES = 16 * 2**20
"""Before compression."""
_UNREADABLE = Notice(code="not_archived", message="rows that cannot be read whole were kept")


async def archive_sent(
    sources: Sources,
    database: Database,
    archive: Path,
    *,
    before: datetime,
    kept: Container[int],
    actor: str,
) -> int:
    """Return the number of deleted rows; `kept` stay. After a crash, some are in two files."""
    store = database.store
    folder = folder_of(archive, sources.postroom.name, database.owner)
    lines: dict[int, bytes] = {}
    sensitive: list[int] = []  # such sent rows are deleted without a line
    deleted = size = 0

    async def flush() -> int:
        if lines:
            await asyncio.to_thread(write_file, folder, list(lines.values()))
        return await store.prune_rows([*lines, *sensitive], before=before, actor=actor)

    async for row, position in _old_rows(database.store, before):
        if row.seq in kept:
            continue
        if row.unreadable:
            sources.warnings.append(_UNREADABLE)
            continue
        if is_sensitive(row.message):
            sensitive.append(row.seq)
            continue
        lines[row.seq] = encode_line(replace(row, seq=position))
        if (size := size + len(lines[row.seq])) >= _FILE_BYTES:
            deleted += await flush()
            lines, sensitive, size = {}, [], 0
    return deleted + await flush()


async def _old_rows(store: Store, before: datetime) -> AsyncIterator[tuple[Entry, int]]:
    """Yield each row with its original position, or 0 if that is unknown."""
    history = AuditHistory(store)
    await history.update()
    seqs, cutoff = await store.sent_seqs(None), to_micros(before)
    next_seq = seqs.start
    while next_seq < seqs.stop and (page := await store.sent_rows(next_seq, limit=_SCAN)):
        next_seq = page[-1].seq + 1
        old = [row for row in page if row.sent_at < cutoff]
        positions = await known_positions(history, old)
        for start in range(0, len(old), _READ):
            for entry in await store.entries_at([row.seq for row in old[start : start + _READ]]):
                yield entry, positions.get(entry.seq, 0)
