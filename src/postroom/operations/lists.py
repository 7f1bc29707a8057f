"""`Lists`: pages of dead messages, blocked keys, scheduled messages and the audit log."""

import heapq
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Generic, TypeVar

from postroom._internal.arguments import check_arguments
from postroom._internal.reserved_rows import prune_sentence
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.errors import InvalidOperation
from postroom.message import Entry, State
from postroom.operations.dead.groups import DeadListing, dead_listing
from postroom.operations.dead.index import DeadIndex
from postroom.operations.dead.scan import MessageScan, Scope
from postroom.operations.notices import Notice
from postroom.operations.row_pages import BlockedKey, blocked_page, scheduled_page
from postroom.operations.selection import (
    ALL,
    UNSTORABLE,
    Selection,
    checked_limit,
    query_of,
    with_spellings,
)
from postroom.operations.sources import Sources
from postroom.operations.task_types import with_task_type
from postroom.store import AuditRecord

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
        items, more = await blocked_page(sources, query, *bounds)
        return Listing(items=tuple(items), more=more, warnings=sources.notices)

    async def scheduled(
        self, selection: Selection | None = None, *, offset: int = 0, limit: int = 50
    ) -> Listing[Entry]:
        """Return the scheduled messages, next due first."""
        selection, bounds = with_spellings(_checked(selection)), _bounds(offset, limit)
        sources = await Sources(self._postroom, self._consumers).open()
        query = query_of(await with_task_type(sources, selection, State.SCHEDULED))
        items, more = await scheduled_page(sources, query, *bounds)
        return Listing(items=tuple(items), more=more, warnings=sources.notices)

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
    if record.action != "prune":
        return record
    return replace(record, detail=prune_sentence(record.detail))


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
