"""List dead messages: the oldest, or by group.

The groups are sorted by their marks, and only the messages that a page shows are read.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from postroom._internal.clock import nearest_moment, to_micros
from postroom.message import State
from postroom.operations.dead.causes import cause_id
from postroom.operations.dead.index import SEQ_MASK, SHIFT, DeadIndex, Kind, Marks
from postroom.operations.dead.scan import MessageScan
from postroom.operations.dead.sources import (
    NEVER,
    DeadMessage,
    MessageSource,
    StoreSource,
    message_of_row,
)
from postroom.operations.notices import Notice, first_line
from postroom.operations.selection import ALL
from postroom.operations.sources import Database, Sources
from postroom.store import Store

_MAX_TYPES = 5
_MAX_TEXT = 500
_STEP = 200
"""How many messages are processed before other tasks get a turn."""

_Name = tuple[str, str]
"""The route and cause of a group."""


_Address = tuple[int, int]
"""The number of a part, and a seq or position in it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadGroup:
    """The dead messages of one route or consumer that have the same cause."""

    id: str
    """Selects the group as one of `causes`; depends only on the route or consumer and the cause."""
    cause: str
    """The first line of the error, with `*` in place of ids, numbers, times and quoted values."""
    consumer: str | None
    """The consumer that failed on them, in its inbox or a broker."""
    route: str | None
    """The route that could not publish them; None if they have a `consumer`."""
    count: int
    first_at: datetime | None
    """When the first of them became dead."""
    last_at: datetime | None
    types: Sequence[str]
    """Up to five of their message types."""
    example_id: str
    """The id of the first message that was found."""
    example_key: str | None
    example_error: str
    """The first line of its error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadGroups:
    """The largest groups of the dead messages that match a selection."""

    groups: Sequence[DeadGroup]
    """Largest first."""
    total: int
    """The number of all groups."""
    messages: int
    """The number of all matching dead messages."""
    warnings: Sequence[Notice] = ()
    incomplete: bool = False
    """Whether a broker or a consumer's database was unreachable, and was left out."""
    unsearched: Sequence[str] = ()
    """The drivers, such as `kafka`, whose dead letters cannot be listed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadListing:
    """One page of dead messages, and the groups of all that match the selection."""

    groups: DeadGroups
    """The 100 largest groups, whichever cause was asked for; it has the warnings."""
    messages: Sequence[DeadMessage]
    """Newest first."""
    total: int
    """The number of matches that have the cause."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadMessages:
    """The first dead messages that match a selection."""

    messages: Sequence[DeadMessage]
    """Oldest first."""
    total: int
    """The number of all matches."""
    warnings: Sequence[Notice] = ()
    incomplete: bool = False
    """Whether a broker or a consumer's database was unreachable, and was left out."""
    unsearched: Sequence[str] = ()
    """The drivers, such as `kafka`, whose dead letters cannot be listed."""


class _Part(NamedTuple):
    """The matches in one source."""

    marks: Marks
    load: Callable[[Collection[int]], Awaitable[list[DeadMessage]]]
    """Returns the messages with these seqs or positions that are still dead."""
    source: MessageSource


class _Share(NamedTuple):
    """The messages of one group that have one type and are in one part."""

    part: int
    type: str
    marks: Sequence[int]
    """Sorted."""


async def dead_listing(
    scan: MessageScan,
    indexes: dict[int, DeadIndex] | None = None,
    *,
    max_groups: int = 100,
    cause: str | None = None,
    offset: int = 0,
    limit: int = 0,
) -> DeadListing:
    """Return the groups and a page; a message that has just changed is counted, but not shown.

    `indexes` is a cache by the identity of the store, which makes later calls faster.
    """
    sources, parts = scan.sources, await _parts(scan, indexes)
    groups: dict[_Name, list[_Share]] = {}
    for number, part in enumerate(parts):
        for kind, marks in part.marks.items():
            groups.setdefault(kind[:2], []).append(_Share(number, kind.type, sorted(marks)))
            await asyncio.sleep(0)
    counts = {name: sum(len(share.marks) for share in shares) for name, shares in groups.items()}
    largest = sorted(groups, key=lambda name: (-counts[name], name))[:max_groups]
    chosen = [name for name in groups if cause is None or cause_id(*name) == cause]
    page = _newest([share for name in chosen for share in groups[name]], offset, limit)
    await asyncio.sleep(0)
    for name in largest:
        groups[name].sort(key=_first)
    examples = {name: _first(groups[name][0]) for name in largest}
    loaded = await _load(sources, parts, [*page, *examples.values()])
    # A running replay may just have taken the first message of a group.
    newest = {
        name: _newest(groups[name], 0, 1)[0] for name in largest if examples[name] not in loaded
    }
    loaded |= await _load(sources, parts, newest.values())
    return DeadListing(
        groups=DeadGroups(
            groups=tuple(
                _group(name, groups[name], loaded[address])
                for name, address in (examples | newest).items()
                if address in loaded
            ),
            total=len(groups),
            messages=sum(counts.values()),
            warnings=sources.notices,
            incomplete=sources.incomplete,
            unsearched=tuple(sources.unlisted.values()),
        ),
        messages=tuple(loaded[address] for address in page if address in loaded),
        total=sum(counts[name] for name in chosen),
    )


