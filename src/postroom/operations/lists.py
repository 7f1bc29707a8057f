"""`Lists`: the pages of dead messages, blocked keys, scheduled messages and the audit log."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.message import Entry, State
from postroom.operations.databases import open_databases
from postroom.operations.dead_groups import DeadGroups, find_groups
from postroom.operations.dead_search import Scope, cause_id_of, search_for
from postroom.operations.dead_sources import NEVER, DeadMessage
from postroom.operations.held import BlockedKey, find_blocked
from postroom.operations.notices import Notice
from postroom.operations.selection import ALL, Selection, query_of
from postroom.store import AuditRecord

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing(Generic[T]):
    """One page of a list."""

    items: Sequence[T]
    more: bool
    """Whether another page follows."""
    warnings: Sequence[Notice] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadListing:
    """One page of dead messages, and the groups of all that match the selection."""

    groups: DeadGroups
    """The 100 largest groups, whichever cause was asked for; it has the warnings."""
    messages: Sequence[DeadMessage]
    """Newest first."""
    total: int
    """The number of matches that have the cause."""


class Lists:
    """Paged lists across the configured database and the consumers' own."""

    def __init__(self, postroom: Postroom, consumers: Sequence[Consumer] = ()) -> None:
        """Use the store and brokers of `postroom`, and the stores of `consumers`."""
        self._postroom = postroom
        self._consumers = tuple(consumers)

    async def dead(
        self,
        selection: Selection | None = None,
        *,
        cause: str | None = None,
        offset: int = 0,
        limit: int = 50,
        passive: bool = True,
    ) -> DeadListing:
        """Return the dead messages, newest first, and their groups."""
        scope = Scope(
            selection=selection or Selection(), consumers=self._consumers, passive=passive
        )
        groups = await find_groups(self._postroom, scope, 100)
        search = await search_for(self._postroom, scope, all_groups=True)
        found = [one async for _, one in search.scan() if cause in {None, cause_id_of(one)}]
        found.sort(key=lambda one: one.dead_at or NEVER, reverse=True)
        return DeadListing(groups=groups, messages=found[offset : offset + limit], total=len(found))

    async def held(
        self, selection: Selection | None = None, *, offset: int = 0, limit: int = 50
    ) -> Listing[BlockedKey]:
        """Return the blocked keys, oldest head first."""
        found = await find_blocked(self._postroom, selection or Selection(), offset + limit + 1)
        return _page(found, offset, limit)

    async def scheduled(
        self, selection: Selection | None = None, *, offset: int = 0, limit: int = 50
    ) -> Listing[Entry]:
        """Return the scheduled messages, next due first."""
        query = query_of(selection or Selection(), State.SCHEDULED)
        found = await self._postroom.store.find(query, limit=ALL)
        return _page(sorted(found, key=lambda one: one.due_at or NEVER), offset, limit)

    async def audit(self, *, offset: int = 0, limit: int = 50) -> Listing[AuditRecord]:
        """Return the audit records of all databases, newest first."""
        databases = await open_databases(self._postroom, self._consumers)
        found = await databases.each(lambda one: one.store.audit(limit=offset + limit + 1))
        records = [one for some in found.values() for one in some]
        return _page(sorted(records, key=lambda one: one.at, reverse=True), offset, limit)


def _page(items: Sequence[T], offset: int, limit: int) -> Listing[T]:
    return Listing(items=tuple(items[offset : offset + limit]), more=len(items) > offset + limit)
