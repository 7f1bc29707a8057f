"""`Lists`: pages of dead messages, blocked keys, scheduled messages and the audit log.

The groups of dead rows are cached, so a process must be restarted after someone has edited dead
rows in SQL.
"""

import heapq
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice

from postroom._internal.arguments import check_arguments
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.desk.running_rows import is_handed_over
from postroom.errors import InvalidOperation
from postroom.message import Entry, State
from postroom.operations.dead.groups import DeadListing, dead_listing
from postroom.operations.dead.index import DeadIndex
from postroom.operations.dead.scan import MessageScan, Scope
from postroom.operations.notices import Notice
from postroom.operations.selection import (
    ALL,
    UNSTORABLE,
    Selection,
    checked_limit,
    is_head,
    query_of,
    with_spellings,
)
from postroom.operations.sources import Database, Sources
from postroom.operations.task_types import with_task_type
from postroom.store import AuditRecord, Store
from postroom.store.browsing import Place

__all__ = ["BlockedKey", "DeadListing", "Listing", "Lists"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing[T]:
    """One page of a list."""

    items: Sequence[T]
    more: bool
    """Whether another page follows."""
    warnings: Sequence[Notice] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedKey:
    """A key whose oldest message is parked, or waits for a retry or for an earlier version."""

    key: str
    head: Entry
    """That message's row, with its route, state and error."""
    held: int
    """The number of messages that are held behind it."""


class Lists:
    """Paged lists across the configured database and the consumers' own; they change nothing.

    Keep one object for as long as the `Postroom` is open: it caches the causes of dead rows. Tasks
    of one event loop may share it. A consumer's database that is down is a warning.
    """

    def __init__(self, postroom: Postroom, consumers: Sequence[Consumer] = ()) -> None:
        """Use the store and brokers of `postroom`, and the stores of `consumers`."""
        check_arguments(Lists.__init__, InvalidOperation, postroom=postroom, consumers=consumers)
        self._postroom = postroom
        self._consumers = tuple(consumers)
        self._indexes: dict[int, DeadIndex] = {}
        """By the identity of the store, which need not be hashable."""

    async def dead(
        self,
        selection: Selection | None = None,
        *,
        cause: str | None = None,
        offset: int = 0,
        limit: int = 50,
        passive: bool = True,
    ) -> DeadListing:
        """Return the dead messages, newest first, and the groups of `Operations.dead_groups`.

        `cause` is the id of a group; an unknown one matches nothing. With `passive`, dead letters
        that a broker can only read by taking them are left out, with a warning. Raises
        MessageNotFound if a selected id is not dead, and ConsumerNotFound.
        """
        check_arguments(Lists.dead, InvalidOperation, cause=cause, passive=passive)
        selection = _checked(selection)
        offset, limit = _bounds(offset, limit)
        sources = await Sources(self._postroom, self._consumers, passive=passive).open()
        scan = MessageScan(sources, Scope(selection=selection, all_groups=True))
        return await dead_listing(
            await scan.open(),
            self._indexes,
            cause=None if cause is None else cause.strip().lower(),
            offset=offset,
            limit=limit,
        )

    async def held(
        self, selection: Selection | None = None, *, offset: int = 0, limit: int = 50
    ) -> Listing[BlockedKey]:
        """Return the blocked keys whose head matches, oldest head first."""
        selection, bounds = with_spellings(_checked(selection)), _bounds(offset, limit)
        sources = await Sources(self._postroom, self._consumers).open()
        query = query_of(await with_task_type(sources, selection, State.WAITING, State.DEAD))

        async def counts(database: Database) -> Mapping[int, int]:
            seqs = [head.seq for home, head in heads if home is database]
            return await database.store.held_behind(seqs)

        page = await _page(
            sources, lambda store, count: store.blocked_heads(query, limit=count), *bounds
        )
        heads = [
            (home, row) for home, row in page.items if is_head(row) and not is_handed_over(row)
        ]
        held = await sources.each(counts)
        keys = tuple(
            BlockedKey(key=head.message.key or "", head=head, held=held[home].get(head.seq, 0))
            for home, head in heads
            if home in held
        )
        return Listing(items=keys, more=page.more, warnings=sources.notices)

    async def scheduled(
        self, selection: Selection | None = None, *, offset: int = 0, limit: int = 50
    ) -> Listing[Entry]:
        """Return the scheduled messages, next due first."""
        selection, bounds = with_spellings(_checked(selection)), _bounds(offset, limit)
        sources = await Sources(self._postroom, self._consumers).open()
        query = query_of(await with_task_type(sources, selection, State.SCHEDULED))
        page = await _page(
            sources, lambda store, count: store.next_scheduled(query, limit=count), *bounds
        )
        rows = tuple(row for _, row in page.items if row.state is State.SCHEDULED)
        return Listing(items=rows, more=page.more, warnings=sources.notices)

    async def audit(self, *, offset: int = 0, limit: int = 50) -> Listing[AuditRecord]:
        """Return the audit records of all databases, newest first."""
        offset, limit = _bounds(offset, limit)
        sources = await Sources(self._postroom, self._consumers).open()
        found = await sources.each(lambda one: one.store.audit(limit=offset + limit + 1))
        # One log may have equal records, but those of two logs are the same row.
        logs: list[list[AuditRecord]] = []
        earlier: set[AuditRecord] = set()
        for log in found.values():
            logs.append([one for one in log if one not in earlier])
            earlier.update(log)
        records = list(heapq.merge(*logs, key=lambda one: one.at, reverse=True))
        return Listing(
            items=tuple(map(_readable, records[offset : offset + limit])),
            more=len(records) > offset + limit,
            warnings=sources.notices,
        )


def _readable(record: AuditRecord) -> AuditRecord:
    """Leave out the JSON with which stored records of prunes may end."""
    return replace(record, detail=record.detail.partition(' {"sent_before":')[0])


def _checked(selection: Selection | None) -> Selection:
    check_arguments(_checked, InvalidOperation, selection=selection)
    given = Selection() if selection is None else selection
    for text in (given.consumer, given.route, given.type, given.key, *(given.ids or ())):
        if UNSTORABLE.search(text or ""):
            raise InvalidOperation("the selection has a NUL or a lone surrogate, which no row has")
    return given


def _bounds(offset: int, limit: int) -> tuple[int, int]:
    check_arguments(_bounds, InvalidOperation, offset=offset)
    if offset < 0:
        raise InvalidOperation(f"offset must be at least 0, not {offset}")
    return min(offset, ALL), checked_limit(limit)


async def _page(
    sources: Sources,
    first: Callable[[Store, int], Awaitable[Sequence[Place]]],
    offset: int,
    limit: int,
) -> Listing[tuple[Database, Entry]]:
    async def load(database: Database) -> Mapping[int, Entry]:
        seqs = [place.seq for place, home in shown if home is database]
        return {row.seq: row for row in await database.store.entries_at(seqs)} if seqs else {}

    found = await sources.each(lambda database: first(database.store, offset + limit + 1))
    homes = {place: home for home, rows in reversed(found.items()) for place in rows}
    merged = dict.fromkeys(heapq.merge(*found.values()))
    shown = [(place, homes[place]) for place in islice(merged, offset, offset + limit)]
    loaded = await sources.each(load)
    rows = [(home, row) for place, home in shown if (row := loaded.get(home, {}).get(place.seq))]
    return Listing(items=rows, more=len(merged) > offset + limit)
