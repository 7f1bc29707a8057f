"""`Lists`: pages of dead messages, blocked keys, scheduled messages and the audit log."""

import heapq
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Generic, TypeVar

from postroom._internal.arguments import check_arguments
from postroom._internal.browsing import Browsable
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.errors import InvalidOperation, StoreError
from postroom.message import Entry
from postroom.operations.changes.change import checked_limit
from postroom.operations.dead.index import DeadIndex, Marks
from postroom.operations.dead.pages import (
    DeadListing,
    Part,
    dead_listing,
    indexed_part,
    scanned_part,
)
from postroom.operations.dead.scan import Scope, Search, search_for
from postroom.operations.dead.sources import StoreSource
from postroom.operations.held import BlockedKey
from postroom.operations.notices import Notice
from postroom.operations.row_pages import blocked_page, scheduled_page
from postroom.operations.search import UNSTORABLE
from postroom.operations.selection import ALL, Selection, query_of, with_spellings
from postroom.operations.sources import Database, Databases, open_databases
from postroom.store import AuditRecord, Store

__all__ = ["DeadListing", "Listing", "Lists"]

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing(Generic[T]):
    """One page of a list."""

    items: Sequence[T]
    more: bool
    """Whether another page follows."""
    warnings: Sequence[Notice] = ()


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
        databases = await open_databases(self._postroom, self._consumers)
        down = {name for name, home in databases.homes.items() if home.down}
        if selection.consumer in down:
            search = Search(selection, ())
        else:
            consumers = [one for one in self._consumers if one.name not in down]
            scope = Scope(selection=selection, consumers=consumers, passive=passive)
            search = await search_for(self._postroom, scope, all_groups=True)
        parts = await self._parts(search, databases)
        return await dead_listing(
            replace(search, warnings=[*databases.warnings, *search.warnings]),
            parts,
            cause=None if cause is None else cause.strip().lower(),
            offset=offset,
            limit=limit,
        )

    async def held(
        self, selection: Selection | None = None, *, offset: int = 0, limit: int = 50
    ) -> Listing[BlockedKey]:
        """Return the blocked keys whose head matches, oldest head first."""
        query, bounds = query_of(with_spellings(_checked(selection))), _bounds(offset, limit)
        databases = await open_databases(self._postroom, self._consumers)
        items, more = await blocked_page(databases, query, *bounds)
        return Listing(items=tuple(items), more=more, warnings=tuple(databases.warnings))

    async def scheduled(
        self, selection: Selection | None = None, *, offset: int = 0, limit: int = 50
    ) -> Listing[Entry]:
        """Return the scheduled messages, next due first."""
        query, bounds = query_of(with_spellings(_checked(selection))), _bounds(offset, limit)
        databases = await open_databases(self._postroom, self._consumers)
        items, more = await scheduled_page(databases, query, *bounds)
        return Listing(items=tuple(items), more=more, warnings=tuple(databases.warnings))

    async def audit(self, *, offset: int = 0, limit: int = 50) -> Listing[AuditRecord]:
        """Return the audit records of all databases, newest first."""
        offset, limit = _bounds(offset, limit)
        databases = await open_databases(self._postroom, self._consumers)
        found = await databases.each(lambda one: one.store.audit(limit=offset + limit + 1))
        # One log may have equal records, but those of two logs are the same row.
        logs: list[list[AuditRecord]] = []
        earlier: set[AuditRecord] = set()
        for log in found.values():
            logs.append([one for one in log if one not in earlier])
            earlier.update(log)
        records = list(heapq.merge(*logs, key=lambda one: one.at, reverse=True))
        return Listing(
            items=tuple(records[offset : offset + limit]),
            more=len(records) > offset + limit,
            warnings=tuple(databases.warnings),
        )

    async def _parts(self, search: Search, databases: Databases) -> list[Part]:
        """Return the matches in each source; a database's index is refreshed only once."""
        selection, parts = search.selection, []
        marks: dict[Database, Marks] = {}
        for source in search.sources:
            if not isinstance(source, StoreSource):
                parts.append(await scanned_part(source, selection))
                continue
            home = self._home(source.store, databases)
            if home.down:
                continue
            try:
                if selection.ids or selection.key is not None or not (index := self._index(home)):
                    parts.append(await scanned_part(source, selection))
                    continue
                if home not in marks:
                    marks[home] = await index.read()
                parts.append(indexed_part(index, marks[home], source, selection))
            except StoreError as error:
                if home.owner is None:
                    raise
                databases.leave_out(home, error)
        return parts

    def _home(self, store: Store, databases: Databases) -> Database:
        names = (one.name for one in self._consumers if one.store is store)
        return next((databases.homes[name] for name in names), databases.all[0])

    def _index(self, home: Database) -> DeadIndex | None:
        store = home.store
        if id(store) not in self._indexes and isinstance(store, Browsable):
            self._indexes[id(store)] = DeadIndex(store)
        return self._indexes.get(id(store))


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
