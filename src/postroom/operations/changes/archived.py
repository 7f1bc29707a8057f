"""Plan to publish archived messages again, with their ids."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import islice
from pathlib import Path

from postroom._internal.clock import to_micros
from postroom.errors import InvalidOperation, MessageNotFound, MessageTooLarge
from postroom.message import Entry, Limits, Message
from postroom.operations.archive.files import (
    FOLDER_FIX,
    decode_line,
    encode_line,
    folder_of,
    list_folders,
    read_file,
    require_folder,
)
from postroom.operations.changes.change import Plan
from postroom.operations.changes.execute import announce
from postroom.operations.changes.forecast import Replayed
from postroom.operations.changes.guard import age_risk, duplicate_window, require_bounds
from postroom.operations.changes.overtaking import overtaking_warnings
from postroom.operations.history import AuditHistory
from postroom.operations.notices import Notice, counted
from postroom.operations.positions import OriginalOrder, unknown_order
from postroom.operations.selection import (
    Selection,
    matching_sent,
    scan_rows,
    stored_ids,
    with_spellings,
)
from postroom.operations.sources import Sources
from postroom.store import Query, consumer_of
from postroom.store.reconciling import SentRow

_BATCH = 100


@dataclass
class ArchivePlan(Plan):
    """A `Plan` that reads the files for each step, so that no history is loaded."""

    files: Sequence[Path]
    order: OriginalOrder

    async def risk(self) -> str | None:
        """Check the age of the messages."""
        window = await duplicate_window(self.sources)
        start = to_micros(window.start)
        return age_risk(sum(row.due_at < start for row in self.order.selected()), window)

    async def run(self, actor: str) -> int:
        """Add the messages to the outbox, from where a relay publishes them."""
        store, done = self.sources.main.store, 0
        async for rows in self.batches():
            done += await store.restore(rows, actor=actor)
        announce(self.sources, "replay", done)
        if done < self.count:
            self.sources.warnings.append(_skipped(self.count - done))
        return done

    async def replayed(self) -> AsyncIterator[Replayed]:
        """Yield the messages."""
        async for rows in self.batches():
            for row in rows:
                yield Replayed(row.route, row.message)

    async def batches(self) -> AsyncIterator[list[Entry]]:
        """Yield the selected messages in order, each once, although several files may have it."""
        with closing(sqlite3.connect("")) as spool:  # a temporary file
            spool.execute("create table wanted (route, id, position, line, unique (route, id))")
            wanted = ((row.route, row.id, row.position) for row in self.order.selected())
            spool.executemany("insert into wanted values (?, ?, ?, null)", wanted)
            async for rows in _pages(self.files):
                lines = ((encode_line(row), row.route, row.message.id) for row in rows)
                spool.executemany("update wanted set line = ? where route = ? and id = ?", lines)
            sql = "select line, position from wanted where line is not null order by rowid"
            cursor = spool.execute(sql)
            while page := cursor.fetchmany(_BATCH):
                yield [replace(decode_line(line), seq=position) for line, position in page]


async def _pages(files: Sequence[Path]) -> AsyncIterator[list[Entry]]:
    """Yield the outbox rows in the files."""
    rows = (row for path in files for row in read_file(path))
    while page := list(islice(rows, _BATCH)):
        yield [row for row in page if consumer_of(row.route) is None]
        await asyncio.sleep(0)


def _skipped(count: int) -> Notice:
    text = f"skipped {counted(count, 'message')} that the outbox already has"
    return Notice(code="skipped", message=text)


def _find_files(
    archive: Path, outbox: str | None, *, by_id: bool
) -> tuple[list[Path], list[Notice]]:
    """Return the outbox's files, and the warnings about what is left out."""
    require_folder(archive)
    folder = folder_of(archive, outbox)
    listing = list_folders([folder])
    warnings = listing.warnings()
    if outbox is not None:
        outside = list_folders([archive])
        warnings += outside.warnings()
        if outside.files:
            text = f"the files directly in {archive} belong to no named outbox, and were not read"
            warnings.append(Notice(code="not_read", message=text))
    if not listing.files:
        text = f"{folder} has no archive files"
        # One of many outboxes may have had nothing to archive, and an id has its own error.
        is_idle_tenant = outbox is not None and any(archive.glob("outbox-*"))
        if not (is_idle_tenant or by_id):
            reasons = [text, *(notice.message for notice in warnings[:1])]
            raise InvalidOperation("; ".join(reasons), fix=FOLDER_FIX)
        warnings.append(Notice(code="not_archived", message=text, level="note"))
    return listing.files, warnings


async def _read_order(
    sources: Sources, files: Sequence[Path], selection: Selection, limit: int
) -> OriginalOrder:
    """Select the matches that the outbox lacks."""
    store = sources.main.store
    history = AuditHistory(store)
    await history.update()
    order = OriginalOrder(history)
    spellings = with_spellings(selection)
    matched_ids: set[str] = set()
    async for page in _pages(files):
        rows = list(map(SentRow.of, page))
        matches = set(matching_sent(rows, spellings))
        for entry, row in zip(page, rows, strict=True):
            if row in matches:
                _require_within_limits(entry.message, sources.postroom.settings.limits)
            order.add_archived(row, is_selected=row in matches)
        if ids := sorted({row.id for row in matches}):
            stored = [SentRow.of(entry) async for entry in scan_rows(store, Query(ids=ids))]
            in_outbox = [row for row in stored if consumer_of(row.route) is None]
            await order.add(in_outbox, is_selected=False)
        if selection.ids:
            matched_ids.update(ids)
    if selection.ids and (missing := stored_ids(selection, matched_ids)[1]):
        raise MessageNotFound(f"not in the archive: {', '.join(missing)}", ids=missing)
    if skipped := order.deselect_stored():
        sources.warnings.append(_skipped(skipped))
    await order.add_rest_of_keys()
    await order.sort(limit=limit)
    return order


def _require_within_limits(message: Message, limits: Limits) -> None:
    try:
        limits.check([message])
    except MessageTooLarge as error:
        problem = f"the archived message {message.id} cannot be replayed: {error.reason}"
        raise InvalidOperation(
            problem, fix="select the other messages, or raise the limit"
        ) from error


async def plan_archived(
    sources: Sources, limit: int, *, selection: Selection, archive: Path
) -> ArchivePlan:
    """Read all matches, so that a damaged file is refused before anything changes."""
    postroom = sources.postroom
    if selection.consumer is not None:
        raise InvalidOperation("an archived message goes to all its consumers: name none of them")
    require_bounds(selection)
    files, warnings = await asyncio.to_thread(
        _find_files, archive, postroom.name, by_id=bool(selection.ids)
    )
    sources.warnings += warnings
    order = await _read_order(sources, files, selection, limit)
    count = sum(1 for _ in order.selected())
    sources.warnings += unknown_order(order.doubtful_keys())
    sources.warnings += await overtaking_warnings(sources, order)
    return ArchivePlan(sources, count, files, order)
