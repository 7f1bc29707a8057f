"""Group and sort dead messages by their marks, and read only those that a page shows."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Protocol

from postroom._internal.browsing import Browsable
from postroom._internal.clock import nearest_moment, to_micros
from postroom.message import State
from postroom.operations.dead.causes import CauseCache, cause_id
from postroom.operations.dead.groups import MAX_TYPES, DeadGroup, DeadGroups, group_of
from postroom.operations.dead.index import SEQ_MASK, SHIFT, DeadIndex, Kind, Marks
from postroom.operations.dead.scan import Search
from postroom.operations.dead.sources import (
    DeadLetterSource,
    DeadMessage,
    StoreSource,
    message_of_row,
)
from postroom.operations.selection import Selection, query_of

_GROUPS = 100
_STEP = 200
"""How many messages are processed before other tasks get a turn."""

_Name = tuple[str, str]
"""The route and cause of a group."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadListing:
    """One page of dead messages, and the groups of all that match the selection."""

    groups: DeadGroups
    """The 100 largest groups, whichever cause was asked for; it has the warnings."""
    messages: Sequence[DeadMessage]
    """Newest first."""
    total: int
    """The number of matches that have the cause."""


class Part(Protocol):
    """The matches in one source."""

    @property
    def marks(self) -> Marks:
        """The matches by kind; no kind is empty."""
        ...

    async def load(self, numbers: Collection[int]) -> Mapping[int, DeadMessage]:
        """Return those of these messages that are still dead."""
        ...


@dataclass(frozen=True, slots=True)
class _Indexed:
    marks: Marks
    store: Browsable

    async def load(self, numbers: Collection[int]) -> Mapping[int, DeadMessage]:
        rows = await self.store.entries_at(list(numbers))
        return {one.seq: message_of_row(one) for one in rows if one.state is State.DEAD}


@dataclass(frozen=True, slots=True)
class _Scanned:
    marks: Marks
    source: DeadLetterSource
    selection: Selection
    ids: Mapping[int, str]

    async def load(self, numbers: Collection[int]) -> Mapping[int, DeadMessage]:
        selection = replace(self.selection, ids={self.ids[one] for one in numbers})
        return {_number_of(one): one async for one in self.source.scan(selection)}


def indexed_part(index: DeadIndex, marks: Marks, source: StoreSource, selection: Selection) -> Part:
    """Return the marks that match a selection without ids or a key."""
    route = source.only or query_of(selection).route
    found = {
        kind: _between(some, selection.since, selection.until)
        for kind, some in marks.items()
        if route in {None, kind.route}
        and kind.route not in source.skipped
        and selection.type in {None, kind.type}
    }
    return _Indexed({kind: some for kind, some in found.items() if some}, index.store)


async def scanned_part(source: DeadLetterSource, selection: Selection) -> Part:
    """Read all matches of a source, and keep only their marks and ids."""
    causes = CauseCache()
    marks: dict[Kind, list[int]] = {}
    ids: dict[int, str] = {}
    async for dead in source.scan(selection):
        cause = causes.cause_of((dead.error or "").partition("\n")[0])
        mark = (to_micros(dead.dead_at) if dead.dead_at else 0) << SHIFT | _number_of(dead)
        marks.setdefault(Kind(dead.route, cause, dead.message.type), []).append(mark)
        ids[_number_of(dead)] = dead.message.id
        if len(ids) % _STEP == 0:
            await asyncio.sleep(0)
    return _Scanned(marks, source, selection, ids)


@dataclass(frozen=True, slots=True)
class _Share:
    """The messages of one group that have one type and are in one part."""

    part: int
    type: str
    marks: Sequence[int]
    """Sorted."""


async def dead_listing(
    search: Search, parts: Sequence[Part], *, cause: str | None, offset: int, limit: int
) -> DeadListing:
    """Return a page. A message that stops being dead meanwhile is counted, but not shown."""
    groups: dict[_Name, list[_Share]] = {}
    for number, part in enumerate(parts):
        for kind, marks in part.marks.items():
            groups.setdefault(kind[:2], []).append(_Share(number, kind.type, sorted(marks)))
            await asyncio.sleep(0)
    counts = {name: sum(len(one.marks) for one in shares) for name, shares in groups.items()}
    largest = sorted(groups, key=lambda name: (-counts[name], name))[:_GROUPS]
    chosen = [name for name in groups if cause is None or cause_id(*name) == cause]
    page = _newest([one for name in chosen for one in groups[name]], offset, limit)
    await asyncio.sleep(0)
    # As in `dead_groups`, the example and the types are the first in the order of a scan.
    firsts = {name: sorted((_first(one), one.type) for one in groups[name]) for name in largest}
    loaded = await _load(parts, [*page, *(found[0][0] for found in firsts.values())])
    summaries = [
        _group(name, groups[name], example, [kind for _, kind in firsts[name]])
        for name in largest
        if (example := loaded.get(firsts[name][0][0]) or await _example(parts, groups[name]))
    ]
    return DeadListing(
        groups=DeadGroups(
            groups=tuple(summaries),
            total=len(groups),
            messages=sum(counts.values()),
            warnings=tuple(search.warnings),
            incomplete=search.incomplete,
            unsearched=search.unsearched,
        ),
        messages=tuple(loaded[one] for one in page if one in loaded),
        total=sum(counts[name] for name in chosen),
    )


_Address = tuple[int, int]
"""The number of a part, and a seq or position in it."""


def _newest(shares: Sequence[_Share], offset: int, limit: int) -> list[_Address]:
    parts = 1 + max((one.part for one in shares), default=0)
    found = [mark * parts + one.part for one in shares for mark in one.marks[-offset - limit :]]
    found.sort(reverse=True)
    return [(one % parts, one // parts & SEQ_MASK) for one in found[offset : offset + limit]]


def _first(share: _Share) -> _Address:
    return share.part, min(map(SEQ_MASK.__and__, share.marks))


async def _load(parts: Sequence[Part], wanted: Sequence[_Address]) -> dict[_Address, DeadMessage]:
    loaded: dict[_Address, DeadMessage] = {}
    for place, part in enumerate(parts):
        if numbers := {number for one, number in wanted if one == place}:
            loaded |= {(place, number): dead for number, dead in (await part.load(numbers)).items()}
    return loaded


async def _example(parts: Sequence[Part], shares: Sequence[_Share]) -> DeadMessage | None:
    """Return the newest message instead of the first, which a running replay has just taken."""
    return next(iter((await _load(parts, _newest(shares, 0, 1))).values()), None)


def _group(
    name: _Name, shares: Sequence[_Share], example: DeadMessage, types: Sequence[str]
) -> DeadGroup:
    ends = (mark for one in shares for mark in (one.marks[0], one.marks[-1]))
    times = [mark >> SHIFT for mark in ends if mark >> SHIFT]
    return replace(
        group_of(*name, example),
        count=sum(len(one.marks) for one in shares),
        first_at=nearest_moment(min(times)) if times else None,
        last_at=nearest_moment(max(times)) if times else None,
        types=tuple(sorted(list(dict.fromkeys(types))[:MAX_TYPES])),
    )


def _between(marks: Sequence[int], since: datetime | None, until: datetime | None) -> Sequence[int]:
    if since is None and until is None:
        return marks
    first, end = to_micros(since) if since else 1, to_micros(until) if until else 2**63
    return [mark for mark in marks if first <= mark >> SHIFT < end]


def _number_of(dead: DeadMessage) -> int:
    return dead.entry.seq if dead.entry else dead.position or 0