async def _parts(scan: MessageScan, indexes: dict[int, DeadIndex] | None) -> list[_Part]:
    parts: list[_Part] = []
    marks: dict[Database, Marks] = {}
    for source in scan.searched:
        if (
            indexes is None
            or not isinstance(source, StoreSource)
            or source.query.ids
            or source.query.key is not None
        ):
            parts.append(await _scanned(scan, source))
        elif not (database := source.database).down:
            with scan.sources.tolerating(database):
                store = database.store
                if database not in marks:
                    marks[database] = await indexes.setdefault(id(store), DeadIndex(store)).read()
                parts.append(_indexed(store, marks[database], source))
    return parts


def _indexed(store: Store, marks: Marks, source: StoreSource) -> _Part:
    async def load(numbers: Collection[int]) -> list[DeadMessage]:
        rows = await store.entries_at(list(numbers))
        return [message_of_row(row) for row in rows if row.state is State.DEAD]

    query = source.query
    matching = {
        kind: within
        for kind in marks
        if query.route in {None, kind.route}
        and kind.route not in source.skipped
        and query.has_type(kind.type)
        and (within := _between(marks[kind], query.settled_from, query.settled_before))
    }
    return _Part(matching, load, source)


async def _scanned(scan: MessageScan, source: MessageSource) -> _Part:
    async def load(numbers: Collection[int]) -> list[DeadMessage]:
        return [dead async for dead in source.read({ids[number] for number in numbers})]

    marks: dict[Kind, list[int]] = {}
    ids: dict[int, str] = {}
    async for _, dead in scan.read(only=source):
        mark = (to_micros(dead.dead_at) if dead.dead_at else 0) << SHIFT | _number(dead)
        marks.setdefault(Kind(dead.route, scan.cause(dead), dead.message.type), []).append(mark)
        ids[_number(dead)] = dead.message.id
        if len(ids) % _STEP == 0:
            await asyncio.sleep(0)
    return _Part(marks, load, source)


def _newest(shares: Sequence[_Share], offset: int, limit: int) -> list[_Address]:
    parts, end = 1 + max((share.part for share in shares), default=0), offset + limit
    marks = [mark * parts + share.part for share in shares if end for mark in share.marks[-end:]]
    marks.sort(reverse=True)
    return [(mark % parts, mark // parts & SEQ_MASK) for mark in marks[offset:end]]


def _first(share: _Share) -> _Address:
    return share.part, min(map(SEQ_MASK.__and__, share.marks))


async def _load(
    sources: Sources, parts: Sequence[_Part], addresses: Collection[_Address]
) -> dict[_Address, DeadMessage]:
    loaded: dict[_Address, DeadMessage] = {}
    for index, part in enumerate(parts):
        if numbers := {number for owner, number in addresses if owner == index}:
            with sources.tolerating(part.source.server):
                loaded |= {(index, _number(dead)): dead for dead in await part.load(numbers)}
    return loaded


def _group(name: _Name, shares: Sequence[_Share], example: DeadMessage) -> DeadGroup:
    (route, cause), message = name, example.message
    ends = (mark for share in shares for mark in (share.marks[0], share.marks[-1]))
    times = [mark >> SHIFT for mark in ends if mark >> SHIFT]
    return DeadGroup(
        id=cause_id(route, cause),
        cause=cause,
        consumer=example.consumer,
        route=route if example.consumer is None else None,
        count=sum(len(share.marks) for share in shares),
        first_at=nearest_moment(min(times)) if times else None,
        last_at=nearest_moment(max(times)) if times else None,
        types=tuple(sorted(list(dict.fromkeys(share.type for share in shares))[:_MAX_TYPES])),
        example_id=message.id,
        example_key=message.key and message.key[:_MAX_TEXT],
        example_error=first_line(example.error)[:_MAX_TEXT],
    )


def _between(marks: Sequence[int], since: datetime | None, until: datetime | None) -> Sequence[int]:
    if since is None and until is None:
        return marks
    first, end = to_micros(since) if since else 1, to_micros(until) if until else 2**63
    return [mark for mark in marks if first <= mark >> SHIFT < end]


def _number(dead: DeadMessage) -> int:
    return dead.entry.seq if dead.entry else dead.position or 0


async def oldest_dead(scan: MessageScan, limit: int) -> DeadMessages:
    """Return the first matches of an open scan."""
    causes, sources = scan.scope.causes, scan.sources
    messages, seen, counts = [], set(), Counter[MessageSource]()
    async for source, dead in scan.read(ALL if causes else limit):
        if causes:
            if (cause := cause_id(dead.route, scan.cause(dead))) not in causes:
                continue
            seen.add(cause)
        counts[source] += 1
        if counts[source] <= limit:
            messages.append(dead)
    scan.require_causes(seen)
    if len(scan.searched) > 1:
        messages.sort(key=lambda dead: dead.dead_at or NEVER)
    return DeadMessages(
        messages=tuple(messages[:limit]),
        total=counts.total() if causes else scan.total,
        warnings=sources.notices,
        incomplete=sources.incomplete,
        unsearched=tuple(sources.unlisted.values()),
    )
