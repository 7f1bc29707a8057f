"""List the oldest dead messages, whether they are rows or a broker's dead letters."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from postroom.operations.dead.causes import cause_id
from postroom.operations.dead.scan import MessageScan
from postroom.operations.dead.sources import NEVER, DeadMessage, MessageSource
from postroom.operations.notices import Notice
from postroom.operations.selection import ALL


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
