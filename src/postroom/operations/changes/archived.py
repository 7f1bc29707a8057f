"""Plan to publish archived messages again, with their ids."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from postroom._internal.clock import to_micros
from postroom._internal.observers import Observers
from postroom._internal.reconciling import SentRow
from postroom.errors import InvalidOperation, MessageNotFound
from postroom.events import DeskActed
from postroom.message import Entry
from postroom.operations.archive.files import files_in, folder_of, read_file
from postroom.operations.archive.writing import archivable
from postroom.operations.changes.forecast import Replayed
from postroom.operations.changes.guard import age_risk, duplicate_window, require_bounds
from postroom.operations.changes.model import ReplayProgress
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import Selection, matching_sent, stored_ids, with_spellings
from postroom.operations.sources import Sources

_BATCH = 100


@dataclass(slots=True)
class ArchivePlan:
    """A `Plan` that reads the files for each step, so that no history is loaded."""

    sources: Sources
    files: Sequence[Path]
    selection: Selection
    count: int
    oldest: int = 2**63
    """When the first of the messages became due, in microseconds."""
    progress: ReplayProgress | None = None

    async def refresh(self) -> None:
        """Do nothing: the files do not change."""

    async def risk(self) -> str | None:
        """Check the age of the messages."""
        window, old = await duplicate_window(self.sources), 0
        if self.oldest < (start := to_micros(window.start)):
            async for rows in self.batches():
                old += sum(SentRow.of(row).due_at < start for row in rows)
        return age_risk(old, window)

    async def run(self, actor: str) -> int:
        """Add the messages to the outbox, from where a relay publishes them."""
        store, done = archivable(self.sources.main.store), 0
        async for rows in self.batches():
            done += await store.restore(rows, actor=actor)
        if done:
            Observers(self.sources.postroom.observers).emit(DeskActed(action="replay", count=done))
        if done < self.count:
            text = f"skipped {counted(self.count - done, 'message')} that the outbox already has"
            self.sources.warnings.append(Notice(code="skipped", message=text))
        return done

    async def replayed(self) -> AsyncIterator[Replayed]:
        """Yield the messages."""
        async for rows in self.batches():
            for row in rows:
                yield Replayed(row.route, row.message)

    async def batches(self) -> AsyncIterator[list[Entry]]:
        """Yield the first `count` matches, each once, although several files may have it."""
        rows, left = (row for path in self.files for row in read_file(path)), self.count
        with closing(sqlite3.connect("")) as seen:  # a temporary file
            seen.execute("create table seen (id primary key) without rowid")
            add = "insert or ignore into seen values (?)"
            while left and (page := {SentRow.of(row): row for row in islice(rows, _BATCH)}):
                matches = matching_sent(list(page), self.selection)
                if new := [page[row] for row in matches if seen.execute(add, [row.id]).rowcount]:
                    yield new[:left]
                    left = max(left - len(new), 0)
                await asyncio.sleep(0)


async def plan_archived(
    sources: Sources, limit: int, *, selection: Selection, archive: Path
) -> ArchivePlan:
    """Read all matches, so that a damaged file is refused before anything changes."""
    postroom = sources.postroom
    if selection.consumer is not None:
        raise InvalidOperation("an archived message goes to all its consumers: name none of them")
    require_bounds(selection)
    archivable(postroom.store)
    if not await asyncio.to_thread(archive.is_dir):
        raise InvalidOperation(f"{archive} is not a folder", fix="give that of `prune --archive`")
    if not (files := files_in(folder := folder_of(archive, postroom.name))):
        text = f"{folder} has no archive files"
        sources.warnings.append(Notice(code="not_archived", message=text, level="note"))
    plan = ArchivePlan(sources, files, with_spellings(selection), limit)
    count, ids = 0, set[str]()
    async for rows in plan.batches():
        count += len(rows)
        plan.oldest = min(plan.oldest, *(SentRow.of(row).due_at for row in rows))
        ids.update(row.message.id for row in rows if selection.ids)
    if selection.ids and count < limit and (missing := stored_ids(selection, ids)[1]):
        raise MessageNotFound(f"not in the archive: {', '.join(missing)}", ids=missing)
    plan.count = count
    return plan
