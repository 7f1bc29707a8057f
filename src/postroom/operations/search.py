"""Find messages in every state and in several databases, newest first, page by page."""

import heapq
import re
from collections import deque
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from itertools import islice

from postroom._internal.arguments import check_fields
from postroom.app import Postroom
from postroom.chain import CORRELATION, header_of, trace_of
from postroom.consumer import Consumer
from postroom.errors import InvalidOperation
from postroom.message import Entry, Message, State
from postroom.operations.notices import Notice
from postroom.operations.selection import UNSTORABLE, Selection, row_identity
from postroom.operations.sources import Database, Sources
from postroom.store import Query, Searchable, Store, consumer_of

CLOCK_SKEW = timedelta(minutes=5)
"""How much older than its cause a message may appear in another database."""
_PAGE = 500
_UNESCAPED = re.compile(r"[A-Za-z0-9_.:-]+")
"""Text that every JSON encoder writes as it is."""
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
    postroom: Postroom,
    search: Search,
    consumers: Sequence[Consumer],
    *,
    limit: int,
    cursor: str | None,
) -> SearchResult:
    """Return the page that starts at the cursor."""
    sources = await Sources(postroom, consumers).open()
    positions = dict(zip(sources.databases, _parse(cursor, len(sources.databases)), strict=True))

    if search.correlation_id is not None and search.since is None and search.until is None:
        search = replace(search, since=await _start_of_chain(sources, search.correlation_id))

    async def read(database: Database) -> Sequence[Entry]:
        return await _matches(database.store, search, positions[database], limit + 1)

    found = await sources.each(read)
    await sources.check_migrations()
    merged = heapq.merge(*found.values(), key=_created, reverse=True)
    page = dict(islice({row_identity(one): one for one in merged}.items(), limit))
    more = False
    for database, entries in found.items():
        rest = [one for one in entries if row_identity(one) not in page]
        positions[database] = rest[0].seq + 1 if rest else 0
        more = more or bool(rest)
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


async def newest(
    store: Store,
    query: Query,
    *,
    limit: int,
    before_seq: int | None = None,
    header: tuple[str, str] | None = None,
) -> list[Entry]:
    """Return the matching rows with the highest seqs; `header` is a name and its value."""

    def has_header(entry: Entry) -> bool:
        return header is None or header_of(entry.message.headers, header[0]) == header[1]

    if not isinstance(store, Searchable):
        # `find` starts at the oldest row, so all matches must be read.
        last: deque[Entry] = deque(maxlen=limit)
        while True:
            read = await store.find(query, limit=_PAGE)
            rows = [one for one in read if before_seq is None or one.seq < before_seq]
            last.extend(filter(has_header, rows))
            if len(rows) < _PAGE:
                return list(reversed(last))
            query = replace(query, after_seq=rows[-1].seq)
    text = max(_UNESCAPED.findall(header[1]), key=len, default="") if header else ""
    size = limit if header is None else max(limit, _PAGE)
    found: list[Entry] = []
    while True:
        read = await store.search(query, limit=size, before_seq=before_seq, header_text=text)
        found += filter(has_header, read)
        if len(found) >= limit or len(read) < size:
            return found[:limit]
        before_seq = read[-1].seq


async def _start_of_chain(sources: Sources, first_id: str) -> datetime | None:
    """Return a time before the chain's first message, so that older rows need not be read."""
    found = await sources.each(lambda one: one.store.find(Query(ids=[first_id]), limit=_PAGE))
    rows = (one for entries in found.values() for one in entries if not consumer_of(one.route))
    return min((one.created_at - CLOCK_SKEW for one in rows if one.created_at), default=None)


async def _matches(store: Store, search: Search, before_seq: int | None, limit: int) -> list[Entry]:
    if before_seq == 0:
        return []
    query = Query(
        states=[State(one) for one in search.states],
        route=search.route,
        key=search.key,
        type=search.type,
        created_from=search.since,
        created_before=search.until,
    )
    if (correlation := search.correlation_id) is None:
        return await newest(store, query, limit=limit, before_seq=before_seq)
    header, first = (CORRELATION, correlation), replace(query, ids=[correlation])
    found = await newest(store, query, limit=limit, before_seq=before_seq, header=header)
    found += await newest(store, first, limit=limit, before_seq=before_seq)
    return sorted({one.seq: one for one in found}.values(), key=lambda one: -one.seq)[:limit]


def _parse(cursor: str | None, count: int) -> Sequence[int | None]:
    if cursor is None:
        return [None] * count
    if not _CURSOR.fullmatch(cursor) or cursor.count(".") + 1 != count:
        raise InvalidOperation(
            f"{cursor!r:.80} is not a cursor of this search",
            fix="use that of the previous page, with the same consumers",
        )
    return [None if part == "x" else int(part) for part in cursor.split(".")]


def _created(entry: Entry) -> datetime:
    return entry.created_at or datetime.min.replace(tzinfo=UTC)
