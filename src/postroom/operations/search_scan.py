"""Search one store, completely or in ranges of seqs.

No index has the creation time, the type or the headers. Seqs mostly grow with time, but a replayed
or scheduled row gets a new one, so whoever leaves out a range must tell the operator.
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import partial

from postroom._internal.clock import from_micros, to_micros
from postroom.message import Entry, State
from postroom.message.chain import header_of
from postroom.store import Query, Store

CLOCK_SKEW = timedelta(minutes=5)
"""How far the clocks of producers and databases may differ."""
_STEP = 50_000
"""The seqs that one step reads; a search among fewer is always complete."""
_NEAR = 5000
"""The seqs that are read on either side of a time."""
_PAGE = 500
_UNESCAPED = re.compile(r"[A-Za-z0-9_.:-]+")
"""Text that every JSON encoder writes as it is."""

Header = tuple[str, str]
"""A name and its value."""
_Read = Callable[..., Awaitable[Sequence[Entry]]]


@dataclass(slots=True, kw_only=True)
class Scan:
    """Collects up to `limit` matches from one store, in descending order of seq."""

    store: Store
    query: Query
    header: Header | None
    limit: int
    position: int | None
    """The seq below which nothing has been read; None at the start, and 0 at the end."""
    entries: list[Entry] = field(default_factory=list)
    reached: datetime | None = None
    """When the next row to read was put."""
    skipped: bool = False
    """Whether the rows after the period were looked up only by the time in their ids."""
    _floor: int = 0
    """An estimate of the seq at which the period starts."""

    @property
    def unfinished(self) -> bool:
        """Whether matches are missing, and rows are left."""
        return self.position != 0 and len(self.entries) < self.limit

    @property
    def active(self) -> bool:
        """Whether another step is likely to find more."""
        return self.unfinished and (self.position or 0) > self._floor

    async def start(self, *, quick: bool) -> None:
        """Search completely, unless `quick` is set and that could take long."""
        store, query = self.store, self.query
        if self.position == 0:
            return
        indexed = query.key is not None or State.SENT not in (query.states or list(State))
        if quick and not indexed:
            end = await _end(store)
            start = await _start(store, query, end)
            if end - start > _STEP:
                self.position = min(self.position or end, end)
                self._floor = start if start < self.position else 0
                await self._skip_to_period(store, start, self.position)
                await self.step()
                return
        await self._read(query)
        self.position = 0

    async def step(self) -> None:
        """Read the next range."""
        if self.active and self.position:
            store = self.store
            after = max(self.position - _STEP, self._floor, 1) - 1
            await self._read(replace(self.query, after_seq=after), store.search_range)
            # Continuing at the next row passes over a pruned gap in one step.
            rows = await store.search_range(Query(), limit=1, before_seq=after + 1)
            self.position, self.reached = (
                (rows[0].seq + 1, rows[0].created_at) if rows else (0, None)
            )

    async def _skip_to_period(self, store: Store, start: int, position: int) -> None:
        """Of the rows after the period, read only those whose UUIDv7 was made in it."""
        since, until = self.query.created_from, self.query.created_before
        if until is None or (last := await store.seq_at(until)) is None:
            return
        last = max(last, start) + _NEAR
        # The ids of a long period would take longer to read than a few steps.
        if position - last > _STEP and last - start < 4 * _STEP:
            ids = (
                "" if since is None else _first_id(since, -CLOCK_SKEW),
                _first_id(until, CLOCK_SKEW),
            )
            by_id = partial(store.search_range, id_range=ids)
            await self._read(replace(self.query, after_seq=last), by_id)
            self.position, self.skipped = last + 1, True

    async def _read(self, query: Query, read: _Read | None = None) -> None:
        limit = self.limit - len(self.entries)
        before = self.position
        self.entries += await newest(
            self.store, query, limit=limit, before_seq=before, header=self.header, read=read
        )


async def newest_near(
    store: Store, query: Query, moments: Iterable[datetime], *, limit: int, header: Header
) -> tuple[list[Entry], bool]:
    """Return the matches put around these times, and whether other rows were left out."""
    read = partial(newest, store, limit=limit, header=header)
    if (end := await _end(store)) <= _STEP:
        return await read(query), False
    floor = await store.seq_before(query.created_from or from_micros(0))
    # A clock that was set back can make only the first of these too high.
    floor = min(floor, await _start(store, query, end)) if query.created_from else floor
    if end - floor <= _STEP:
        return await read(replace(query, after_seq=floor), read=store.search_range), False
    position = end
    entries: list[Entry] = []
    for seq in sorted({await store.seq_at(moment) or end for moment in moments}, reverse=True):
        part, before = replace(query, after_seq=max(seq - _NEAR, 0)), min(seq + _NEAR, position)
        entries += await read(part, before_seq=before, read=store.search_range)
        position = part.after_seq + 1
    return entries[:limit], True


async def newest(
    store: Store,
    query: Query,
    *,
    limit: int,
    before_seq: int | None = None,
    header: Header | None = None,
    read: _Read | None = None,
) -> list[Entry]:
    """Return the matching rows with the highest seqs; `read` replaces the store's `search`."""

    def has_header(entry: Entry) -> bool:
        return header is None or header_of(entry.message.headers, header[0]) == header[1]

    read, text = read or store.search, _header_text(header[1]) if header else ""
    size = limit if header is None else max(limit, _PAGE)
    matches: list[Entry] = []
    while True:
        page = await read(query, limit=size, before_seq=before_seq, header_text=text)
        matches += filter(has_header, page)
        if len(matches) >= limit or len(page) < size:
            return matches[:limit]
        before_seq = page[-1].seq


def _header_text(value: str) -> str:
    """Return text that the stored headers have if one has this value."""
    text: str = max(_UNESCAPED.findall(value), key=len, default="")
    # Without quotes, a search for order-1 would load the rows of order-10, order-11 and so on.
    return f'"{text}"' if text == value else text


async def _end(store: Store) -> int:
    """Return a seq above all rows."""
    rows = await store.search_range(Query(), limit=1)
    return rows[0].seq + 1 if rows else 0


async def _start(store: Store, query: Query, end: int) -> int:
    """Estimate the lowest seq of a match."""
    if query.created_from is None:
        return 0
    return max((await store.seq_at(query.created_from) or end) - _NEAR, 0)


def _first_id(moment: datetime, margin: timedelta) -> str:
    """Return the start of every UUIDv7 that is made at this time plus the margin."""
    digits = f"{max(to_micros(moment) // 1000 + margin // timedelta(milliseconds=1), 0):012x}"
    return f"{digits[:8]}-{digits[8:]}"
