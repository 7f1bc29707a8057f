"""List, replay and discard dead messages, whether they are rows or a broker's dead letters."""

from collections import Counter
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial

from postroom._internal.clock import span
from postroom.app import Postroom
from postroom.operations.changes.change import OperatorDesk, Plan
from postroom.operations.changes.forecast import Replayed, forecast
from postroom.operations.changes.order import MAX_BATCH, batches, in_key_order, overtaken
from postroom.operations.changes.pacing import ControlledReplay, ReplayControl
from postroom.operations.dead.scan import Scope, Search, cause_id_of, search_for
from postroom.operations.dead.sources import (
    Action,
    BrokerSource,
    DeadLetterSource,
    DeadMessage,
    DeadRef,
    ref_of,
)
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import ALL
from postroom.store import consumer_of

_CHECKED_FOR_ORDER = 1000
"""How many messages of a replay are read to warn about their order."""
_NAMED_CAUSES = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadMessages:
    """The first dead messages that match a selection."""

    messages: Sequence[DeadMessage]
    """Oldest first."""
    total: int
    """The number of all matches."""
    warnings: Sequence[Notice] = ()
    incomplete: bool = False
    """Whether a broker was unreachable, so that its dead letters were left out."""
    unsearched: Sequence[str] = ()
    """The drivers, such as `kafka`, whose dead letters cannot be listed."""


async def find_dead(postroom: Postroom, scope: Scope, limit: int) -> DeadMessages:
    """Return the first matches in all sources."""
    search = await search_for(postroom, scope)
    if scope.needs_scan:
        found, total = await _scan_first(search, scope, limit)
    else:
        found = await search.find(limit)
        total = len(found)
        if total == limit:
            total = sum([await source.count(search.selection) for source in search.sources])
    return DeadMessages(
        messages=tuple(found),
        total=total,
        warnings=tuple(search.warnings),
        incomplete=search.incomplete,
        unsearched=search.unsearched,
    )


async def _scan_first(
    search: Search, scope: Scope, limit: int
) -> tuple[Sequence[DeadMessage], int]:
    found: list[DeadMessage] = []
    counts: Counter[DeadLetterSource] = Counter()
    causes = set()
    async for source, dead in search.scan():
        if scope.causes:
            if (cause := cause_id_of(dead)) not in scope.causes:
                continue
            causes.add(cause)
        counts[source] += 1
        if counts[source] <= limit:
            found.append(dead)
    search.require_causes(scope.causes or (), causes)
    return search.oldest(found, limit), counts.total()


async def plan_replay(
    postroom: Postroom, scope: Scope, limit: int | None, control: ReplayControl | None
) -> Plan:
    """Plan a replay from each source in turn or, after a scan, of the messages that it found."""
    search, most = await search_for(postroom, scope), ALL if limit is None else limit
    if scope.needs_scan or control is not None:
        return await _plan_scanned_replay(postroom, scope, search, most, control)
    first = await search.find(min(most, _CHECKED_FOR_ORDER))
    unparked = [one.message.key for one in first if not (one.entry and one.entry.blocks)]
    return Plan(
        steps=[partial(source.replay, search.selection) for source in search.sources],
        guard=partial(_source_risk, search, postroom.settings.retention.inbox),
        warnings=[*search.warnings, *_out_of_order(unparked)],
        step_warnings=search.step_warnings,
        self_batching=True,
        incomplete=search.incomplete,
        forecast=lambda count: forecast(postroom, (), _replayed(search), count),
    )


async def _plan_scanned_replay(
    postroom: Postroom, scope: Scope, search: Search, limit: int, control: ReplayControl | None
) -> Plan:
    refs, others = await _scan_refs(search, scope)
    refs = in_key_order(refs)[:limit]
    run = None
    if control is not None:
        run = await ControlledReplay.prepare(postroom, scope.consumers, refs, control)
    return Plan(
        steps=[partial(_change, "replay", refs) if run is None else run.step],
        guard=partial(_ref_risk, scope, refs, postroom.settings.retention.inbox),
        warnings=[*search.warnings, *order_warnings(refs, others)],
        step_warnings=search.step_warnings,
        self_batching=True,
        incomplete=search.incomplete,
        forecast=lambda count: forecast(postroom, scope.consumers, _replayed(search, refs), count),
        progress=None if run is None else lambda: run.progress,
    )


async def plan_discard(postroom: Postroom, scope: Scope) -> Plan:
    """Plan a deletion from each source in turn or, after a scan, of the messages that it found."""
    search = await search_for(postroom, scope)
    steps = [partial(source.discard, search.selection) for source in search.sources]
    if scope.needs_scan:
        refs, _ = await _scan_refs(search, scope)
        steps = [partial(_change, "discard", in_key_order(refs))]
    return Plan(
        steps=steps,
        warnings=search.warnings,
        step_warnings=search.step_warnings,
        self_batching=scope.needs_scan,
        incomplete=search.incomplete,
    )


