"""Find messages in every state and in several databases, newest first, page by page."""

import heapq
import re
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import islice

from postroom._internal.arguments import check_fields
from postroom.errors import InvalidOperation
from postroom.message import Entry, Message, State
from postroom.message.chain import CORRELATION, trace_of
from postroom.operations.dead.sources import NEVER
from postroom.operations.notices import Notice
from postroom.operations.search_scan import CLOCK_SKEW, Scan, newest
from postroom.operations.selection import UNSTORABLE, Selection, row_identity
from postroom.operations.sources import Database, Sources
from postroom.operations.task_types import with_full_type
from postroom.store import Query, consumer_of

_QUICK_SECONDS = 1.0
"""After this time, a quick search starts no further step."""
_PAGE = 500
_CURSOR = re.compile(r"(?:\d{1,18}|x)(?:\.(?:\d{1,18}|x))*", re.ASCII)
"""For each database, the seq below which the next page starts; `x` for its newest row."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Search:
    """The messages to find; all given fields must match. Raises InvalidOperation."""

    key: str | None = None
    type: str | None = None
    states: Collection[State] = ()
    """Any of these; by default all."""
    route: str | None = None
    """An outbox route, or `inbox:NAME` for a consumer's stored messages."""
    correlation_id: str | None = None
    """Matches the header `correlation-id`, and the id of the message that began the chain."""
    since: datetime | None = None
    """When the message was put, or stored by a consumer; inclusive."""
    until: datetime | None = None
    """Exclusive."""

    def __post_init__(self) -> None:
        """Reject fields that cannot match."""
        if isinstance(self.states, Iterable) and not isinstance(self.states, str):
            object.__setattr__(self, "states", tuple(self.states))
        check_fields(self, InvalidOperation)
        Selection(since=self.since, until=self.until)  # has the same rules for times
        if self.correlation_id == "":
            raise InvalidOperation("the correlation id is empty", fix="give one, or omit it")
        for name in ("key", "type", "route", "correlation_id"):
            if UNSTORABLE.search(getattr(self, name) or ""):
                raise InvalidOperation(f"{name} has a NUL or a lone surrogate, which no row has")


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchResult:
    """One page of matching rows."""

    entries: Sequence[Entry]
    """Newest first. A message has one row in the outbox, and one in each inbox that stores it."""
    next_cursor: str | None
    """Continues the same search; None on the last page."""
    warnings: Sequence[Notice] = ()


async def find_messages(
    sources: Sources, search: Search, *, limit: int, cursor: str | None, quick: bool
) -> SearchResult:
    """Return the page that starts at the cursor."""
    await sources.open()
    positions = dict(zip(sources.databases, _parse(cursor, len(sources.databases)), strict=True))

    if search.correlation_id is not None and search.since is None and search.until is None:
        search = replace(search, since=await _start_of_chain(sources, search.correlation_id))

    query = await with_full_type(sources, _query(search), quick=quick)
    correlation = search.correlation_id
    header = None if correlation is None else (CORRELATION, correlation)
    scans = {
        database: Scan(
            store=database.store, query=query, header=header, limit=limit + 1, position=seq
        )
        for database, seq in positions.items()
    }

    async def matches(database: Database) -> Sequence[Entry]:
        scan = scans[database]
        rows = {row.seq: row for row in scan.entries}
        if correlation is not None:
            first, before = replace(query, ids=[correlation]), positions[database]
            by_id = await newest(scan.store, first, limit=scan.limit, before_seq=before)
            rows |= {row.seq: row for row in by_id if row.seq >= (scan.position or 0)}
        return sorted(rows.values(), key=lambda row: -row.seq)[: scan.limit]

    deadline = time.monotonic() + _QUICK_SECONDS
    running = await sources.each(lambda database: scans[database].start(quick=quick))
    while any(scans[database].active for database in running) and time.monotonic() < deadline:
        running = await sources.each(lambda database: scans[database].step())
    results = await sources.each(matches)
    merged = heapq.merge(*results.values(), key=lambda row: row.created_at or NEVER, reverse=True)
    page = dict(islice({row_identity(row): row for row in merged}.items(), limit))
    for database, entries in results.items():
        rest = [row for row in entries if row_identity(row) not in page]
        positions[database] = rest[0].seq + 1 if rest else scans[database].position
        sources.warnings += _left_out(database, scans[database])
    more = any(positions[database] for database in results)
    following = ".".join("x" if one is None else str(one) for one in positions.values())
    return SearchResult(
        entries=tuple(page.values()),
        next_cursor=following if more else None,
        warnings=sources.notices,
    )


def trace_id_of(message: Message) -> str | None:
    """Return the trace id in the header `traceparent`; None if that is missing or malformed."""
    found = trace_of(message.headers)
    return None if found is None else found[0][3:35]


async def _start_of_chain(sources: Sources, first_id: str) -> datetime | None:
    """Return a time before the chain's first message, so that older rows need not be read."""
    found = await sources.each(lambda one: one.store.find(Query(ids=[first_id]), limit=_PAGE))
    rows = (one for entries in found.values() for one in entries if not consumer_of(one.route))
    return min((one.created_at - CLOCK_SKEW for one in rows if one.created_at), default=None)


def _left_out(database: Database, scan: Scan) -> Iterator[Notice]:
    if scan.skipped:
        text = (
            f"later rows of {database.title} were looked up by the time in their ids; a message "
            "with a custom id may be missing if it was replayed or scheduled, or a clock jumped"
        )
        yield Notice(code="search_bounded", message=text, level="note")
    if scan.unfinished:
        reached = f"a row of {scan.reached:%Y-%m-%d %H:%M} UTC" if scan.reached else "this page"
        text = f"{database.title} was searched back to {reached}; the next page continues there"
        if scan.reached and (since := scan.query.created_from) and scan.reached < since:
            text += ", but that is before the time that was searched for"
        yield Notice(code="search_paused", message=text, level="note")


def _query(search: Search) -> Query:
    return Query(
        states=[State(one) for one in search.states],
        route=search.route,
        key=search.key,
        type=search.type,
        created_from=search.since,
        created_before=search.until,
    )


def _parse(cursor: str | None, count: int) -> Sequence[int | None]:
    if cursor is None:
        return [None] * count
    if not _CURSOR.fullmatch(cursor) or cursor.count(".") + 1 != count:
        raise InvalidOperation(
            f"{cursor!r:.80} is not a cursor of this search",
            fix="use that of the previous page, with the same consumers",
        )
    return [None if part == "x" else int(part) for part in cursor.split(".")]
