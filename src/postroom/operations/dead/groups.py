"""Group dead messages by where they died and why."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from postroom.app import Postroom
from postroom.operations.dead.causes import cause_id, cause_of
from postroom.operations.dead.scan import Scope, search_for
from postroom.operations.dead.sources import DeadMessage
from postroom.operations.notices import Notice, counted, first_line
from postroom.store import consumer_of

_MAX_GROUPS = 10_000
"""Bounds the memory if the errors contain values that `cause_of` does not recognize."""
MAX_TYPES = 5
_MAX_TEXT = 500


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
    """Whether a broker was unreachable, so that its dead letters were left out."""
    unsearched: Sequence[str] = ()
    """The drivers, such as `kafka`, whose dead letters cannot be listed."""


def group_of(route: str, cause: str, example: DeadMessage) -> DeadGroup:
    """Return the group that has only this message."""
    consumer, message = consumer_of(route), example.message
    return DeadGroup(
        id=cause_id(route, cause),
        cause=cause,
        consumer=consumer,
        route=route if consumer is None else None,
        count=1,
        first_at=example.dead_at,
        last_at=example.dead_at,
        types=(message.type,),
        example_id=message.id,
        example_key=message.key and message.key[:_MAX_TEXT],
        example_error=first_line(example.error)[:_MAX_TEXT],
    )


class _Tally:
    """A group while it is counted; it keeps no payload."""

    def __init__(self, start: DeadGroup) -> None:
        self.count = 0
        self._start = start
        self._first = self._last = start.first_at
        self._types: set[str] = set()

    def add(self, dead: DeadMessage) -> None:
        self.count += 1
        if (at := dead.dead_at) is not None:
            self._first, self._last = min(self._first or at, at), max(self._last or at, at)
        if len(self._types) < MAX_TYPES:
            self._types.add(dead.message.type)

    def group(self) -> DeadGroup:
        return replace(
            self._start,
            count=self.count,
            first_at=self._first,
            last_at=self._last,
            types=tuple(sorted(self._types)),
        )


async def find_groups(postroom: Postroom, scope: Scope, limit: int) -> DeadGroups:
    """Read every match once, and return the largest groups."""
    search = await search_for(postroom, scope, all_groups=True)
    tallies: dict[tuple[str, str], _Tally] = {}
    messages = ungrouped = 0
    async for _, dead in search.scan():
        messages += 1
        name = dead.route, cause_of(dead.error)
        if name not in tallies:
            if len(tallies) == _MAX_GROUPS:
                ungrouped += 1
                continue
            tallies[name] = _Tally(group_of(*name, dead))
        tallies[name].add(dead)
    warnings = list(search.warnings)
    if ungrouped:
        message = (
            f"there are more than {_MAX_GROUPS} causes, so the groups leave out "
            f"{counted(ungrouped, 'message')}; select a consumer, a type or a shorter time"
        )
        warnings.append(Notice(code="too_many_causes", message=message))
    largest = sorted(tallies, key=lambda name: (-tallies[name].count, name))[:limit]
    return DeadGroups(
        groups=tuple(tallies[name].group() for name in largest),
        total=len(tallies),
        messages=messages,
        warnings=tuple(warnings),
        incomplete=search.incomplete,
        unsearched=search.unsearched,
    )