async def _scan_refs(
    search: Search, scope: Scope
) -> tuple[list[DeadRef], list[tuple[str, DeadRef]]]:
    """Return the matches, and the messages with a key that have another cause, with its id."""
    refs: list[DeadRef] = []
    others: list[tuple[str, DeadRef]] = []
    causes = set()
    async for source, dead in search.scan():
        ref = ref_of(source, dead, len(refs) + len(others))
        cause = cause_id_of(dead) if scope.causes else ""
        if not scope.causes or cause in scope.causes:
            refs.append(ref)
            causes.add(cause)
        elif ref.key is not None:
            others.append((cause, ref))
    search.require_causes(scope.causes or (), causes)
    return refs, others


async def _change(
    action: Action, refs: Sequence[DeadRef], desk: OperatorDesk, /, *, limit: int, dry_run: bool
) -> int:
    """Change exactly these messages, without waiting for their outcome."""
    if dry_run:
        return min(len(refs), limit)
    done = 0
    for batch in batches(refs[:limit], MAX_BATCH):
        for source in dict.fromkeys(one.source for one in batch):
            done += await source.change(action, [r for r in batch if r.source is source], desk)
    return done


async def _replayed(
    search: Search, refs: Sequence[DeadRef] | None = None
) -> AsyncIterator[Replayed]:
    """Yield the matches, or only those among `refs`, for a forecast."""
    chosen = None if refs is None else {(one.source, one.position) for one in refs}
    async for source, dead in search.scan():
        if chosen is None or (source, dead.entry.seq if dead.entry else dead.position) in chosen:
            yield Replayed(dead.route, dead.message, parked=bool(dead.entry and dead.entry.blocks))


async def _source_risk(search: Search, retention: timedelta) -> str | None:
    cutoff = datetime.now(UTC) - retention
    old = sum([await source.count_at_risk(search.selection, cutoff) for source in search.sources])
    return _duplicate_risk(old, retention)


async def _ref_risk(scope: Scope, refs: Sequence[DeadRef], retention: timedelta) -> str | None:
    """Count as the sources do: a selected consumer never handled its dead rows."""
    if scope.causes or scope.selection.consumer is not None:
        return replay_risk(refs, retention)
    return _age_risk(refs, retention)


def replay_risk(refs: Sequence[DeadRef], retention: timedelta) -> str | None:
    """Return why a replay could repeat an effect; a consumer's dead row was never handled."""
    risky = [r for r in refs if isinstance(r.source, BrokerSource) or not consumer_of(r.route)]
    return _age_risk(risky, retention)


def _age_risk(refs: Sequence[DeadRef], retention: timedelta) -> str | None:
    cutoff = datetime.now(UTC) - retention
    return _duplicate_risk(sum(one.since < cutoff for one in refs), retention)


def _duplicate_risk(old: int, retention: timedelta) -> str | None:
    """Guard against replaying messages whose ids consumers may already have pruned."""
    if not old:
        return None
    return (
        f"{counted(old, 'message')} older than {span(retention)} (retention.inbox): a consumer "
        "that handled a duplicate may have pruned its id, and would repeat the effect"
    )


def order_warnings(refs: Sequence[DeadRef], others: Sequence[tuple[str, DeadRef]]) -> list[Notice]:
    """Warn if a replay breaks the order of a key; `others` were left out for their cause."""
    return [*_out_of_order([one.key for one in refs if not one.parked]), *_overtakes(refs, others)]


def _out_of_order(unparked: Sequence[str | None]) -> list[Notice]:
    """Warn of messages whose key did not wait; handled successors leave no row to check."""
    if not (keys := [key for key in unparked if key is not None]):
        return []
    others = " (and others)" if len(set(keys)) > 1 else ""
    message = (
        f"the key {keys[0][:100]!r}{others} was released or never parked: if later messages of "
        "that key were delivered meanwhile, they have overtaken the dead one, and the replay is "
        "out of order"
    )
    return [Notice(code="out_of_order", message=message)]


def _overtakes(refs: Sequence[DeadRef], others: Sequence[tuple[str, DeadRef]]) -> list[Notice]:
    """Warn of earlier dead messages of the same keys that the causes leave out."""
    earlier = overtaken(refs, [ref for _, ref in others])
    if not earlier:
        return []
    causes = sorted({cause for cause, ref in others if ref in earlier})
    named = ", ".join(causes[:_NAMED_CAUSES]) + (", ..." if causes[_NAMED_CAUSES:] else "")
    message = (
        f"the replay would overtake {counted(len(earlier), 'earlier dead message')} of the same "
        f"keys with another cause ({named})"
    )
    return [Notice(code="overtakes_dead", message=message)]
