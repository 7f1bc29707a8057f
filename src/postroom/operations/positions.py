"""Put messages back into the original order of their keys, for every recovery command.

A message's position is the seq that it had before any replay. If that was not recorded for some
message, its key is ordered by the times at which the messages became due.
"""

import asyncio
import sqlite3
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from postroom._internal.clock import to_micros
from postroom.errors import InvalidOperation
from postroom.message import State
from postroom.operations.history import AuditHistory
from postroom.operations.notices import Notice
from postroom.operations.selection import ALL, scan_rows
from postroom.store import Query, Store, consumer_of, inbox_route
from postroom.store.reconciling import SentRow

_PAGE = 500
_SCAN = 20_000
_FEW_KEYS = 5
"""Up to this many keys are each searched by the database; more share one scan."""
_FIRST_LINE = -(2**62)
"""Archived lines are numbered from here, so that they precede every seq."""
_SCHEMA = """
pragma journal_mode = off;
create table message (
    route, id, key, type, topic, due_at, sent_at, line, seq, position, is_exact, is_selected,
    unique (route, id)
);
create index selected_keys on message (key) where is_selected;
"""
_ADD = """
insert into message values (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
on conflict (route, id) do update
set seq = coalesce(seq, excluded.seq), is_selected = is_selected or excluded.is_selected
"""
_SORT = """
delete from message where not is_selected
    and not exists (select 1 from message as other where other.key = message.key and is_selected);

-- A restored database uses seqs again, so a later put can get a lower one than an archived row.
update message set is_exact = 0 where key in (
    select key from (
        select key, lag(due_at) over by_position > sent_at
            and lag(coalesce(line, seq)) over by_position > line as is_contradicted
        from message where key is not null
        window by_position as (partition by key order by position, coalesce(line, seq))
    ) where is_contradicted
);

-- The number of a line says nothing about its place among seqs.
create table estimated as select key from message where key is not null group by key
having not min(is_exact) or min(position) < 0 and max(position) > 0;

-- In an estimated key, a message moves up to the lowest position of those that were due after it.
create table ranked as select * from message order by
    case when key in estimated
        then min(position) over (partition by key order by due_at desc, position desc)
        else position
    end,
    due_at, position;
drop table message;
"""
_DOUBTFUL_KEYS = """
select distinct key from (
    select key, lag(position) over by_rank > position or lag(due_at) over by_rank = due_at and (
        not is_exact or not lag(is_exact) over by_rank
        or lag(position) over by_rank < 0 and position > 0
    ) as is_doubtful
    from ranked where key in estimated window by_rank as (partition by key, route order by rowid)
) where is_doubtful
"""
_RANKED = """
select rowid, route, id, key, type, topic, due_at, sent_at, seq,
    case when is_exact then max(position, 0) else 0 end, is_selected
from ranked
"""


class Ranked(NamedTuple):
    """A message without its content; times are microseconds."""

    rank: int
    route: str
    id: str
    key: str | None
    type: str
    topic: str
    due_at: int
    sent_at: int
    seq: int | None
    """None if it was seen only in an archive."""
    position: int
    """0 if it is unknown."""
    is_selected: bool


