"""Find and preview dead messages by the list's search and filters, without changing anything."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, Self

from django.contrib.admin.views.main import SEARCH_VAR
from django.http import HttpRequest

from postroom._internal.printable import encodable
from postroom.app import Postroom
from postroom.errors import AmbiguousPosition, ConsumerNotFound, MessageNotFound
from postroom.integrations.django.admin.references import Reference
from postroom.operations import Notice, Operations, Selection
from postroom.operations.changes.model import Preview
from postroom.operations.dead.groups import DeadGroup, DeadGroups
from postroom.operations.dead.sources import DeadMessage
from postroom.operations.lists import DeadListing, Lists
from postroom.operations.running import read_workers
from postroom.operations.selection import in_route, spellings
from postroom.operations.sources import Sources
from postroom.store.workers import Worker

OUTBOX, ROUTE, CAUSE = "outbox", "route", "cause"
"""The query parameters of the filters."""
Action = Literal["replay", "discard"]

_NOTHING = DeadListing(groups=DeadGroups(groups=(), total=0, messages=0), messages=(), total=0)
_SAME_ID = 100
"""How many matches of an id are read: one for each route, and any number in a broker."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Filters:
    """What the list's URL asks for; an empty field selects everything."""

    outbox: str
    term: str
    route: str
    cause: str

    @classmethod
    def of(cls, request: HttpRequest) -> Self:
        """Read the query string."""
        outbox, term, route, cause = (
            encodable(request.GET.get(name, "")) for name in (OUTBOX, SEARCH_VAR, ROUTE, CAUSE)
        )
        return cls(outbox=outbox, term=term.strip(), route=route, cause=cause)


@dataclass(frozen=True, slots=True, kw_only=True)
class Page:
    """One page of the list."""

    listing: DeadListing
    number: int
    groups: Sequence[DeadGroup]
    """The groups that match the search, in every route."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Running:
    """The workers of one outbox, with their running attempts."""

    workers: Sequence[Worker]
    at: datetime
    warnings: Sequence[Notice]


async def read_attempts(postroom: Postroom) -> Running:
    """Return what the workers list."""
    sources = Sources(postroom)
    workers = [worker for _, worker in await read_workers(sources)]
    return Running(workers=workers, at=await postroom.store.now(), warnings=sources.notices)


async def read_page(postroom: Postroom, filters: Filters, number: int, size: int) -> Page:
    """Return the page with this number, or the last one if there are fewer."""
    lists = Lists(postroom)
    searched = await _searched(lists, filters.term)
    selection, cause = in_route(searched, filters.route), filters.cause or None
    number = max(number, 1)
    listing = await _dead(lists, selection, cause, (number - 1) * size, size)
    if number > 1 and not listing.messages:
        number = max(listing.total - 1, 0) // size + 1
        listing = await _dead(lists, selection, cause, (number - 1) * size, size)
    everywhere = await _dead(lists, searched) if filters.route else listing
    return Page(listing=listing, number=number, groups=everywhere.groups.groups)


async def read_one(postroom: Postroom, reference: Reference) -> DeadMessage:
    """Return the dead message; raises MessageNotFound."""
    listing = await _dead(Lists(postroom), Selection(ids=[reference.id]), limit=_SAME_ID)
    for dead in listing.messages:
        if (dead.route, dead.message.id) == (reference.route, reference.id):
            return dead
    raise MessageNotFound(f"message {reference.id} is not among the dead letters")


async def preview_picked(
    postroom: Postroom, action: Action, picked: Collection[Reference]
) -> Preview:
    """Preview the action on the ticked messages."""
    picks = [(one.route, one.id) for one in picked]
    return await Operations(postroom, passive=True).preview(action, picks=picks)


async def preview_all(postroom: Postroom, action: Action, filters: Filters) -> Preview:
    """Preview the action on the messages of all pages."""
    selection = in_route(await _searched(Lists(postroom), filters.term), filters.route)
    causes = [filters.cause] if filters.cause else None
    return await Operations(postroom, passive=True).preview(action, selection, causes=causes)


async def _searched(lists: Lists, term: str) -> Selection:
    """Select by id if a dead message has the term as its id, and otherwise by key."""
    if not term:
        return Selection()
    # A number also selects the dead letter at that position of a broker, so compare the ids.
    by_id = Selection(ids=[term])
    found = (await _dead(lists, by_id, limit=_SAME_ID)).messages
    is_id = found and all(one.message.id in spellings(term) for one in found)
    return by_id if is_id else Selection(key=term)


async def _dead(
    lists: Lists, selection: Selection, cause: str | None = None, offset: int = 0, limit: int = 1
) -> DeadListing:
    try:
        return await lists.dead(selection, cause=cause, offset=offset, limit=limit, passive=True)
    except MessageNotFound, ConsumerNotFound, AmbiguousPosition:
        return _NOTHING
