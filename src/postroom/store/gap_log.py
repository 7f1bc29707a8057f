"""Keep the gaps that a broker has shown, and their clearing, in a store.

A gap is a range of positions. Ranges are merged, so a loss counts once however many processes
record it, and clearing one range leaves every later one open.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from contextvars import ContextVar
from dataclasses import asdict, replace

from postroom._internal.patterns import matches_glob
from postroom.broker import Gap
from postroom.store import GapRecord, Store

RECORDED, CLEARED = False, True
"""The two kinds of record, as values of `is_cleared`."""

accepted_losses: ContextVar[Collection[str]] = ContextVar("accepted_losses", default=())
"""The setting `health.accept_losses` of the `Postroom` that runs the current consumer."""

NOT_CHECKED_WARNING = "group %s can miss a loss, because its gaps are not checked: %s"
"""What a driver logs if a subscription cannot look for gaps."""

UncheckedGaps = dict[tuple[str, str], str]
"""By group and topic, why a broker could not look for gaps."""


def is_accepted(topic: str, accept_losses: Collection[str]) -> bool:
    """Return whether the losses of a gap's topic are accepted; on NATS, it may list several."""
    return all(matches_glob(accept_losses, name) for name in topic.split(", "))


async def write_gap(store: Store, is_cleared: bool, gap: Gap, *, actor: str) -> None:
    """Record a gap, or its clearing."""
    await store.record_gap(GapRecord(**asdict(gap), is_cleared=is_cleared), actor=actor)


class GapLog:
    """The gaps in one database."""

    def __init__(self, store: Store) -> None:
        self.recorded: set[Gap] = set()
        self.cleared: set[Gap] = set()
        self._store = store

    async def update(self) -> None:
        """Read the records. Raises StoreError."""
        for record in await self._store.gaps():
            fields = record._asdict()
            (self.cleared if fields.pop("is_cleared") else self.recorded).add(Gap(**fields))


def open_gaps(gaps: Iterable[Gap], cleared: Iterable[Gap] = ()) -> list[Gap]:
    """Return the parts of the gaps that are not cleared; no two of them overlap."""
    covered: dict[tuple[str, str], list[tuple[int, int]]] = defaultdict(list)
    for gap in cleared:
        covered[gap.group, gap.log].append((gap.start, gap.end))
    by_log: dict[tuple[str, str, bool], list[Gap]] = defaultdict(list)
    for gap in gaps:
        by_log[gap.group, gap.log, not gap.is_certain].append(gap)
    remaining = []
    # Certain gaps come first, so that they replace the uncertain ones that they overlap.
    for (group, log, _), same_kind in sorted(by_log.items()):
        for gap in _merged(same_kind):
            remaining += _without(gap, covered[group, log])
        covered[group, log] += [(gap.start, gap.end) for gap in same_kind]
    return remaining


def _merged(gaps: Iterable[Gap]) -> list[Gap]:
    merged: list[Gap] = []
    for gap in sorted(gaps, key=lambda gap: (gap.start, gap.topic)):
        if merged and gap.start <= merged[-1].end:
            merged[-1] = replace(merged[-1], end=max(merged[-1].end, gap.end))
        else:
            merged.append(gap)
    return merged


def _without(gap: Gap, ranges: Iterable[tuple[int, int]]) -> list[Gap]:
    parts = []
    position = gap.start
    for start, end in [*sorted(ranges), (gap.end, gap.end)]:
        if position < min(start, gap.end):
            parts.append(replace(gap, start=position, end=min(start, gap.end)))
        position = max(position, end)
    return parts