class OriginalOrder:
    """Sorts any number of messages in a temporary file: add them, call `sort`, then read."""

    def __init__(self, history: AuditHistory) -> None:
        """`history` is that of the store, and up to date."""
        self._history = history
        self._line = _FIRST_LINE
        self._file = sqlite3.connect("", check_same_thread=False)  # deleted when it is closed
        self._file.executescript(_SCHEMA)
        weakref.finalize(self, self._file.close)

    async def add(self, rows: Sequence[SentRow], *, is_selected: bool = True) -> None:
        """Add rows of the store."""
        positions = await known_positions(self._history, rows)
        for row in rows:
            place = (None, row.seq, positions.get(row.seq, row.seq), row.seq in positions)
            self._file.execute(_ADD, (*_columns(row), *place, is_selected))

    def add_archived(self, row: SentRow, *, is_selected: bool) -> None:
        """Add the next line of an archive; its `seq` is its position, or 0 if it has none."""
        self._line += 1
        # Only the database that pruned the row knows whether it was replayed before.
        is_exact = row.seq > 0 or (
            row.sent_at < to_micros(self._history.sent_cutoff)
            and not self._history.replays.may_have_moved(row)
        )
        place = (self._line, None, row.seq or self._line, is_exact)
        self._file.execute(_ADD, (*_columns(row), *place, is_selected))

    def deselect_stored(self) -> int:
        """Keep only those selected that the store lacks; return the number of the others."""
        sql = "update message set is_selected = 0 where is_selected and seq is not null"
        return self._file.execute(sql).rowcount

    async def add_rest_of_keys(self) -> None:
        """Add the outbox rows of the selected keys, from the first selected position on."""
        sql = (
            "select key, min(max(position, 0) * is_exact) as start from message "
            "where is_selected and key is not null group by key order by start limit ?"
        )
        starts = self._file.execute(sql, [_FEW_KEYS + 1]).fetchall()
        if len(starts) > _FEW_KEYS:
            starts = [(None, starts[0][1])]
        for key, start in starts:
            query = Query(key=key, after_seq=max(start - 1, 0))
            async for page in ordered_pages(self._history.store, query):
                await self.add(list(filter(self._shares_key, page)), is_selected=False)

    def _shares_key(self, row: SentRow) -> bool:
        sql = "select 1 from message where key = ? and is_selected"
        is_outbox_row = consumer_of(row.route) is None
        return is_outbox_row and self._file.execute(sql, [row.key]).fetchone() is not None

    async def sort(self, *, limit: int = ALL) -> None:
        """Rank the messages; only the first `limit` selected ones stay selected."""
        if sqlite3.sqlite_version_info < (3, 25):  # the first with window functions
            raise InvalidOperation(
                f"sorting messages needs SQLite 3.25, and this Python has {sqlite3.sqlite_version}",
                fix="upgrade the SQLite library or Python",
            )
        if self._file.total_changes > _SCAN:  # a relay may share the event loop
            await asyncio.to_thread(self._file.executescript, _SORT)
        else:
            self._file.executescript(_SORT)
        sql = (
            "update ranked set is_selected = 0 where rowid in "
            "(select rowid from ranked where is_selected order by rowid limit -1 offset ?)"
        )
        self._file.execute(sql, [limit])

    def selected(self) -> Iterator[Ranked]:
        """Yield the selected messages in order."""
        return map(Ranked._make, self._file.execute(f"{_RANKED} where is_selected order by rowid"))

    def doubtful_keys(self) -> Iterator[str]:
        """Yield the keys whose estimated order has a tie, or differs from the stored one."""
        return (key for (key,) in self._file.execute(_DOUBTFUL_KEYS))

    async def arrivals(
        self, inbox: Store | None, consumer: str, expects: Callable[[Ranked], bool]
    ) -> AsyncGenerator[tuple[Ranked, bool]]:
        """Yield the expected messages key by key, with whether each is handled or stored."""
        cursor = self._file.execute(f"{_RANKED} where key is not null order by key, rowid")
        while page := cursor.fetchmany(_PAGE):
            rows = list(filter(expects, map(Ranked._make, page)))
            absent = {row.id for row in rows}
            if absent and inbox is not None:
                # First, because a message leaves the stored rows only after it has its inbox row.
                query = Query(route=inbox_route(consumer), ids=sorted(absent))
                selected = {row.id for row in rows if row.is_selected}
                async for entry in scan_rows(inbox, query):
                    # A parked message keeps its place, so whatever is sent now waits behind it.
                    keeps_place = entry.blocks and entry.message.id not in selected
                    if entry.state is not State.DEAD or keeps_place:
                        absent.discard(entry.message.id)
                absent = await inbox.unmarked(consumer, sorted(absent))
            for row in rows:
                yield row, row.id not in absent


def _columns(row: SentRow) -> tuple[object, ...]:
    return row.route, row.id, row.key, row.type, row.topic, row.due_at, row.sent_at


async def known_positions(history: AuditHistory, rows: Sequence[SentRow]) -> dict[int, int]:
    """Return the rows' positions by seq, except those that a replay may have lost."""
    seqs = [row.seq for row in rows]
    moved = await history.store.first_seqs(seqs) if seqs else {}
    replays = history.replays_without_positions
    return {row.seq: moved.get(row.seq, row.seq) for row in rows if not replays.may_have_moved(row)}


async def ordered_pages(
    store: Store, query: Query, limit: int = ALL
) -> AsyncIterator[Sequence[SentRow]]:
    """Yield the first `limit` matches that are neither scheduled nor dead, in `seq` order."""
    while limit > 0:
        page = await store.ordered_rows(query, limit=min(limit, _SCAN))
        yield page
        if len(page) < _SCAN:
            return
        limit -= _SCAN
        query = replace(query, after_seq=page[-1].seq)


def unknown_order(keys: Iterator[str]) -> list[Notice]:
    """Return the warning about these doubtful keys, if there are any."""
    if (key := next(keys, None)) is None:
        return []
    others = "" if next(keys, None) is None else " (and others)"
    message = (
        f"the original order of the key {key[:100]!r}{others} is not recorded, so its messages are "
        "sorted by the time of their put, and may take effect out of order"
    )
    return [Notice(code="out_of_order", message=message)]
