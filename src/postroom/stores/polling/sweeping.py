"""Make due rows ready, and free held rows that nothing blocks."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from postroom._internal.clock import nearest_moment
from postroom.message import State
from postroom.store import Swept, consumer_of
from postroom.store.lane import Lane
from postroom.stores.balancing import LaneId
from postroom.stores.polling.settling import Blocked, Key, Transaction, fence, release
from postroom.stores.rows import by_route, text_of
from postroom.stores.sql.reconciling import unmarked
from postroom.stores.sql.sweeping import DEAD_ROWS, DeadSearch, lane_share

KEYS = 1_000
"""The most blocked keys that one sweep checks; the next sweep continues after them."""

_DeadRow = tuple[int, LaneId, Key | None]
"""A dead row's seq, lane and key."""


@dataclass(slots=True)
class Progress:
    """Where each route's searches continue."""

    key_after: dict[str, Key] = field(default_factory=dict)
    dead: dict[str, DeadSearch] = field(default_factory=dict)


@dataclass(slots=True)
class Found:
    """The work that a sweep has found."""

    earliest: list[int] = field(default_factory=list)
    due: dict[tuple[State, str], list[int]] = field(default_factory=dict)
    """The lanes that have due rows now, by state and route."""
    expired: list[_DeadRow] = field(default_factory=list)
    """Parked rows that have expired."""
    resolved: list[_DeadRow] = field(default_factory=list)
    """Dead inbox rows whose message has since taken effect through a duplicate."""
    orphans: list[Blocked] = field(default_factory=list)

    @property
    def anything(self) -> bool:
        """Whether there is anything to write."""
        return bool(self.due or self.expired or self.resolved or self.orphans)

    @property
    def next_due(self) -> datetime | None:
        """When something is due next."""
        return nearest_moment(min(self.earliest)) if self.earliest else None


async def look(
    tx: Transaction, lanes: Sequence[Lane], progress: Progress, *, limit: int, orphans: bool
) -> Found:
    """Find the work in these lanes; a single query if there are only ready and sent rows."""
    found = Found()
    ((now, delayed, held, dead),) = await tx.raw("look")
    for route, owned in by_route(lanes).items():
        numbers = [lane.number for lane in owned]
        if delayed:
            await _find_due(tx, route, numbers, now, found)
        if dead:
            rows = await tx.raw("expired-parked", route=route, numbers=numbers, limit=limit)
            found.expired += [(seq, (route, lane), key) for seq, lane, key in rows]
        if dead and orphans:
            found.resolved += await _resolved(tx, owned, progress, now)
        if held and orphans:
            found.orphans += await _orphans(tx, route, numbers, progress)
    return found


async def sweep(tx: Transaction, lanes: Sequence[Lane], found: Found, *, limit: int) -> Swept:
    """Apply `found` to the lanes that the relay still owns; at most `limit` rows of each kind."""
    # Before any lane is locked: like a put, this can wait for a caller's gap lock.
    candidates = await _due(tx, State.SCHEDULED, found, limit)
    new_seqs = await tx.new_seqs(len(candidates)) if candidates else ()
    ours = await fence(tx, lanes)
    retries = await _due(tx, State.WAITING, found, limit)
    if waiting := await _lock_due(tx, State.WAITING, retries, ours):
        await tx.change("ready", seqs=waiting)
    if scheduled := await _lock_due(tx, State.SCHEDULED, candidates, ours):
        await tx.change("renumber", pairs=list(zip(scheduled, new_seqs, strict=False)))
    blocked = [one for one in found.orphans if (one.route, one.lane) in ours]
    for query, rows in (("unblock", found.expired), ("delete-dead", found.resolved)):
        for seq, lane_id, key in rows:
            if lane_id in ours and await tx.change(query, seq=seq) and key is not None:
                blocked.append(Blocked(*lane_id, key))
    freed = await release(tx, blocked, room=limit)
    return Swept(due=len(waiting), scheduled=len(scheduled), freed=freed)


async def _find_due(
    tx: Transaction, route: str, numbers: Sequence[int], now: int, found: Found
) -> None:
    for number, *moments in await tx.raw("first-due", route=route, numbers=numbers):
        for state, moment in zip((State.WAITING, State.SCHEDULED), moments, strict=True):
            if moment is not None:
                found.earliest.append(moment)
                if moment <= now:
                    found.due.setdefault((state, route), []).append(number)


async def _due(tx: Transaction, state: State, found: Found, limit: int) -> dict[int, LaneId]:
    """Return the seqs and lanes of the rows that became due first."""
    due: list[tuple[int, int, LaneId]] = []
    for (kind, route), numbers in found.due.items():
        if kind is state:
            share = lane_share(limit, len(numbers))
            parts = [{"lane": number} for number in numbers]
            rows = await tx.union("due-rows", parts, route=route, state=str(state), limit=share)
            due += [(moment, seq, (route, lane)) for moment, seq, lane in rows]
    return {seq: lane_id for _, seq, lane_id in sorted(due)[:limit]}


async def _lock_due(
    tx: Transaction, state: State, due: Mapping[int, LaneId], ours: Collection[LaneId]
) -> list[int]:
    """Lock the owned rows, except those that a caller is moving; return them by due time."""
    if not (seqs := [seq for seq, lane_id in due.items() if lane_id in ours]):
        return []
    return [seq for _, seq in sorted(await tx.raw("lock-due", seqs=seqs, state=str(state)))]


async def _resolved(
    tx: Transaction, lanes: Sequence[Lane], progress: Progress, now: int
) -> list[_DeadRow]:
    """Return the rows in the next page of one route's dead rows that their consumer has handled."""
    route, numbers = lanes[0].route, {lane.number for lane in lanes}
    if (consumer := consumer_of(route)) is None:
        return []
    search = progress.dead.setdefault(route, DeadSearch())
    if not await search.is_due(tx, lanes, now):
        return []
    rows = await tx.raw("dead-page", route=route, after=search.after, limit=DEAD_ROWS)
    dead = {
        text_of(message_id): (seq, (route, lane), key)
        for seq, lane, key, message_id in rows
        if lane in numbers
    }
    unhandled = await unmarked(tx, consumer, list(dead))
    resolved = [row for message_id, row in dead.items() if message_id not in unhandled]
    search.turn([seq for seq, *_ in rows], has_resolved=bool(resolved))
    return resolved


async def _orphans(
    tx: Transaction, route: str, numbers: Collection[int], progress: Progress
) -> list[Blocked]:
    """Return the keys of these lanes whose first blocking row is itself held."""
    after = progress.key_after.pop(route, b"")
    rows = await tx.raw("blocked-keys", route=route, after=after, limit=KEYS)
    if len(rows) == KEYS:
        progress.key_after[route] = rows[-1][0]
    return [
        Blocked(route, lane, key)
        for key, of_route, lane, state in rows
        if text_of(state) == State.HELD and text_of(of_route) == route and lane in numbers
    ]
