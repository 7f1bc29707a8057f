"""Page through the blocked keys and scheduled messages of several databases."""

import heapq
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import islice

from postroom._internal.browsing import Place
from postroom._internal.clock import to_micros
from postroom._internal.running_rows import is_handed_over
from postroom.message import Entry, State
from postroom.operations.selection import count_rows, is_head, scan_rows
from postroom.operations.sources import Database, Sources
from postroom.store import Query, Store

_Rows = Mapping[Place, Entry | None]
"""In the order of the list; a `Browsable` store's rows are read only if the page shows them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedKey:
    """A key whose oldest message is parked, or waits for a retry or for an earlier version."""

    key: str
    head: Entry
    """That message's row, with its route, state and error."""
    held: int
    """The number of messages that are held behind it."""


@dataclass(frozen=True, slots=True)
class _Page:
    rows: Sequence[tuple[Database, Entry]]
    more: bool


async def blocked_page(
    sources: Sources, query: Query, offset: int, limit: int
) -> tuple[list[BlockedKey], bool]:
    """Return a page of blocked keys, and whether another follows."""

    async def first(database: Database, count: int) -> _Rows:
        store = database.store
        if (browsable := database.abilities.browsable) is not None:
            return dict.fromkeys(await browsable.blocked_heads(query, limit=count))
        found: dict[Place, Entry] = {}
        async for row in scan_rows(store, replace(query, states=(State.WAITING, State.DEAD))):
            if is_head(row):
                found[_place(row, row.created_at)] = row
            if len(found) == count:
                break
        return found

    async def counts(database: Database) -> Mapping[int, int]:
        own = [head for home, head in heads if home is database]
        if own and (store := database.abilities.browsable) is not None:
            return await store.held_behind([one.seq for one in own])
        return {one.seq: await _count_held(database.store, one) for one in own}

    page = await _page(sources, first, offset, limit)
    heads = [(home, row) for home, row in page.rows if is_head(row) and not is_handed_over(row)]
    held = await sources.each(counts)
    return [
        BlockedKey(key=head.message.key or "", head=head, held=held[home].get(head.seq, 0))
        for home, head in heads
        if home in held
    ], page.more


async def scheduled_page(
    sources: Sources, query: Query, offset: int, limit: int
) -> tuple[list[Entry], bool]:
    """Return a page of scheduled messages, and whether another follows."""

    async def first(database: Database, count: int) -> _Rows:
        store = database.store
        if (browsable := database.abilities.browsable) is not None:
            return dict.fromkeys(await browsable.next_scheduled(query, limit=count))
        found: list[tuple[Place, Entry]] = []
        async for row in scan_rows(store, replace(query, states=(State.SCHEDULED,))):
            found.append((_place(row, row.due_at), row))
            if len(found) == 2 * count:
                found = sorted(found)[:count]
        return dict(sorted(found)[:count])

    page = await _page(sources, first, offset, limit)
    return [row for _, row in page.rows if row.state is State.SCHEDULED], page.more


async def _page(
    sources: Sources, first: Callable[[Database, int], Awaitable[_Rows]], offset: int, limit: int
) -> _Page:
    async def load(database: Database) -> Mapping[int, Entry | None]:
        own = [place for place, home in shown if home is database]
        if own and (store := database.abilities.browsable) is not None:
            return {one.seq: one for one in await store.entries_at([one.seq for one in own])}
        return {one.seq: found[database][one] for one in own}

    found = await sources.each(lambda database: first(database, offset + limit + 1))
    homes = {place: home for home, rows in reversed(found.items()) for place in rows}
    merged = dict.fromkeys(heapq.merge(*found.values()))
    shown = [(place, homes[place]) for place in islice(merged, offset, offset + limit)]
    loaded = await sources.each(load)
    rows = [(home, row) for place, home in shown if (row := loaded.get(home, {}).get(place.seq))]
    return _Page(rows, more=len(merged) > offset + limit)


def _place(row: Entry, at: datetime | None) -> Place:
    return Place(to_micros(at) if at else 0, row.seq, row.route)


async def _count_held(store: Store, head: Entry) -> int:
    """Count the held rows with the head's route and key."""
    behind = Query(states=(State.HELD,), route=head.route, key=head.message.key)
    return await count_rows(store, behind)
